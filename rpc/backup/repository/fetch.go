package repository

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/rpc/backup/restic"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// fetchPollInterval is the time between two measurements of the files that restic is writing.
const fetchPollInterval = 500 * time.Millisecond

// freeBytes returns the free space for temporary files.
func (r *Repository) freeBytes() (uint64, error) {
	var disk unix.Statfs_t
	if err := unix.Statfs(r.scratch.path, &disk); err != nil {
		return 0, fmt.Errorf("measure the free space in %s: %w", r.scratch.path, err)
	}
	return disk.Bavail * uint64(disk.Bsize), nil
}

// newFetchDir returns a new temporary directory, which the caller must remove.
func (r *Repository) newFetchDir() (string, error) {
	dir, err := os.MkdirTemp(r.scratch.path, "fetch-")
	if err != nil {
		return "", fmt.Errorf("create a temporary directory on the server: %w", err)
	}
	return dir, nil
}

// fetch copies the files of a snapshot that match some patterns into a directory. They should have at most maxBytes.
// progress gets the bytes that have arrived, in the caller's goroutine.
func (r *Repository) fetch(ctx context.Context, snapshot, dir string, patterns []string, maxBytes uint64, progress func(uint64)) error {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	result := make(chan error, 1)
	go func() { result <- r.restic.Restore(ctx, snapshot, dir, patterns) }()

	// The allowance is for directories, and for file systems that allocate ahead.
	limit := 2*maxBytes + 16<<20
	for {
		select {
		case err := <-result:
			return err

		case <-time.After(fetchPollInterval):
			used := uint64(hostfs.Usage(vfs.OS, dir))
			if used > limit {
				stop(restic.Damagedf("the snapshot %.8s has more data than the backup lists", snapshot))
			}
			progress(min(used, maxBytes))
		}
	}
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
		return r.restic.Dump(ctx, snapshot, "/"+name), nil
	}

	dir, err := r.newFetchDir()
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.RemoveAll(dir) }() // the open file keeps its data
	if err := r.fetch(ctx, snapshot, dir, []string{"/" + name}, size, progress); err != nil {
		return nil, err
	}

	file, err := os.Open(filepath.Join(dir, name))
	if errors.Is(err, os.ErrNotExist) {
		return nil, restic.Damagedf("the snapshot %.8s lacks the file %s", snapshot, name)
	}
	if err != nil {
		return nil, err
	}
	return file, nil
}
