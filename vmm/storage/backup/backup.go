// Package backup sends the content that the disks of a running VM have at one moment.
//
// The agent freezes the guest's file systems, the hypervisor fixes the content of all disks, and the
// agent thaws them. Until the backup ends, the hypervisor saves the data that the guest overwrites. The
// guest never waits for the receiver, and a failure ends only the backup.
package backup

import (
	"cmp"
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
	c, err := s.Session.PrepareCapture(ctx, disks, abort)
	if err != nil {
		return err
	}
	guard.Go(func() { // send may block for longer than ctx lasts
		defer c.Close()
		abort(s.watchSpace(ctx, c))
	})
	unfrozen, err := s.takeFrozen(ctx, c)
	if err == nil {
		err = moment(unfrozen)
	}
	limited := func(data *logv1.VolumeData) error {
		defer time.AfterFunc(stallTimeout, func() { abort(fmt.Errorf("the receiver of the backup has read nothing for %s", stallTimeout)) }).Stop()
		return send(data)
	}
	for i := 0; i < len(disks) && err == nil; i++ {
		if err = sendDisk(ctx, c, disks[i], s.Files[disks[i]], limited); err != nil {
			err = fmt.Errorf("disk %s: %w", disks[i], err)
		}
	}
	if err != nil {
		return cmp.Or(context.Cause(ctx), err)
	}
	return nil
}

// watchSpace returns when ctx ends, or with an error when the capture uses space that guests may need.
func (s Source) watchSpace(ctx context.Context, c driver.Capture) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(spaceInterval):
		}
		// The limit for an existing shortage is higher than the one at which guests are paused.
		if c.UsedBytes() > 0 && storage.MeasureShortage(s.Dir, &logv1.DiskShortage{}) != nil {
			return errNoSpace
		}
	}
}

// takeFrozen takes a capture while the file systems are frozen, or else returns why they were not.
func (s Source) takeFrozen(ctx context.Context, c driver.Capture) (unfrozen string, err error) {
	take := sync.OnceValue(func() error { return c.Take(ctx) })
	pinging, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	ping := func(a *agent.Client) error { return a.Ping(pinging) }
	silent := s.WithAgent(pinging, ping)
	if silent != nil { // the first connection may lead to an earlier agent
		silent = s.WithAgent(pinging, ping)
	}
	if silent != nil {
		return "the guest has no agent that responds", take()
	}
	freezing, cancel := context.WithTimeout(ctx, freezeTimeout)
	defer cancel()
	if err := s.WithAgent(freezing, func(a *agent.Client) error { return a.WhileFrozen(freezing, take) }); err != nil {
		unfrozen = err.Error()
	}
	return unfrozen, take()
}

func sendDisk(ctx context.Context, c driver.Capture, name, file string, send func(*logv1.VolumeData) error) error {
	conn, err := c.Dial(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	e, err := openExport(conn, name)
	if err != nil {
		return err
	}
	e.saved = c.SavedData(name)
	if file != "" {
		f, err := os.Open(file)
		if err != nil {
			return err
		}
		defer f.Close()
		e.file = storage.SparseFile{File: f}
	}
	return storage.SendRaw(ctx, e, e.size, send)
}
