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
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// cloud-hypervisor and Firecracker write and read snapshot files themselves. Each operation is one
// HTTP request, which is answered on completion.

// minLoadRate is the assumed minimum speed of loading a snapshot, in bytes per second.
const minLoadRate = 16 << 20

// ErrStalled means that a snapshot has not grown for driver.StallTimeout.
var ErrStalled = errors.New("the hypervisor has stopped writing")

// SaveMemory makes the hypervisor write a snapshot of its guest through the HTTP API, and puts the files
// below dir. It fails if the hypervisor stalls.
func (s *Session) SaveMemory(ctx context.Context, dir string) error {
	s.stateMu.Lock() // the hypervisor answers no other request during a save
	defer s.stateMu.Unlock()
	files := filepath.Join(dir, storage.VMDir)
	if err := os.Mkdir(files, 0o700); err != nil {
		return err
	}
	into, seenAs := s.dir.SnapshotTarget(files)
	if err := errors.Join(hostfs.EmptyDir(into), s.dir.GrantDir(into)); err != nil {
		return err
	}
	ctx, done := cancelOnStall(ctx, into)
	defer done()
	err := s.api.SaveSnapshot(ctx, seenAs)
	if into != files {
		if err == nil {
			err = hostfs.MoveAll(into, files)
		}
		err = errors.Join(err, hostfs.EmptyDir(into))
	}
	if reclaimErr := hostfs.ReclaimDir(files); err == nil {
		err = reclaimErr
	}
	if cause := context.Cause(ctx); errors.Is(cause, ErrStalled) {
		err = cause
	}
	if err != nil {
		return fmt.Errorf("%s can't save its guest: %w", s.name, err)
	}
	return nil
}

// cancelOnStall returns a context that ends when the size of dir is unchanged for StallTimeout.
func cancelOnStall(ctx context.Context, dir string) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	go func() {
		poll := time.NewTicker(driver.StallTimeout / 10)
		defer poll.Stop()
		for size, since := int64(-1), time.Now(); ; {
			select {
			case <-ctx.Done():
				return
			case <-poll.C:
			}
			if now := hostfs.Usage(dir); now != size {
				size = now
				since = time.Now()
			} else if time.Since(since) > driver.StallTimeout {
				cancel(ErrStalled)
			}
		}
	}()
	return ctx, func() { cancel(nil) }
}

// LoadMemory waits until a new hypervisor serves its HTTP API, and makes it load the snapshot in dir.
func (s *Session) LoadMemory(ctx context.Context, dir string) error {
	s.stateMu.Lock()
	defer s.stateMu.Unlock()
	timeout := driver.StallTimeout + time.Duration(hostfs.Usage(filepath.Join(dir, storage.VMDir))/minLoadRate)*time.Second
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for {
		err := s.api.LoadSnapshot(ctx)
		if err == nil {
			return nil
		}
		if _, treeErr := driver.ReadProcessTree(s.dir.Run); treeErr != nil || !IsNotListening(err) {
			return fmt.Errorf("%s can't load its guest: %w: %s", s.name, err, driver.TailFile(filepath.Join(s.dir.Run, LogFile), 3, 600))
		}
		select { // the hypervisor is still starting
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(20 * time.Millisecond):
		}
	}
}
