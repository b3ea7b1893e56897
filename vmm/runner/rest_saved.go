package runner

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"
)

// cloud-hypervisor and Firecracker write and read snapshot files themselves. Each operation is one
// HTTP request, which is answered on completion.

// minLoadRate is the assumed minimum speed of loading a snapshot, in bytes per second.
const minLoadRate = 16 << 20

var errStalled = errors.New("it has stopped writing")

func (s *restSession) saveMemory(ctx context.Context, dir string) error {
	s.stateMu.Lock() // the hypervisor answers no other request during a save
	defer s.stateMu.Unlock()
	folder := filepath.Join(dir, vmFolder)
	if err := os.Mkdir(folder, 0o700); err != nil {
		return err
	}
	into, called := s.place.snapshotTarget(folder)
	if err := errors.Join(emptyDir(into), s.place.grantDir(into)); err != nil {
		return err
	}
	ctx, done := cancelOnStall(ctx, into)
	defer done()
	err := s.saveSnapshot(ctx, called)
	if into != folder {
		if err == nil {
			err = moveAll(into, folder)
		}
		err = errors.Join(err, emptyDir(into))
	}
	if taken := reclaimDir(folder); err == nil {
		err = taken
	}
	if cause := context.Cause(ctx); errors.Is(cause, errStalled) {
		err = cause
	}
	if err != nil {
		return fmt.Errorf("%s can't save its guest: %w", s.name, err)
	}
	return nil
}

// cancelOnStall returns a context that ends when the size of dir is unchanged for stallTimeout.
func cancelOnStall(ctx context.Context, dir string) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	go func() {
		look := time.NewTicker(stallTimeout / 10)
		defer look.Stop()
		for size, since := int64(-1), time.Now(); ; {
			select {
			case <-ctx.Done():
				return
			case <-look.C:
			}
			if now := diskUsage(dir); now != size {
				size, since = now, time.Now()
			} else if time.Since(since) > stallTimeout {
				cancel(errStalled)
			}
		}
	}()
	return ctx, func() { cancel(nil) }
}

func (s *restSession) loadMemory(ctx context.Context, dir string) error {
	s.stateMu.Lock()
	defer s.stateMu.Unlock()
	patience := stallTimeout + time.Duration(diskUsage(filepath.Join(dir, vmFolder))/minLoadRate)*time.Second
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for {
		err := s.loadSnapshot(ctx)
		if err == nil {
			return nil
		}
		if _, gone := readProcessTree(s.place.run); gone != nil || !isNotListening(err) {
			return fmt.Errorf("%s can't load its guest: %w: %s", s.name, err, tailFile(filepath.Join(s.place.run, vmmLog), 3, 600))
		}
		select { // the hypervisor is still starting
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// emptyDir removes the contents of a directory, but keeps the directory and its owner.
func emptyDir(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
	}
	return err
}

// moveAll moves the contents of a directory to another one on the same file system.
func moveAll(from, to string) error {
	entries, err := os.ReadDir(from)
	for _, e := range entries {
		err = errors.Join(err, os.Rename(filepath.Join(from, e.Name()), filepath.Join(to, e.Name())))
	}
	return err
}
