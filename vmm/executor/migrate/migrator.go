package migrate

import (
	"context"

	"github.com/blixard/blixard/vmm/driver"
)

// Origin is a driver's monitor whose guest can be the source of a live migration. It is also a Migrator or a Sender.
type Origin interface {
	// QueryVersion returns the version of the running hypervisor.
	QueryVersion(context.Context) (string, error)
	// ForbidResume makes every resume fail, because the guest may have left.
	ForbidResume()
	// EndSend ends the migration. If stays is set, the guest may be resumed here again.
	EndSend(stays bool)
}

// Sender is an Origin that copies the guest's memory itself, and no disks.
type Sender interface {
	Origin
	// Send has the results of [Source.Run]. It calls Config.RecordOffer when the target has the paused guest, whose last
	// writes may not be synced yet.
	Send(context.Context, Config) error
}

// Migrator is an Origin whose hypervisor copies the guest, with the steps that a [Source] requests.
type Migrator interface {
	Origin
	// BeginSend marks a migration as owned by this daemon, so that a reconnect does not cancel it. The
	// channel signals that the progress may have changed.
	BeginSend() <-chan struct{}

	// StartMirror starts copying a drive to a socket.
	StartMirror(ctx context.Context, socket, drive string) error
	// Mirrors returns the progress of all mirrors.
	Mirrors(context.Context) ([]Mirror, error)
	// CompleteMirrors finishes the mirrors of a paused guest. On success, the target has every write to
	// these drives.
	CompleteMirrors(ctx context.Context, drives []string) error
	// RemoveMirrors cancels all mirrors and cleans up after them.
	RemoveMirrors(context.Context) error

	// SendTo starts sending the guest's memory to a socket.
	SendTo(ctx context.Context, socket string) error
	// Progress returns the progress of the newest transfer.
	Progress(context.Context) (Progress, error)
	// SwitchOver lets a transfer continue from PreSwitchover, which hands the guest over.
	SwitchOver(context.Context) error
	// CancelMigration cancels a transfer, unless it has completed.
	CancelMigration(context.Context) error
}

// DriveLister is a monitor that can ask its hypervisor for the guest's disks. The guest of a Nix runner migrates only
// with such a monitor, because a module may have added disks that the spec does not list.
type DriveLister interface {
	ListDrives(context.Context) ([]driver.Drive, error)
}

// Target is a driver's monitor whose hypervisor can receive a guest. It is also a Listener or a Loader.
type Target interface {
	// QueryVersion returns the version of the running hypervisor.
	QueryVersion(context.Context) (string, error)
	// ResumeIncoming runs a guest that has arrived.
	ResumeIncoming(context.Context) error
}

// Listener is a Target for the streams of a Migrator, which [Relay] passes to the hypervisor's sockets.
type Listener interface {
	// ExportDisk lets the source write to a drive, before the guest runs.
	ExportDisk(ctx context.Context, drive string) error
	// RefreshState makes the monitor query the guest's state soon.
	RefreshState()
}

// Loader is a Target for the stream of a Sender.
type Loader interface {
	// Load leaves the guest of a stream paused in the hypervisor, and closes the stream. Only the first call can succeed.
	Load(context.Context, Stream) error
}

// Phase is how far the transfer of a guest's memory has come.
type Phase uint8

// The phases of a transfer.
const (
	Copying       Phase = iota
	PreSwitchover       // the guest is paused, and the hypervisor of a Migrator waits for SwitchOver
	Completed           // the target has acknowledged everything
	Inactive            // the transfer has failed, was cancelled, or was never started
)

// Progress is the state of a transfer.
type Progress struct {
	Phase Phase
	// Status is the hypervisor's description of the phase, with the cause of a failure.
	Status                    string
	SentBytes, RemainingBytes uint64
	ExpectedDowntimeMs        int64
}

func (p Progress) ended() bool { return p.Phase == Completed || p.Phase == Inactive }

// Mirror is the progress of the copy of one drive.
type Mirror struct {
	Drive string
	// Ready means that the target has all data except the newest writes.
	Ready bool
	// Ended means that the transfer has stopped. Error is set if it failed.
	Ended bool
	Error string
	// Done of Total bytes are copied. Total grows when the guest writes again.
	Done, Total uint64
}
