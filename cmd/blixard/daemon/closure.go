package daemon

import (
	"context"
	"errors"
	"io"
	"io/fs"

	"github.com/blixard/blixard/vmm/nix"
)

// The methods in this file implement hostapi.Closures.

// nixBuilder returns nil unless this node is a running host with Nix.
func (l localHost) nixBuilder() *nix.Builder {
	if live := l.daemon.live.Load(); live != nil {
		return live.builder
	}
	return nil
}

func (l localHost) ListClosure(storePath string) ([]string, error) {
	builder := l.nixBuilder()
	if builder == nil {
		return nil, fs.ErrNotExist
	}
	closure, err := builder.ListClosure(storePath)
	return closure, notHeldAsNotExist(err)
}

func (l localHost) ExportClosure(ctx context.Context, storePath string, paths []string, to io.Writer) error {
	builder := l.nixBuilder()
	if builder == nil {
		return fs.ErrNotExist
	}
	return notHeldAsNotExist(builder.Export(ctx, storePath, paths, to))
}

func notHeldAsNotExist(err error) error {
	if errors.Is(err, nix.ErrNotHeld) {
		return fs.ErrNotExist
	}
	return err
}

func (l localHost) FindMissingPaths(ctx context.Context, paths []string) ([]string, error) {
	builder := l.nixBuilder()
	if builder == nil {
		return nil, errNoNix
	}
	return builder.FindMissing(ctx, paths)
}

func (l localHost) ImportClosure(ctx context.Context, storePath string, export io.Reader) error {
	builder := l.nixBuilder()
	if builder == nil {
		return errNoNix
	}
	return builder.Import(ctx, storePath, export)
}
