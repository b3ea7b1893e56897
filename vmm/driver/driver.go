package driver

import (
	"context"
	"errors"
	"io"
	"net"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimclient"
	"github.com/blixard/blixard/vmm/storage"
)

// Driver is one way to start a VM.
type Driver interface {
	// PrepareCommand returns the command for one start, and writes the files that it reads.
	PrepareCommand(context.Context, Boot) (Command, error)
}

// Hypervisor is the driver of one kind of hypervisor. It monitors each instance of that kind, also one that a
// runner of microvm.nix has started.
type Hypervisor interface {
	Driver
	// OpenMonitor watches a live instance until the monitor connection is closed. The monitor calls onState with
	// the guest's first state, and with later changes.
	OpenMonitor(dir Dir, onState func(State)) Monitor
}

// Monitor is a driver's connection to one live instance.
type Monitor interface {
	// RequestStop resumes a paused guest and presses the power button. The call does not wait for the
	// guest to react. The monitor presses again every ButtonRetry, also after an error.
	RequestStop(context.Context, *shimclient.Shim) error
	// Pause suspends the guest, and is idempotent.
	Pause(context.Context) error
	// Resume continues the guest, and is idempotent.
	Resume(context.Context) error
	// ClassifyExit interprets the hypervisor's exit, after all its processes have ended.
	ClassifyExit(e shim.Exit, ready bool) *vmm.Exit
	// Close stops monitoring, and does not affect the instance.
	Close()
}

// State is the state of a guest, as its hypervisor reports it.
type State uint8

// The states of a guest.
const (
	NotRunning State = iota // starting, exiting, or without a guest
	Running
	Paused
	Waiting     // waiting for an incoming migration or a snapshot
	OutOfSpace  // paused by its hypervisor, because the host's disk is full
	MigratedOut // the guest was migrated, or saved to a file
)

// Builder is a driver that does not boot a kernel and disks from the spec. The executor prepares no
// files for it, so its Boot has only the assignment, the instance, the directories and the interfaces.
type Builder interface {
	// RequiredArtifacts validates the spec and returns the artifacts to fetch.
	RequiredArtifacts(*logv1.Assignment) ([]*blixardv1.ImageRef, error)
	// BuildVM checks or builds the VM from the fetched artifacts, and writes progress to log. Only Nix
	// returns a runner.
	BuildVM(ctx context.Context, a *logv1.Assignment, log io.Writer) (*logv1.Runner, error)
}

// Restorer is a driver whose monitors implement Saver.
type Restorer interface {
	// PrepareRestore is like PrepareCommand, but the hypervisor waits for LoadMemory of the snapshot in
	// dir.
	PrepareRestore(ctx context.Context, b Boot, dir string) (Command, error)
	// MachineName describes the virtual hardware. Saved memory can be restored only with the same name
	// and hypervisor version.
	MachineName(*blixardv1.VMSpec) string
}

// Receiver is a driver that can start a hypervisor as a migration target.
type Receiver interface {
	// PrepareIncoming changes a command, so that the hypervisor waits for a guest and does not run it.
	PrepareIncoming(Dir, Command) (Command, error)
}

// TSCReporter is a driver whose guests depend on the host's TSC frequency.
type TSCReporter interface {
	// TSCFrequency returns the frequency as an entry of a shape, or "" if it has no effect on this host.
	TSCFrequency() string
}

// Saver is a monitor that can save and load its guest's memory.
type Saver interface {
	// SaveMemory writes a paused guest's memory to a directory. The guest stays paused, and its disks
	// contain all its writes.
	SaveMemory(ctx context.Context, dir string) error
	// LoadMemory loads saved memory into an instance from PrepareRestore. The guest is then paused.
	LoadMemory(ctx context.Context, dir string) error
}

// ErrNoClock means that LoadMemory could not advance the guest's clock, because KVM has not saved the
// host's time with it. KVM does that only on a host whose clock is the TSC. The hypervisor has exited,
// and another one can load the memory with Boot.KeepClock.
var ErrNoClock = errors.New("the snapshot does not have the time of its host")

// Capturer is a monitor that can read the disks of a running guest. Any goroutine may call it.
type Capturer interface {
	// PrepareCapture prepares disks for a capture, which the caller closes. The monitor calls abort if it has to end the
	// capture earlier.
	PrepareCapture(ctx context.Context, disks []CaptureDisk, abort func(error)) (Capture, error)
}

// CaptureDisk is a disk whose file the hypervisor writes.
type CaptureDisk struct {
	Name string
	// ParentToken is from an earlier capture, or anything else.
	ParentToken string
}

// ErrNoSuchDisk means that the guest does not see the content of a CaptureDisk as one of its disks.
var ErrNoSuchDisk = errors.New("the running VM has no such disk")

// Capture is the content of disks at one moment. No failure of a capture affects the guest.
type Capture interface {
	// Take makes the present the moment of all disks.
	Take(context.Context) error
	// Dial connects to an NBD server, which exports each disk under its name.
	Dial(context.Context) (net.Conn, error)
	// Changes returns the token of this moment for a disk, and the NBD meta context that shows the writes since its
	// parent. The context is "" unless the hypervisor has tracked all of them.
	Changes(disk string) (token, metaContext string)
	// SavedData has the data of a disk that the guest has overwritten since, and holes elsewhere; nil for a read-only disk.
	SavedData(disk string) storage.RawDisk
	// UsedBytes returns the space in the VM's directory for the saved data of all disks.
	UsedBytes() int64
	// Close releases that space. The call may overlap with the others.
	Close()
}

// Ballooner is a monitor whose guest has a balloon. Sizes are in MiB.
//
// The balloon driver in a guest allocates unused pages and returns them to the host. A guest that is
// short of memory takes the pages back. See Virtio 1.2, section 5.5.
type Ballooner interface {
	// SetGuestMemory sizes the balloon so that the guest has keep of its boot memory.
	SetGuestMemory(ctx context.Context, keep, boot uint64) error
	// GuestMemory returns the memory that the guest currently has.
	GuestMemory(ctx context.Context, boot uint64) (uint64, error)
}

// DiskCounter is a monitor whose hypervisor counts the guest's disk I/O.
type DiskCounter interface {
	// DiskCounters returns the bytes that the guest has read and written. Any goroutine may call it.
	DiskCounters(context.Context) (read, written uint64, err error)
}

// Drive is a disk of a running guest, as its hypervisor reports it.
type Drive struct {
	Name     string // the hypervisor's own
	Path     string // as the hypervisor has opened it
	ReadOnly bool
}

// RequestTimeout limits a request to a local shim or hypervisor.
const RequestTimeout = 3 * time.Second

// PauseTimeout limits a pause. QEMU flushes each disk of the guest before it answers, and one flush may take several
// syncs, also on a mirror.
const PauseTimeout = 10 * time.Second

// StallTimeout is how long a save or load may make no progress.
var StallTimeout = 20 * time.Second
