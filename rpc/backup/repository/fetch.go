package repository

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"math"
	"path/filepath"
	"time"

	"github.com/blixard/blixard/rpc/backup/restic"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// fetchPollInterval is the time between two measurements of the files that restic is writing.
const fetchPollInterval = 500 * time.Millisecond

// fetch copies the files of a snapshot that match some patterns into a directory. They should have at most maxBytes.
// progress gets the bytes that have arrived, in the caller's goroutine.
func (r *Repository) fetch(ctx context.Context, snapshot, dir string, patterns []string, maxBytes uint64, progress func(uint64)) error {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)

	var err error
	ended := make(chan struct{})
	r.parts.Machine.Go(func() {
		defer close(ended)
		err = r.parts.Restic.Restore(ctx, snapshot, dir, patterns)
	})

	// The allowance is for directories, and for file systems that allocate ahead.
	limit := 2*maxBytes + 16<<20
	for !endsWithin(ended, fetchPollInterval) {
		used := uint64(hostfs.Usage(r.parts.Machine, dir))
		if used > limit {
			stop(restic.Damagedf("the snapshot %.8s has more data than the backup lists", snapshot))
		}
		progress(min(used, maxBytes))
	}
	return err
}

// openFile returns the only file of a snapshot, which should have a size in bytes. progress is as in fetch.
//
// restic can't restore a part of a file. So a file that would take over a third of the server's free space is streamed,
// with one request for each MiB or so, and without progress.
func (r *Repository) openFile(ctx context.Context, snapshot, name string, size uint64, progress func(uint64)) (io.ReadCloser, error) {
	free, err := r.freeBytes()
	if err != nil {
		return nil, err
	}
	if size > free/3 {
		return r.parts.Restic.Dump(ctx, snapshot, "/"+name), nil
	}

	dir, err := r.newTempDir("fetch")
	if err != nil {
		return nil, err
	}
	defer func() { _ = r.parts.Machine.RemoveAll(dir) }() // the open file keeps its data
	if err := r.fetch(ctx, snapshot, dir, []string{"/" + name}, size, progress); err != nil {
		return nil, err
	}

	file, err := r.parts.Machine.OpenRead(filepath.Join(dir, name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, restic.Damagedf("the snapshot %.8s lacks the file %s", snapshot, name)
	}
	if err != nil {
		return nil, err
	}
	return struct {
		io.Reader
		io.Closer
	}{io.NewSectionReader(file, 0, math.MaxInt64), file}, nil
}
