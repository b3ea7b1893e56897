package migrate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"github.com/blixard/blixard/vmm/driver"
)

// ErrNotMigrated means that a migration failed, and the guest continues on this host.
var ErrNotMigrated = errors.New("the VM was not migrated, and continues to run on this host")

// Config connects a Source to its host. All functions are required.
type Config struct {
	Socket string // the local socket that the hypervisor sends to
	// ListDrives returns the drives to copy.
	ListDrives func(context.Context) ([]string, error)
	// OpenStream connects to the target, for a drive or, if drive is "", for the memory.
	OpenStream func(ctx context.Context, drive string) (Stream, error)
	// RecordOffer durably records that the guest may have left.
	RecordOffer func(context.Context) error
	// Alive reports whether the hypervisor may still have a process, and the host is not closing.
	Alive func() bool
	// OnProgress receives the progress of the disks, and then of the memory.
	OnProgress func(Progress)
	// OnStep is called with the name of each step. Tests use it to inject faults.
	OnStep func(string)
}

// Source is one attempt to migrate a guest to another host.
type Source struct {
	migrator Migrator
	cfg      Config
	drives   []string // the result of cfg.ListDrives
	offered  bool     // the switchover has begun
	// switchedAt is when the hypervisor was told to hand the guest over, or zero.
	switchedAt time.Time
}

// NewSource returns an attempt to migrate the guest of m.
func NewSource(m Migrator, cfg Config) *Source { return &Source{migrator: m, cfg: cfg} }

const (
	// pollInterval is the polling interval of a migration without events.
	pollInterval = 250 * time.Millisecond
	// retryDelay is the delay before an unresponsive QEMU is queried again.
	retryDelay = 100 * time.Millisecond
)

// switchoverTimeout is how long the guest may be paused for the switchover. After that, the
// migration is cancelled.
var switchoverTimeout = 10 * time.Second

// Run sends the guest to the target host, in four steps:
//   - Mirror the disks until they are in sync.
//   - Send the memory until QEMU pauses the guest in pre-switchover.
//   - Complete the mirrors, forbid resuming, and durably record that the guest may leave.
//   - Let QEMU switch over, and wait for "completed".
//
// Any failure, or the end of ctx, leads to abort. The function returns only when the outcome is
// certain:
//   - nil: the guest was handed over, and must never run here again.
//   - ErrNotMigrated: the guest continues here.
//   - another error: Alive returned false, because the instance exited or the host is closing.
func (s *Source) Run(ctx context.Context) (err error) {
	defer func() { s.migrator.EndSend(err != nil) }()
	changed := s.migrator.BeginSend()
	sending, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	var ends relayEnds
	ends.disks, err = s.mirrorDisks(sending)
	if err != nil {
		cancel(err)
		return s.abort(ctx, err)
	}
	ends.memory, err = s.sendMemory(sending)
	if err != nil {
		cancel(err)
		return s.abort(ctx, err)
	}

	if err := s.awaitHandover(ctx, sending, changed, ends); err != nil {
		cancel(err)
		return s.abort(ctx, err)
	}
	return nil
}

// relayEnds reports the ends of the relays of a migration. A channel is nil if its relays do not matter.
type relayEnds struct {
	disks  <-chan error // see mirrorDisks
	memory <-chan error // see sendMemory
}

