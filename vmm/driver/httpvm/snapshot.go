package httpvm

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/durable/vfs"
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
func (mon *Monitor) SaveMemory(ctx context.Context, dir string) error {
	mon.stateMu.Lock() // the hypervisor answers no other request during a save
	defer mon.stateMu.Unlock()

	vmFiles := filepath.Join(dir, storage.VMDir)
	if err := os.Mkdir(vmFiles, 0o700); err != nil {
		return fmt.Errorf("create the directory for the guest's memory: %w", err)
	}
	target, seenAs := mon.dir.SnapshotTarget(vmFiles)
	if err := hostfs.EmptyDir(target); err != nil {
		return fmt.Errorf("empty the directory for the guest's memory: %w", err)
	}
	if err := mon.dir.GrantDir(target); err != nil {
		return err
	}

	ctx, stopWatching := cancelOnStall(ctx, target)
	defer stopWatching()
	saveErr := mon.saveAndMove(ctx, seenAs, target, vmFiles)
	reclaimErr := hostfs.ReclaimDir(vmFiles) // also after a failure

	// A stall comes first, because it also makes the request fail.
	var cause error
	switch {
	case errors.Is(context.Cause(ctx), ErrStalled):
		cause = context.Cause(ctx)
	case saveErr != nil:
		cause = saveErr
	case reclaimErr != nil:
		cause = reclaimErr
	default:
		return nil
	}
	return fmt.Errorf("%s can't save its guest: %w", mon.name, cause)
}

// saveAndMove makes the hypervisor write a snapshot to target, which it sees as seenAs. A jailed hypervisor can't
// reach vmFiles, so its files are moved there, and target is left empty.
func (mon *Monitor) saveAndMove(ctx context.Context, seenAs, target, vmFiles string) error {
	if target == vmFiles {
		return mon.api.SaveSnapshot(ctx, seenAs)
	}

	if err := mon.api.SaveSnapshot(ctx, seenAs); err != nil {
		return errors.Join(err, hostfs.EmptyDir(target))
	}
	moveErr := hostfs.MoveAll(target, vmFiles)
	return errors.Join(moveErr, hostfs.EmptyDir(target))
}

// cancelOnStall returns a context that ends when the size of dir is unchanged for StallTimeout.
func cancelOnStall(ctx context.Context, dir string) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	go func() {
		if waitForStall(ctx, dir) {
			cancel(ErrStalled)
		}
	}()
	return ctx, func() { cancel(nil) }
}

// waitForStall reports whether the size of dir stays unchanged for StallTimeout before ctx ends.
func waitForStall(ctx context.Context, dir string) bool {
	poll := time.NewTicker(driver.StallTimeout / 10)
	defer poll.Stop()

	lastSize := int64(-1)
	lastChange := time.Now()
	for {
		select {
		case <-ctx.Done():
			return false
		case <-poll.C:
		}

		size := hostfs.Usage(vfs.OS, dir)
		if size != lastSize {
			lastSize = size
			lastChange = time.Now()
		} else if time.Since(lastChange) > driver.StallTimeout {
			return true
		}
	}
}

// LoadMemory waits until a new hypervisor serves its HTTP API, and makes it load the snapshot in dir.
func (mon *Monitor) LoadMemory(ctx context.Context, dir string) error {
	mon.stateMu.Lock()
	defer mon.stateMu.Unlock()

	size := hostfs.Usage(vfs.OS, filepath.Join(dir, storage.VMDir))
	readTime := time.Duration(size/minLoadRate) * time.Second
	ctx, cancel := context.WithTimeout(ctx, driver.StallTimeout+readTime)
	defer cancel()

	for {
		err := mon.api.LoadSnapshot(ctx)
		if err == nil {
			return nil
		}

		isStarting := IsNotListening(err) && mon.isAlive()
		if !isStarting {
			log := driver.FileExcerpt(filepath.Join(mon.dir.Run, LogFile))
			return fmt.Errorf("%s can't load its guest: %w: %s", mon.name, err, log)
		}

		if !ctxtime.Sleep(ctx, startPoll) {
			return ctx.Err()
		}
	}
}

// isAlive reports whether the hypervisor's process still exists.
func (mon *Monitor) isAlive() bool {
	_, err := driver.ReadProcessTree(mon.dir.Run)
	return err == nil
}
