package httpvm

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/storage"
)

// cloud-hypervisor and Firecracker write and read snapshot files themselves. Each operation is one
// HTTP request, which is answered on completion.

// minLoadRate is the assumed minimum speed of loading a snapshot, in bytes per second.
const minLoadRate = 16 << 20

var ErrStalled = errors.New("it has stopped writing")

func (s *Session) SaveMemory(ctx context.Context, dir string) error {
	s.stateMu.Lock() // the hypervisor answers no other request during a save
	defer s.stateMu.Unlock()
	folder := filepath.Join(dir, storage.VMFolder)
	if err := os.Mkdir(folder, 0o700); err != nil {
		return err
	}
	into, called := s.Place.SnapshotTarget(folder)
	if err := errors.Join(storage.EmptyDir(into), s.Place.GrantDir(into)); err != nil {
		return err
	}
	ctx, done := cancelOnStall(ctx, into)
	defer done()
	err := s.SaveSnapshot(ctx, called)
	if into != folder {
		if err == nil {
			err = storage.MoveAll(into, folder)
		}
		err = errors.Join(err, storage.EmptyDir(into))
	}
	if taken := storage.ReclaimDir(folder); err == nil {
		err = taken
	}
	if cause := context.Cause(ctx); errors.Is(cause, ErrStalled) {
		err = cause
	}
	if err != nil {
		return fmt.Errorf("%s can't save its guest: %w", s.Name, err)
	}
	return nil
}

// cancelOnStall returns a context that ends when the size of dir is unchanged for stallTimeout.
func cancelOnStall(ctx context.Context, dir string) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	go func() {
		look := time.NewTicker(driver.StallTimeout / 10)
		defer look.Stop()
		for size, since := int64(-1), time.Now(); ; {
			select {
			case <-ctx.Done():
				return
			case <-look.C:
			}
			if now := storage.Usage(dir); now != size {
				size, since = now, time.Now()
			} else if time.Since(since) > driver.StallTimeout {
				cancel(ErrStalled)
			}
		}
	}()
	return ctx, func() { cancel(nil) }
}

func (s *Session) LoadMemory(ctx context.Context, dir string) error {
	s.stateMu.Lock()
	defer s.stateMu.Unlock()
	patience := driver.StallTimeout + time.Duration(storage.Usage(filepath.Join(dir, storage.VMFolder))/minLoadRate)*time.Second
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for {
		err := s.LoadSnapshot(ctx)
		if err == nil {
			return nil
		}
		if _, gone := driver.ReadProcessTree(s.Place.Run); gone != nil || !IsNotListening(err) {
			return fmt.Errorf("%s can't load its guest: %w: %s", s.Name, err, driver.TailFile(filepath.Join(s.Place.Run, driver.VmmLog), 3, 600))
		}
		select { // the hypervisor is still starting
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(20 * time.Millisecond):
		}
	}
}
