package nix

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"
)

// copyRunner gets the job's wanted path from the local store, a substituter or a peer, without
// building.
func (b *Builder) copyRunner(ctx context.Context, f *flight, j *job) (*runner, error) {
	err := b.imports.acquireSlot(ctx, func(n int) { f.log.logStatus("waiting to copy, after %d others", n) })
	if err != nil {
		return nil, err
	}
	defer b.imports.releaseSlot()
	ctx, cancel := context.WithTimeoutCause(ctx, b.cfg.Timeout, ErrTimeout)
	defer cancel()
	begin := time.Now()
	path := j.wantedPath()
	// Realising an output path never builds, because it is not a derivation.
	f.log.logStatus("looking for %s in the store and its substituters", path)
	r, err := b.realiseWanted(ctx, f, j)
	from := "the store or a substituter"
	if err != nil && j.order.Closure != "" && ctx.Err() == nil {
		from = "the uploaded closure"
		if err = b.importUpload(ctx, j, f.log); err == nil {
			r, err = b.realiseWanted(ctx, f, j)
		}
	}
	for _, address := range j.order.Addresses {
		if err == nil || b.cfg.Peer == nil || ctx.Err() != nil || errors.Is(err, ErrFull) || errors.Is(err, ErrShape) {
			break
		}
		f.log.logStatus("copying %s from %s", path, address)
		from = address
		if err = b.importClosure(ctx, address, path, f.log); err == nil {
			r, err = b.realiseWanted(ctx, f, j)
		}
		if err != nil {
			f.log.logStatus("failed to copy from %s: %v", address, err)
		}
	}
	if err != nil {
		return nil, err
	}
	f.log.logStatus("copied %s from %s in %s", path, from, roundedSince(begin))
	return r, nil
}

// realiseWanted roots the job's wanted path, if the store or a substituter has it.
func (b *Builder) realiseWanted(ctx context.Context, f *flight, j *job) (*runner, error) {
	dir, path, err := b.realiseRoot(ctx, command{what: "the search for " + j.wantedPath(), log: f.log}, j.wantedPath(),
		"--option", "connect-timeout", "5", "--option", "download-attempts", "2")
	if err != nil {
		return nil, err
	}
	return b.inspectRoot(ctx, f.log, dir, path, j.order.Want)
}

// peerIdleTimeout is how long a peer may send no data.
const peerIdleTimeout = time.Minute

// importClosure imports a closure from another host.
func (b *Builder) importClosure(ctx context.Context, address, path string, l *log) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	r, err := b.cfg.Peer(ctx, address, path)
	if err != nil {
		return err
	}
	defer r.Close()
	stream := withIdleTimeout(r, b.idleTimeout, func() { cancel(fmt.Errorf("received no data for %s", b.idleTimeout)) })
	out, err := b.commandOutput(ctx, command{what: "the import of " + path, program: b.tools.store, args: []string{"--import"}, stdin: stream, log: l})
	if err != nil {
		return err
	}
	for line := range strings.Lines(out) {
		if strings.TrimSpace(line) == path {
			return nil
		}
	}
	return fmt.Errorf("received %.200q, not %s", lastLine(out), path)
}

func lastLine(s string) string { return s[strings.LastIndexByte(s, '\n')+1:] }

// idleReader is a stream that calls a function when a Read blocks for too long. Time between reads does
// not count.
type idleReader struct {
	io.ReadCloser
	timeout time.Duration
	timer   *time.Timer
}

func withIdleTimeout(r io.ReadCloser, idle time.Duration, remaining func()) *idleReader {
	w := &idleReader{r, idle, time.AfterFunc(idle, remaining)}
	w.timer.Stop()
	return w
}

func (w *idleReader) Read(p []byte) (int, error) {
	w.timer.Reset(w.timeout)
	defer w.timer.Stop()
	return w.ReadCloser.Read(p)
}

// Export writes a runner's closure in the format that `nix-store --import` reads. Only runners that
// are held here can be exported.
func (b *Builder) Export(ctx context.Context, path string, w io.Writer) error {
	b.mu.Lock()
	r := b.ifValid(b.runners[path])
	if r == nil {
		b.mu.Unlock()
		return fmt.Errorf("%w: %.200s", ErrNotHeld, path)
	}
	r.busy++ // keeps the root during the export
	b.mu.Unlock()
	defer func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		r.busy--
		b.releaseIfUnused(r)
	}()
	if err := b.exports.acquireSlot(ctx, nil); err != nil {
		return err
	}
	defer b.exports.releaseSlot()
	return b.exportClosure(ctx, path, w)
}

func (b *Builder) exportClosure(ctx context.Context, path string, w io.Writer) error {
	paths, err := b.listClosure(ctx, path)
	if err != nil {
		return err
	}
	return b.runCommand(ctx, command{what: "the export of " + path, program: b.tools.store, args: append([]string{"--export"}, paths...), stdout: w})
}

// listClosure returns a store path and all paths that it depends on.
func (b *Builder) listClosure(ctx context.Context, path string) ([]string, error) {
	out, err := b.commandOutput(ctx, command{what: "the closure of " + path, program: b.tools.store, args: []string{"--query", "--requisites", path}})
	return strings.Fields(out), err
}
