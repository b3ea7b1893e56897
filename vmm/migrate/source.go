package migrate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"syscall"
	"time"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qmp"
)

// This file drives the source side of a live migration:
//
//	source host                                    target host
//	QEMU ──► RUN/out.d0 ─► relay ══ Stream ══► relay ──► RUN/disks ─► QEMU, the disks
//	QEMU ──► RUN/out ────► relay ══ Stream ══► relay ──► RUN/in ────► QEMU (-S)
//	 ▲                                                              │
//	 └──────────────── loaded (the return path) ◄───────────────────┘
//
// The writable disks are mirrored first, and then the memory is copied. QEMU pauses the guest before
// the last of the memory (pre-switchover), and the mirrors are completed. Both hosts then have every
// acknowledged write, and neither copy changes. If a mirror fails, the guest continues with its
// local disks, which are always current.
//
// Until QEMU reports "completed", any failure makes QEMU resume the guest on the source. Afterwards
// the guest must never run on the source again. So instance.json records Offered before the
// switchover, and HandedOver before the cluster is informed. The target runs the guest only when the
// cluster allows it.

// Mover is a session that supports live migration.
type Mover interface {
	// BeginSend marks a migration as owned by this daemon, so that a reconnect does not cancel it.
	BeginSend()
	// ExportDisk lets the source write to a drive of the target, before the guest runs.
	ExportDisk(ctx context.Context, drive string) error
	// StartMirror starts copying a drive to a socket. mirrorStates returns the progress of all mirrors.
	StartMirror(ctx context.Context, socket, drive string) error
	MirrorStates(context.Context) ([]qmp.MirrorState, error)
	// CompleteMirrors finishes the mirrors of a paused guest. On success, the target has every write to
	// these drives.
	CompleteMirrors(ctx context.Context, drives []string) error
	// RemoveMirrors cancels all mirrors and cleans up after them.
	RemoveMirrors(context.Context) error
	// SendTo starts sending the guest's memory to a socket.
	SendTo(ctx context.Context, socket string) error
	// MigrationStatus returns the progress of that transfer.
	MigrationStatus(context.Context) (qmp.Migration, error)
	// ForbidResume makes every resume fail, because the guest may have left.
	ForbidResume()
	// SwitchOver lets a migration continue from pre-switchover, which hands the guest over.
	SwitchOver(context.Context) error
	// CancelMove cancels a migration, unless it has completed.
	CancelMove(context.Context) error
	// EndSend ends the migration. If stays is set, the guest may be resumed here again.
	EndSend(stays bool)
	// RefreshState makes the session query the guest's state soon.
	RefreshState()
	// MigrationEvents signals that the migration's status may have changed.
	MigrationEvents() <-chan struct{}
	// QueryVersion returns the version of the running hypervisor.
	QueryVersion(context.Context) (string, error)
	// ResumeIncoming runs a guest that has arrived on the target.
	ResumeIncoming(context.Context) error
}

// driveLister is a mover that gets the drives to copy from the hypervisor, because the record does not
// list them.
type driveLister interface {
	WritableDrives(context.Context) ([]string, error)
}

// errNotMoved means that a migration failed, and the guest continues on this host.
var errNotMoved = errors.New("it was not moved, and continues to run on this host")

// Source is one attempt to migrate a guest to another host.
type Source struct {
	Mover  Mover
	Socket string   // the local socket that QEMU sends to
	Drives []string // the drives to copy
	// OpenStream connects to the target, for a drive or, if drive is "", for the memory.
	OpenStream func(ctx context.Context, drive string) (Stream, error)
	// RecordOffer durably records that the guest may have left.
	RecordOffer func(context.Context) error
	// OnProgress receives the progress of the transfer.
	OnProgress func(qmp.Migration)
	// OnStep is called with the name of each step. Tests use it to inject faults.
	OnStep func(string)

	offered bool // the switchover has begun; before that, "completed" refers to an earlier transfer
}

const (
	// movePoll is the polling interval of a migration without events. moveRetry is the delay before an
	// unresponsive QEMU is queried again.
	movePoll  = 250 * time.Millisecond
	moveRetry = 100 * time.Millisecond
)

