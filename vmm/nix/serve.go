package nix

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/blixard/blixard/nixflake/nixstore"
)

// This file has what other nodes may do with the store of this host.

// ListClosure returns the closure of a path, with dependencies first. The error is ErrNotHeld unless the path is held here.
func (b *Builder) ListClosure(path string) ([]string, error) {
	b.mu.Lock()
	defer b.mu.Unlock()

	r := b.ifValid(b.held[path])
	if r == nil {
		return nil, fmt.Errorf("%w: %.200s", ErrNotHeld, path)
	}
	return readClosure(r.dir), nil
}

// Export writes some paths of a held path's closure, or without any, the whole closure. `nix-store --import` reads the result.
func (b *Builder) Export(ctx context.Context, path string, paths []string, w io.Writer) error {
	r := b.useHeld(path)
	if r == nil {
		return fmt.Errorf("%w: %.200s", ErrNotHeld, path)
	}
	defer b.release(r)

	closure, err := b.ListClosure(path)
	if err != nil {
		return err
	}
	if len(paths) == 0 {
		paths = closure
	}

	// The caller has the right to this closure only, and other paths may have the secrets of other VMs.
	isInClosure := setOf(closure)
	for _, requested := range paths {
		if !isInClosure[requested] {
			return fmt.Errorf("%.120q is not in the closure of %s", requested, path)
		}
	}

	if err := b.exports.acquireSlot(ctx, nil); err != nil {
		return err
	}
	defer b.exports.releaseSlot()
	return b.store("the export of "+path, nil).Export(ctx, paths, w)
}

func setOf(paths []string) map[string]bool {
	set := make(map[string]bool, len(paths))
	for _, path := range paths {
		set[path] = true
	}
	return set
}

// FindMissing returns those of the paths that the store does not have, in their order.
func (b *Builder) FindMissing(ctx context.Context, paths []string) ([]string, error) {
	return b.store("the search for missing paths", nil).Missing(ctx, paths)
}

// Import reads an export that completes the closure of a path, and keeps that path for a day. The error is
// nixstore.ErrIncomplete if a path is still missing. A Read of export must end with ctx.
func (b *Builder) Import(ctx context.Context, path string, export io.Reader) error {
	if err := nixstore.CheckPaths(path); err != nil {
		return err
	}
	if err := b.imports.acquireSlot(ctx, nil); err != nil {
		return err
	}
	defer b.imports.releaseSlot()

	// Only this goroutine reads the export, so that the caller can use it again after the return.
	reader, writer := io.Pipe()
	imported := make(chan error, 1)
	go func() {
		_, err := b.importStream(ctx, path, reader)
		_ = reader.Close() // Nix may not have started
		imported <- err
	}()
	_, readErr := io.Copy(writer, sourceReader{export})
	writer.CloseWithError(readErr)
	if !errors.As(readErr, new(*sourceError)) { // Nix has ended, and its result has the cause
		readErr = nil
	}
	if err := cmp.Or(<-imported, readErr); err != nil {
		return err
	}

	r, err := b.holdImported(ctx, path)
	if err != nil {
		return err
	}
	return b.keepAndRelease(r)
}

const (
	// keepTime is how long a path stays without a holder, so that a deploy has time to create its VM.
	keepTime = 24 * time.Hour
	// expiryInterval is the pause between two looks for the paths whose keepTime has ended.
	expiryInterval = 10 * time.Minute
)

// KeepForADay durably protects a path in the store from garbage collection, and lets other hosts copy it.
func (b *Builder) KeepForADay(ctx context.Context, path string) error {
	if err := nixstore.CheckPaths(path); err != nil {
		return err
	}
	r, err := b.rootExisting(ctx, path)
	if err != nil {
		return err
	}
	return b.keepAndRelease(r)
}

// keepAndRelease begins the keepTime of a path, and decrements its busy count.
func (b *Builder) keepAndRelease(r *heldPath) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	defer b.endUse(r)

	r.KeptUntil = time.Now().Add(keepTime)
	return r.saveFile()
}

func (b *Builder) releaseExpiredUntilClosed() {
	ticker := time.NewTicker(expiryInterval)
	defer ticker.Stop()

	for {
		select {
		case <-b.closed:
			return
		case <-ticker.C:
			b.releaseExpired()
		}
	}
}

// releaseExpired removes the roots that have no holder, and whose keepTime has ended.
func (b *Builder) releaseExpired() {
	b.mu.Lock()
	defer b.mu.Unlock()

	latestEnd := time.Now().Add(keepTime)
	for _, r := range b.held {
		if r.KeptUntil.After(latestEnd) { // the clock was wrong
			r.KeptUntil = latestEnd
		}
		if err := b.releaseIfUnused(r); err != nil {
			b.cfg.Log.Warn("can't remove an unused Nix root", "error", err)
		}
	}
}
