package backup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/storage/share"
)

// spaceInterval is how often the free space of the host is checked.
const spaceInterval = 100 * time.Millisecond

// stallTimeout is how long a receiver may take for one message. It may be uploading the earlier ones.
var stallTimeout = 2 * time.Hour

var errNoSpace = errors.New("the disk of the host is nearly full, and the backup needs space for temporary data")

type sendFunc = func(*hostv1.CaptureDisksResponse) error

// Source is the volumes of one backup.
type Source struct {
	Volumes []Volume
	// Guest is nil unless a live instance has some of the volumes open for writing.
	Guest *Guest
	// ReadAll is as in the request.
	ReadAll bool

	// ScratchDir is for storage.CreateScratch.
	ScratchDir string
	Servers    *blockserver.Supervisor
	Archiver   storage.Archiver
	// CheckSize returns an error if the file of a volume has shrunk. A hypervisor would read zeros for the lost part.
	CheckSize func(uid string) error
}

// Volume is a volume of this host, or a share.
type Volume struct {
	UID, ParentToken string
	Path             string
	Format           logv1.VolumeFormat
	// Disk is the name under which the guest writes the volume, or "". Server is its block server, or "".
	Disk, Server string
	// LacksProxy is set if the guest has started before backups covered the volume, and a restart would give it a proxy.
	LacksProxy bool
	// FindShare is set only for a share. An error skips the share.
	FindShare func() (share.Share, error)
}

func (v Volume) wrap(err error) error {
	if v.Disk != "" {
		return fmt.Errorf("disk %s: %w", v.Disk, err)
	}
	return fmt.Errorf("volume %s: %w", v.UID, err)
}

// Guest is a live instance.
type Guest struct {
	Slot     *Slot
	IsPaused bool
	// Capturer is nil unless the hypervisor can fix the content of its disks.
	Capturer driver.Capturer
	// WithAgent calls a function with the connection to the guest's agent. It is nil for a plain process.
	WithAgent func(context.Context, func(*agent.Client) error) error
	// WhilePaused calls a function while the guest is paused. If ctx ends, the function may outlast the call.
	WhilePaused func(context.Context, func(context.Context) error) error
}

// Slot admits one backup of a VM at a time. A new backup ends the previous one, whose receiver may be gone without notice.
type Slot struct {
	mu       sync.Mutex
	abort    context.CancelCauseFunc // of the newest backup, or nil
	released chan struct{}
}

func (s *Slot) acquire(abort context.CancelCauseFunc) (release func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.abort != nil {
		s.abort(errors.New("another backup of the VM has begun"))
		<-s.released
	}

	released := make(chan struct{})
	s.abort = abort
	s.released = released
	return func() { close(released) }
}

// capture is one call of Send.
type capture struct {
	Source
	views        []view // one for each volume
	whyLongPause string

	// release frees what these fields refer to. They don't change after prepare.
	hypervisor     driver.Capture // or nil
	served         []*blockserver.Capture
	files, scratch []*os.File
	shares         []*share.Copy
	releaseSlot    func()
}

// Send calls send for the moment, each volume with its pieces, and the end. The data are valid only if Send returns nil.
func (s Source) Send(ctx context.Context, send func(*hostv1.CaptureDisksResponse) error) error {
	ctx, abort := context.WithCancelCause(ctx)
	var guard sync.WaitGroup
	defer guard.Wait()
	defer abort(nil)

	c := &capture{Source: s, releaseSlot: func() {}}
	if s.Guest != nil {
		c.releaseSlot = s.Guest.Slot.acquire(abort)
	}
	if err := c.prepare(ctx, abort); err != nil {
		c.release()
		return err
	}

	// Another goroutine ends the capture, because send may block for longer than ctx lasts.
	guard.Go(func() {
		defer c.release()
		abort(c.watchSpace(ctx))
	})

	err := c.takeAndSend(ctx, abortIfStalled(send, abort))
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx) // err is only the consequence
	}
	return err
}

func (c *capture) release() {
	for _, served := range c.served {
		served.Close()
	}
	if c.hypervisor != nil {
		c.hypervisor.Close()
	}
	for _, file := range append(c.files, c.scratch...) {
		_ = file.Close() // no data need to be kept
	}
	for _, opened := range c.shares {
		opened.Close()
	}
	c.releaseSlot()
}

// abortIfStalled wraps send, so that a call that takes longer than stallTimeout aborts the backup.
func abortIfStalled(send sendFunc, abort context.CancelCauseFunc) sendFunc {
	return func(message *hostv1.CaptureDisksResponse) error {
		timer := time.AfterFunc(stallTimeout, func() {
			abort(fmt.Errorf("the receiver of the backup has read nothing for %s", stallTimeout))
		})
		defer timer.Stop()
		return send(message)
	}
}

// watchSpace returns when ctx ends, or with an error when the capture uses space that guests may need.
func (c *capture) watchSpace(ctx context.Context) error {
	for {
		if !ctxtime.Sleep(ctx, spaceInterval) {
			return nil
		}

		// The limit for an existing shortage is higher than the one at which guests are paused, so the backup ends first.
		existing := &logv1.DiskShortage{}
		if c.usedBytes() > 0 && storage.MeasureShortage(vfs.OS, c.ScratchDir, existing) != nil {
			return errNoSpace
		}
	}
}

func (c *capture) usedBytes() (used int64) {
	if c.hypervisor != nil {
		used = c.hypervisor.UsedBytes()
	}
	for _, file := range c.scratch {
		used += storage.AllocatedBytes(file)
	}
	return used
}

func (c *capture) takeAndSend(ctx context.Context, send sendFunc) error {
	restorePriority := lowerDiskPriority()
	defer restorePriority()
	for _, view := range c.views {
		if directory, isDirectory := view.(directoryView); isDirectory {
			directory.Prepare(ctx)
		}
	}
	c.prepareShares(ctx)

	moment, err := c.takeMoment(ctx)
	if err != nil {
		return err
	}
	if err := send(&hostv1.CaptureDisksResponse{Part: &hostv1.CaptureDisksResponse_Moment{Moment: moment}}); err != nil {
		return err
	}

	end := &hostv1.CaptureEnd{}
	for i, volume := range c.Volumes {
		read, err := c.sendVolume(ctx, volume, c.views[i], send)
		if err != nil {
			return volume.wrap(err)
		}
		end.ReadBytes += read
	}
	return send(&hostv1.CaptureDisksResponse{Part: &hostv1.CaptureDisksResponse_End{End: end}})
}