// switchoverTimeout is how long the guest may be paused for the switchover. After that, the
// migration is cancelled.
var switchoverTimeout = 10 * time.Second

// MigrateGuest sends the guest to the target host, in four steps:
//   - Mirror the disks until they are in sync.
//   - Send the memory until QEMU pauses the guest in pre-switchover.
//   - Complete the mirrors, forbid resuming, and durably record that the guest may leave.
//   - Let QEMU switch over, and wait for "completed".
//
// Any failure, or the end of ctx, leads to abortMove. The function returns only when the outcome is
// certain:
//   - nil: the guest was handed over, and must never run here again.
//   - errNotMoved: the guest continues here.
//   - another error: alive returned false, because the instance exited or the host is closing.
func (d *Source) MigrateGuest(ctx context.Context, alive func() bool) (err error) {
	defer func() { d.Mover.EndSend(err != nil) }()
	d.Mover.BeginSend()
	sending, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	broken, err := d.mirrorDisks(sending)
	var carried <-chan error
	if err == nil {
		carried, err = d.sendMemory(sending)
	}
	if err != nil {
		cancel(err)
		return d.abortMove(ctx, err, alive)
	}
	var door <-chan time.Time
	tick := time.NewTicker(movePoll)
	defer tick.Stop()
	for {
		p, err := d.Mover.MigrationStatus(sending)
		switch {
		case err != nil && ctx.Err() == nil && alive():
			time.Sleep(moveRetry) // the outcome is unknown until QEMU responds
			continue
		case err != nil:
			return d.abortMove(ctx, err, alive)
		case p.Status == qmp.MigrationCompleted && d.offered:
			d.OnProgress(p)
			return nil
		case p.Over():
			return d.abortMove(ctx, fmt.Errorf("%s %s", p.Status, p.Desc), alive)
		case p.Status == qmp.PreSwitchover && door == nil:
			door = time.After(switchoverTimeout)
			d.OnProgress(p)
			d.OnStep("door")
			if err := d.finishDisks(sending); err != nil {
				return d.abortMove(ctx, err, alive)
			}
			d.OnStep("settled")
			broken = nil
			d.Mover.ForbidResume()
			d.offered = true
			if err := d.RecordOffer(sending); err != nil {
				return d.abortMove(ctx, err, alive)
			}
			d.OnStep("marked")
			if err := d.Mover.SwitchOver(sending); err != nil {
				return d.abortMove(ctx, err, alive)
			}
			d.OnStep("handed")
			continue
		default:
			d.OnProgress(p)
		}
		select {
		case <-d.Mover.MigrationEvents():
		case <-tick.C:
		case <-door:
			return d.abortMove(ctx, fmt.Errorf("the other host did not take it over within %s after the guest had stopped", switchoverTimeout), alive)
		case err := <-broken:
			return d.abortMove(ctx, err, alive)
		case err := <-carried:
			carried = nil // after a clean end of the stream, QEMU's status decides
			if err != nil {
				return d.abortMove(ctx, err, alive)
			}
		case <-ctx.Done():
			return d.abortMove(ctx, context.Cause(ctx), alive)
		}
	}
}

// sendMemory starts the memory transfer. The channel receives the relay's result.
func (d *Source) sendMemory(ctx context.Context) (<-chan error, error) {
	d.OnStep("open")
	return d.startRelay(ctx, d.Socket, "", func() error {
		d.OnStep("send")
		return d.Mover.SendTo(ctx, d.Socket)
	})
}

// startRelay listens on socket, calls tell to make QEMU connect, and relays that connection to the
// target. The channel receives the relay's result.
func (d *Source) startRelay(ctx context.Context, socket, drive string, tell func() error) (<-chan error, error) {
	if err := os.Remove(socket); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: socket, Net: "unix"})
	if err != nil {
		return nil, err
	}
	far, err := d.OpenStream(ctx, drive)
	if err != nil {
		l.Close()
		return nil, err
	}
	l.SetDeadline(time.Now().Add(2 * driver.QMPTimeout))
	stop := context.AfterFunc(ctx, func() { l.Close() })
	came, carried := make(chan error, 1), make(chan error, 1)
	go func() {
		near, err := l.AcceptUnix()
		stop()
		l.Close()
		if came <- err; err != nil {
			far.Close()
			return
		}
		carried <- RelayStreams(ctx, near, far)
	}()
	if err := tell(); err != nil {
		l.Close()
		return nil, err
	}
	if err := <-came; err != nil {
		return nil, fmt.Errorf("QEMU can't send the guest: %w", err)
	}
	return carried, nil
}

