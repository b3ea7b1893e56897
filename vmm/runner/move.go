package runner

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"syscall"
	"time"

	"github.com/blixard/blixard/vmm/runner/qmp"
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

// mover is a session that supports live migration.
type mover interface {
	// beginSend marks a migration as owned by this daemon, so that a reconnect does not cancel it.
	beginSend()
	// exportDisk lets the source write to a drive of the target, before the guest runs.
	exportDisk(ctx context.Context, drive string) error
	// startMirror starts copying a drive to a socket. mirrorStates returns the progress of all mirrors.
	startMirror(ctx context.Context, socket, drive string) error
	mirrorStates(context.Context) ([]qmp.MirrorState, error)
	// completeMirrors finishes the mirrors of a paused guest. On success, the target has every write to
	// these drives.
	completeMirrors(ctx context.Context, drives []string) error
	// removeMirrors cancels all mirrors and cleans up after them.
	removeMirrors(context.Context) error
	// sendTo starts sending the guest's memory to a socket.
	sendTo(ctx context.Context, socket string) error
	// migrationStatus returns the progress of that transfer.
	migrationStatus(context.Context) (qmp.Migration, error)
	// forbidResume makes every resume fail, because the guest may have left.
	forbidResume()
	// switchOver lets a migration continue from pre-switchover, which hands the guest over.
	switchOver(context.Context) error
	// cancelMove cancels a migration, unless it has completed.
	cancelMove(context.Context) error
	// endSend ends the migration. If stays is set, the guest may be resumed here again.
	endSend(stays bool)
	// refreshState makes the session query the guest's state soon.
	refreshState()
	// migrationEvents signals that the migration's status may have changed.
	migrationEvents() <-chan struct{}
	// queryVersion returns the version of the running hypervisor.
	queryVersion(context.Context) (string, error)
	// resumeIncoming runs a guest that has arrived on the target.
	resumeIncoming(context.Context) error
}

// driveLister is a mover that gets the drives to copy from the hypervisor, because the record does not
// list them.
type driveLister interface {
	writableDrives(context.Context) ([]string, error)
}

// errNotMoved means that a migration failed, and the guest continues on this host.
var errNotMoved = errors.New("it was not moved, and continues to run on this host")

// departure is one attempt to migrate a guest to another host.
type departure struct {
	m      mover
	socket string   // the local socket that QEMU sends to
	drives []string // the drives to copy
	// openStream connects to the target, for a drive or, if drive is "", for the memory.
	openStream func(ctx context.Context, drive string) (Stream, error)
	// recordOffer durably records that the guest may have left.
	recordOffer func(context.Context) error
	// onProgress receives the progress of the transfer.
	onProgress func(qmp.Migration)
	// onStep is called with the name of each step. Tests use it to inject faults.
	onStep func(string)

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

// migrateGuest sends the guest to the target host, in four steps:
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
func (d *departure) migrateGuest(ctx context.Context, alive func() bool) (err error) {
	defer func() { d.m.endSend(err != nil) }()
	d.m.beginSend()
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
		p, err := d.m.migrationStatus(sending)
		switch {
		case err != nil && ctx.Err() == nil && alive():
			time.Sleep(moveRetry) // the outcome is unknown until QEMU responds
			continue
		case err != nil:
			return d.abortMove(ctx, err, alive)
		case p.Status == qmp.MigrationCompleted && d.offered:
			d.onProgress(p)
			return nil
		case p.Over():
			return d.abortMove(ctx, fmt.Errorf("%s %s", p.Status, p.Desc), alive)
		case p.Status == qmp.PreSwitchover && door == nil:
			door = time.After(switchoverTimeout)
			d.onProgress(p)
			d.onStep("door")
			if err := d.finishDisks(sending); err != nil {
				return d.abortMove(ctx, err, alive)
			}
			d.onStep("settled")
			broken = nil
			d.m.forbidResume()
			d.offered = true
			if err := d.recordOffer(sending); err != nil {
				return d.abortMove(ctx, err, alive)
			}
			d.onStep("marked")
			if err := d.m.switchOver(sending); err != nil {
				return d.abortMove(ctx, err, alive)
			}
			d.onStep("handed")
			continue
		default:
			d.onProgress(p)
		}
		select {
		case <-d.m.migrationEvents():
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
func (d *departure) sendMemory(ctx context.Context) (<-chan error, error) {
	d.onStep("open")
	return d.startRelay(ctx, d.socket, "", func() error {
		d.onStep("send")
		return d.m.sendTo(ctx, d.socket)
	})
}

// startRelay listens on socket, calls tell to make QEMU connect, and relays that connection to the
// target. The channel receives the relay's result.
func (d *departure) startRelay(ctx context.Context, socket, drive string, tell func() error) (<-chan error, error) {
	if err := os.Remove(socket); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: socket, Net: "unix"})
	if err != nil {
		return nil, err
	}
	far, err := d.openStream(ctx, drive)
	if err != nil {
		l.Close()
		return nil, err
	}
	l.SetDeadline(time.Now().Add(2 * qmpTimeout))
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
		carried <- relayStreams(ctx, near, far)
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
func (d *departure) mirrorDisks(ctx context.Context) (<-chan error, error) {
	if w, ok := d.m.(driveLister); ok {
		var err error
		if d.drives, err = w.writableDrives(ctx); err != nil {
			return nil, err
		}
	}
	if len(d.drives) == 0 {
		return nil, nil
	}
	if err := d.m.removeMirrors(ctx); err != nil { // left over from an earlier attempt
		return nil, err
	}
	broken := make(chan error, len(d.drives))
	for _, drive := range d.drives {
		socket := d.socket + "." + drive
		d.onStep("mirror")
		carried, err := d.startRelay(ctx, socket, drive, func() error { return d.m.startMirror(ctx, socket, drive) })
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
	d.onStep("copying")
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
func (d *departure) mirrorsReady(ctx context.Context) (bool, error) {
	states, err := d.m.mirrorStates(ctx)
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
	d.onProgress(p)
	return ready == len(d.drives) && len(states) == ready, nil
}

// finishDisks completes and removes the mirrors, while the guest is paused.
func (d *departure) finishDisks(ctx context.Context) error {
	if len(d.drives) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, switchoverTimeout)
	defer cancel()
	if err := d.m.completeMirrors(ctx, d.drives); err != nil {
		return fmt.Errorf("the disks are not completely copied: %w", err)
	}
	return d.m.removeMirrors(ctx)
}

// abortMove cancels a migration and waits for QEMU's final status, even after ctx ends. The result
// is nil if the migration completed before the cancellation took effect.
func (d *departure) abortMove(ctx context.Context, why error, alive func() bool) error {
	ctx = context.WithoutCancel(ctx)
	for {
		if !alive() {
			return fmt.Errorf("it ended during the move: %w", why)
		}
		p, err := d.m.migrationStatus(ctx)
		switch {
		case err != nil:
		case p.Status == qmp.MigrationCompleted && d.offered:
			return nil
		case p.Over():
			_ = d.m.removeMirrors(ctx) // the next attempt also does this
			return fmt.Errorf("%w: %w", errNotMoved, why)
		default:
			_ = d.m.cancelMove(ctx) // the next status query shows the result
		}
		time.Sleep(moveRetry)
	}
}

func isNotConnected(err error) bool {
	return errors.Is(err, syscall.ENOTCONN) || errors.Is(err, syscall.EPIPE)
}
