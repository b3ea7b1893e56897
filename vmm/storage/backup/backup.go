// Package backup sends the content that the disks of a running VM have at one moment.
//
// The agent freezes the guest's file systems, the hypervisor fixes the content of all disks, and the
// agent thaws them. Until the backup ends, the hypervisor saves the data that the guest overwrites. The
// guest never waits for the receiver, and a failure ends only the backup.
package backup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/storage"
)

const (
	// pingTimeout is how long an agent may take to respond. After it, the guest counts as one without an agent.
	pingTimeout = 10 * time.Second
	// freezeTimeout includes the time in which the guest writes its cache.
	freezeTimeout = 2 * time.Minute
	// spaceInterval is how often the free space of the host is checked.
	spaceInterval = 100 * time.Millisecond
)

// stallTimeout is how long a receiver may take for one message.
var stallTimeout = 2 * time.Minute

var errNoSpace = errors.New("the disk of the host is nearly full, and the backup needs space for the data that the guest overwrites")

type sendFunc = func(*logv1.VolumeData) error

// Source is a running VM.
type Source struct {
	Session driver.Capturer
	// Dir is the VM's directory.
	Dir string
	// Files has the raw file behind each disk that the hypervisor reaches through a block server, by the name of the disk.
	// Only the file shows the holes of such a disk.
	Files map[string]string
	// WithAgent calls a function with the connection to the guest's agent.
	WithAgent func(context.Context, func(*agent.Client) error) error
}

// Send calls moment, and then send for each part of each disk. The argument of moment is why the file
// systems were not frozen, or "". The data is valid only if Send returns nil.
func (s Source) Send(ctx context.Context, disks []string, moment func(unfrozen string) error, send func(*logv1.VolumeData) error) error {
	ctx, abort := context.WithCancelCause(ctx)
	var guard sync.WaitGroup
	defer guard.Wait()
	defer abort(nil)

	capture, err := s.Session.PrepareCapture(ctx, disks, abort)
	if err != nil {
		return err
	}

	// Another goroutine ends the capture, because send may block for longer than ctx lasts.
	guard.Go(func() {
		defer capture.Close()
		abort(s.watchSpace(ctx, capture))
	})

	err = s.takeAndSend(ctx, capture, disks, moment, abortIfStalled(send, abort))
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx) // err is only the consequence
	}
	return err
}

// abortIfStalled wraps send, so that a call that takes longer than stallTimeout aborts the backup.
func abortIfStalled(send sendFunc, abort context.CancelCauseFunc) sendFunc {
	return func(data *logv1.VolumeData) error {
		timer := time.AfterFunc(stallTimeout, func() {
			abort(fmt.Errorf("the receiver of the backup has read nothing for %s", stallTimeout))
		})
		defer timer.Stop()
		return send(data)
	}
}

func (s Source) takeAndSend(
	ctx context.Context, capture driver.Capture, disks []string, moment func(unfrozen string) error, send sendFunc,
) error {
	unfrozen, err := s.takeFrozen(ctx, capture)
	if err != nil {
		return err
	}
	if err := moment(unfrozen); err != nil {
		return err
	}

	for _, disk := range disks {
		if err := sendDisk(ctx, capture, disk, s.Files[disk], send); err != nil {
			return fmt.Errorf("disk %s: %w", disk, err)
		}
	}
	return nil
}

// watchSpace returns when ctx ends, or with an error when the capture uses space that guests may need.
func (s Source) watchSpace(ctx context.Context, capture driver.Capture) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(spaceInterval):
		}

		// The limit for an existing shortage is higher than the one at which guests are paused, so the backup ends first.
		existing := &logv1.DiskShortage{}
		if capture.UsedBytes() > 0 && storage.MeasureShortage(s.Dir, existing) != nil {
			return errNoSpace
		}
	}
}

// takeFrozen takes a capture while the file systems are frozen, or else returns why they were not.
func (s Source) takeFrozen(ctx context.Context, capture driver.Capture) (unfrozen string, err error) {
	// If the agent has called take, the last call below only returns that result.
	take := sync.OnceValue(func() error { return capture.Take(ctx) })

	if !s.hasAgent(ctx) {
		return "the guest has no agent that responds", take()
	}

	freezing, cancel := context.WithTimeout(ctx, freezeTimeout)
	defer cancel()
	takeWhileFrozen := func(client *agent.Client) error { return client.WhileFrozen(freezing, take) }
	if err := s.WithAgent(freezing, takeWhileFrozen); err != nil {
		unfrozen = err.Error()
	}
	return unfrozen, take()
}

// hasAgent reports whether the guest's agent responds within pingTimeout.
func (s Source) hasAgent(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()

	ping := func(client *agent.Client) error { return client.Ping(ctx) }
	if err := s.WithAgent(ctx, ping); err == nil {
		return true
	}

	// The first connection may have led to an earlier agent.
	return s.WithAgent(ctx, ping) == nil
}

// sendDisk sends one disk of a capture. path is from Source.Files, or "".
func sendDisk(ctx context.Context, capture driver.Capture, name, path string, send sendFunc) error {
	conn, err := capture.Dial(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	stop := context.AfterFunc(ctx, func() { conn.Close() }) // ends a read that waits for the hypervisor
	defer stop()

	disk, err := openExport(conn, name)
	if err != nil {
		return err
	}
	disk.saved = capture.SavedData(name)

	if path != "" {
		file, err := os.Open(path)
		if err != nil {
			return err
		}
		defer file.Close()
		disk.file = storage.SparseFile{File: file}
	}

	return storage.SendRaw(ctx, disk, disk.size, send)
}