// mirrorDisks starts a mirror for each drive, and waits until all are in sync. The channel receives
// an error when a mirror's connection ends, which is a failure until the mirrors are completed.
func (d *Source) mirrorDisks(ctx context.Context) (<-chan error, error) {
	if w, ok := d.Mover.(driveLister); ok {
		var err error
		if d.Drives, err = w.WritableDrives(ctx); err != nil {
			return nil, err
		}
	}
	if len(d.Drives) == 0 {
		return nil, nil
	}
	if err := d.Mover.RemoveMirrors(ctx); err != nil { // left over from an earlier attempt
		return nil, err
	}
	broken := make(chan error, len(d.Drives))
	for _, drive := range d.Drives {
		socket := d.Socket + "." + drive
		d.OnStep("mirror")
		carried, err := d.startRelay(ctx, socket, drive, func() error { return d.Mover.StartMirror(ctx, socket, drive) })
		if err != nil {
			return nil, fmt.Errorf("mirror the disk %s: %w", drive, err)
		}
		go func() {
			if err := <-carried; err == nil {
				broken <- fmt.Errorf("the connection for the disk %s has ended", drive)
			} else {
				broken <- fmt.Errorf("the connection for the disk %s is broken: %w", drive, err)
			}
		}()
	}
	d.OnStep("copying")
	tick := time.NewTicker(movePoll)
	defer tick.Stop()
	for {
		ready, err := d.mirrorsReady(ctx)
		if err != nil || ready {
			return broken, err
		}
		select {
		case <-tick.C:
		case err := <-broken:
			_, why := d.mirrorsReady(ctx) // QEMU may have a more specific error
			return nil, cmp.Or(why, err)
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// mirrorsReady reports whether all mirrors are in sync, and passes their progress to onProgress.
func (d *Source) mirrorsReady(ctx context.Context) (bool, error) {
	states, err := d.Mover.MirrorStates(ctx)
	if err != nil {
		return false, err
	}
	ready, p := 0, qmp.Migration{Status: "disks"}
	for _, m := range states {
		if m.Over {
			return false, fmt.Errorf("the disk %s can't be copied: %s", m.Drive, cmp.Or(m.Error, "QEMU has ended the copy"))
		}
		if m.Ready {
			ready++
		}
		p.RAM.Transferred += m.Done
		p.RAM.Remaining += m.Total - min(m.Done, m.Total)
	}
	d.OnProgress(p)
	return ready == len(d.Drives) && len(states) == ready, nil
}

// finishDisks completes and removes the mirrors, while the guest is paused.
func (d *Source) finishDisks(ctx context.Context) error {
	if len(d.Drives) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, switchoverTimeout)
	defer cancel()
	if err := d.Mover.CompleteMirrors(ctx, d.Drives); err != nil {
		return fmt.Errorf("the disks are not completely copied: %w", err)
	}
	return d.Mover.RemoveMirrors(ctx)
}

// abortMove cancels a migration and waits for QEMU's final status, even after ctx ends. The result
// is nil if the migration completed before the cancellation took effect.
func (d *Source) abortMove(ctx context.Context, why error, alive func() bool) error {
	ctx = context.WithoutCancel(ctx)
	for {
		if !alive() {
			return fmt.Errorf("it ended during the move: %w", why)
		}
		p, err := d.Mover.MigrationStatus(ctx)
		switch {
		case err != nil:
		case p.Status == qmp.MigrationCompleted && d.offered:
			return nil
		case p.Over():
			_ = d.Mover.RemoveMirrors(ctx) // the next attempt also does this
			return fmt.Errorf("%w: %w", errNotMoved, why)
		default:
			_ = d.Mover.CancelMove(ctx) // the next status query shows the result
		}
		time.Sleep(moveRetry)
	}
}

func isNotConnected(err error) bool {
	return errors.Is(err, syscall.ENOTCONN) || errors.Is(err, syscall.EPIPE)
}