// awaitHandover follows the transfer of the memory, and switches over when QEMU has paused the guest. It returns nil
// if the guest was handed over, and otherwise the cause for an abort. sending is the child of ctx for calls to QEMU.
func (s *Source) awaitHandover(ctx, sending context.Context, changed <-chan struct{}, ends relayEnds) error {
	var switchoverDeadline <-chan time.Time // nil until the switchover begins
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()

	for {
		progress, err := s.migrator.Progress(sending)
		if err != nil {
			if ctx.Err() != nil || !s.cfg.Alive() {
				return err
			}
			time.Sleep(retryDelay) // the outcome is unknown until QEMU responds
			continue
		}

		if s.isHandedOver(progress) {
			s.cfg.OnProgress(progress)
			return nil
		}
		if progress.ended() {
			return errors.New(progress.Status)
		}

		if progress.Phase == PreSwitchover && switchoverDeadline == nil {
			switchoverDeadline = time.After(switchoverTimeout)
			s.cfg.OnProgress(progress)
			if err := s.switchOver(sending); err != nil {
				return err
			}
			ends.disks = nil // the mirrors are complete, so their connections may end
			continue
		}
		s.cfg.OnProgress(progress)

		select {
		case <-changed:
		case <-tick.C:
		case <-switchoverDeadline:
			return fmt.Errorf("the target host did not take the guest over within %s after the guest had stopped", switchoverTimeout)
		case err := <-ends.disks:
			return err
		case err := <-ends.memory:
			if err != nil {
				return err
			}
			ends.memory = nil // after a clean end of the stream, QEMU's status decides
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// isHandedOver reports whether this migration has completed. Before the offer, Completed refers to an earlier one.
func (s *Source) isHandedOver(progress Progress) bool {
	return progress.Phase == Completed && s.offered
}

// switchOver completes the disks of the paused guest, and lets the hypervisor hand the guest over.
func (s *Source) switchOver(ctx context.Context) error {
	s.cfg.OnStep("switchover")
	if err := s.finishDisks(ctx); err != nil {
		return err
	}
	s.cfg.OnStep("mirrored")

	// The offer is recorded first. Otherwise a daemon that restarts after the switchover would have
	// no record that the guest may be on the target.
	s.migrator.ForbidResume()
	s.offered = true
	if err := s.cfg.RecordOffer(ctx); err != nil {
		return err
	}
	s.cfg.OnStep("offered")

	s.switchedAt = time.Now()
	if err := s.migrator.SwitchOver(ctx); err != nil {
		return err
	}
	s.cfg.OnStep("switched")
	return nil
}

// sendMemory starts the memory transfer. The channel receives the relay's result.
func (s *Source) sendMemory(ctx context.Context) (<-chan error, error) {
	s.cfg.OnStep("open")
	const noDrive = ""
	return s.startRelay(ctx, s.cfg.Socket, noDrive, func() error {
		s.cfg.OnStep("send")
		return s.migrator.SendTo(ctx, s.cfg.Socket)
	})
}

// startRelay listens on socket, calls connect to make QEMU connect, and relays that connection to the
// target. The channel receives the relay's result.
func (s *Source) startRelay(ctx context.Context, socket, drive string, connect func() error) (<-chan error, error) {
	if err := os.Remove(socket); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: socket, Net: "unix"})
	if err != nil {
		return nil, err
	}

	remote, err := s.cfg.OpenStream(ctx, drive)
	if err != nil {
		listener.Close()
		return nil, err
	}

	// QEMU connects during the call of connect, so the connection is accepted in the background.
	_ = listener.SetDeadline(time.Now().Add(2 * driver.RequestTimeout)) // fails only on a closed listener
	stop := context.AfterFunc(ctx, func() { listener.Close() })
	accepted := make(chan error, 1)
	relayed := make(chan error, 1)
	go func() {
		local, err := listener.AcceptUnix()
		stop()
		listener.Close()
		accepted <- err
		if err != nil {
			_ = remote.Close()
			return
		}
		relayed <- Relay(ctx, local, remote)
	}()

	if err := connect(); err != nil {
		listener.Close()
		return nil, err
	}
	if err := <-accepted; err != nil {
		return nil, fmt.Errorf("QEMU can't send the guest: %w", err)
	}
	return relayed, nil
}

// mirrorDisks starts a mirror for each drive, and waits until all are in sync. The channel receives
// an error when a mirror's connection ends, which is a failure until the mirrors are completed.
func (s *Source) mirrorDisks(ctx context.Context) (<-chan error, error) {
	drives, err := s.cfg.ListDrives(ctx)
	if err != nil {
		return nil, err
	}
	s.drives = drives
	if len(s.drives) == 0 {
		return nil, nil
	}

	if err := s.migrator.RemoveMirrors(ctx); err != nil { // left over from an earlier attempt
		return nil, err
	}
	broken := make(chan error, len(s.drives))
	for _, drive := range s.drives {
		if err := s.startMirror(ctx, drive, broken); err != nil {
			return nil, fmt.Errorf("mirror the disk %s: %w", drive, err)
		}
	}

	s.cfg.OnStep("copying")
	if err := s.awaitMirrors(ctx, broken); err != nil {
		return nil, err
	}
	return broken, nil
}

// startMirror starts copying a drive to the target. When the connection ends, broken receives an error.
func (s *Source) startMirror(ctx context.Context, drive string, broken chan<- error) error {
	s.cfg.OnStep("mirror")
	socket := s.cfg.Socket + "." + drive
	connect := func() error { return s.migrator.StartMirror(ctx, socket, drive) }
	relayed, err := s.startRelay(ctx, socket, drive, connect)
	if err != nil {
		return err
	}

	go func() {
		if err := <-relayed; err != nil {
			broken <- fmt.Errorf("the connection for the disk %s is broken: %w", drive, err)
			return
		}
		broken <- fmt.Errorf("the connection for the disk %s has ended", drive)
	}()
	return nil
}

// awaitMirrors waits until all mirrors are in sync, or one fails.
func (s *Source) awaitMirrors(ctx context.Context, broken <-chan error) error {
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()

	for {
		ready, err := s.mirrorsReady(ctx)
		if err != nil {
			return err
		}
		if ready {
			return nil
		}

		select {
		case <-tick.C:
		case connectionErr := <-broken:
			// QEMU may have a more specific error.
			if _, err := s.mirrorsReady(ctx); err != nil {
				return err
			}
			return connectionErr
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// mirrorsReady reports whether all mirrors are in sync, and passes their progress to OnProgress.
func (s *Source) mirrorsReady(ctx context.Context) (bool, error) {
	mirrors, err := s.migrator.Mirrors(ctx)
	if err != nil {
		return false, err
	}

	ready := 0
	var progress Progress
	for _, mirror := range mirrors {
		if mirror.Ended {
			return false, fmt.Errorf("the disk %s can't be copied: %s", mirror.Drive, cmp.Or(mirror.Error, "QEMU has ended the transfer"))
		}
		if mirror.Ready {
			ready++
		}
		progress.SentBytes += mirror.Done
		progress.RemainingBytes += mirror.Total - min(mirror.Done, mirror.Total)
	}
	s.cfg.OnProgress(progress)

	hasAllDrives := len(mirrors) == len(s.drives)
	return hasAllDrives && ready == len(mirrors), nil
}

// finishDisks completes and removes the mirrors, while the guest is paused.
func (s *Source) finishDisks(ctx context.Context) error {
	if len(s.drives) == 0 {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, switchoverTimeout)
	defer cancel()
	if err := s.migrator.CompleteMirrors(ctx, s.drives); err != nil {
		return fmt.Errorf("the disks are not completely copied: %w", err)
	}
	return s.migrator.RemoveMirrors(ctx)
}

// abort cancels a migration whose relays are closed, and waits for QEMU's final status, even after ctx ends. The result
// is nil if the migration completed before the cancellation took effect.
func (s *Source) abort(ctx context.Context, cause error) error {
	ctx = context.WithoutCancel(ctx)
	for {
		if !s.cfg.Alive() {
			return fmt.Errorf("the VM ended during the migration: %w", cause)
		}

		progress, err := s.migrator.Progress(ctx)
		switch {
		case err != nil:
			// The guest may have left, so only a response of QEMU can decide.
		case s.isHandedOver(progress):
			return nil
		case progress.ended():
			_ = s.migrator.RemoveMirrors(ctx) // the next attempt also does this
			return fmt.Errorf("%w: %w", ErrNotMigrated, cause)
		case s.mayCancel(progress):
			_ = s.migrator.CancelMigration(ctx) // the next status query shows the result
		}
		time.Sleep(retryDelay)
	}
}

// mayCancel reports whether a cancellation can't meet the last step of a transfer.
//
// In that step QEMU gives up the guest's disks. If it is cancelled just then, it resumes the guest without taking them back,
// and aborts at the next write. That step needs no cancellation, because it fails with the closed relay.
func (s *Source) mayCancel(progress Progress) bool {
	if s.switchedAt.IsZero() {
		return true
	}

	// QEMU leaves this phase a moment after its answer, so only a longer stay shows that it never got the command.
	return progress.Phase == PreSwitchover && time.Since(s.switchedAt) > 2*time.Second
}
