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

// errNotMigrated means that a migration failed, and the guest continues on this host.
var errNotMigrated = errors.New("the VM was not migrated, and continues to run on this host")

// Config connects a Source to its host. All functions are required.
type Config struct {
	Socket string   // the local socket that the hypervisor sends to
	Drives []string // the drives to copy, unless the Migrator is a DriveLister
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
	offered  bool // the switchover has begun; before that, Completed refers to an earlier transfer
}

// NewSource returns an attempt to migrate the guest of m.
func NewSource(m Migrator, cfg Config) *Source { return &Source{migrator: m, cfg: cfg} }

const (
	// pollInterval is the polling interval of a migration without events. retryDelay is the delay before an
	// unresponsive QEMU is queried again.
	pollInterval = 250 * time.Millisecond
	retryDelay   = 100 * time.Millisecond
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
//   - errNotMigrated: the guest continues here.
//   - another error: Alive returned false, because the instance exited or the host is closing.
func (s *Source) Run(ctx context.Context) (err error) {
	defer func() { s.migrator.EndSend(err != nil) }()
	changed := s.migrator.BeginSend()
	sending, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	broken, err := s.mirrorDisks(sending)
	if err != nil {
		cancel(err)
		return s.abort(ctx, err)
	}
	relayed, err := s.sendMemory(sending)
	if err != nil {
		cancel(err)
		return s.abort(ctx, err)
	}

	var switchoverDeadline <-chan time.Time
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for {
		p, err := s.migrator.Progress(sending)
		switch {
		case err != nil && ctx.Err() == nil && s.cfg.Alive():
			time.Sleep(retryDelay) // the outcome is unknown until QEMU responds
			continue
		case err != nil:
			return s.abort(ctx, err)
		case p.Phase == Completed && s.offered:
			s.cfg.OnProgress(p)
			return nil
		case p.ended():
			return s.abort(ctx, errors.New(p.Status))
		case p.Phase == PreSwitchover && switchoverDeadline == nil:
			switchoverDeadline = time.After(switchoverTimeout)
			s.cfg.OnProgress(p)
			if err := s.switchOver(sending); err != nil {
				return s.abort(ctx, err)
			}
			broken = nil // the mirrors are complete, so their connections may end
			continue
		default:
			s.cfg.OnProgress(p)
		}

		select {
		case <-changed:
		case <-tick.C:
		case <-switchoverDeadline:
			return s.abort(ctx, fmt.Errorf("the target host did not take the guest over within %s after the guest had stopped", switchoverTimeout))
		case err := <-broken:
			return s.abort(ctx, err)
		case err := <-relayed:
			relayed = nil // after a clean end of the stream, QEMU's status decides
			if err != nil {
				return s.abort(ctx, err)
			}
		case <-ctx.Done():
			return s.abort(ctx, context.Cause(ctx))
		}
	}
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

	if err := s.migrator.SwitchOver(ctx); err != nil {
		return err
	}
	s.cfg.OnStep("switched")
	return nil
}

// sendMemory starts the memory transfer. The channel receives the relay's result.
func (s *Source) sendMemory(ctx context.Context) (<-chan error, error) {
	s.cfg.OnStep("open")
	return s.startRelay(ctx, s.cfg.Socket, "", func() error {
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
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: socket, Net: "unix"})
	if err != nil {
		return nil, err
	}
	remote, err := s.cfg.OpenStream(ctx, drive)
	if err != nil {
		l.Close()
		return nil, err
	}

	_ = l.SetDeadline(time.Now().Add(2 * driver.RequestTimeout)) // fails only on a closed listener
	stop := context.AfterFunc(ctx, func() { l.Close() })
	accepted := make(chan error, 1)
	relayed := make(chan error, 1)
	go func() {
		local, err := l.AcceptUnix()
		stop()
		l.Close()
		accepted <- err
		if err != nil {
			_ = remote.Close()
			return
		}
		relayed <- Relay(ctx, local, remote)
	}()

	if err := connect(); err != nil {
		l.Close()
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
	if lister, ok := s.migrator.(DriveLister); ok {
		var err error
		s.cfg.Drives, err = lister.WritableDrives(ctx)
		if err != nil {
			return nil, err
		}
	}
	if len(s.cfg.Drives) == 0 {
		return nil, nil
	}

	if err := s.migrator.RemoveMirrors(ctx); err != nil { // left over from an earlier attempt
		return nil, err
	}
	broken := make(chan error, len(s.cfg.Drives))
	for _, drive := range s.cfg.Drives {
		socket := s.cfg.Socket + "." + drive
		s.cfg.OnStep("mirror")
		relayed, err := s.startRelay(ctx, socket, drive, func() error { return s.migrator.StartMirror(ctx, socket, drive) })
		if err != nil {
			return nil, fmt.Errorf("mirror the disk %s: %w", drive, err)
		}
		go func() {
			if err := <-relayed; err == nil {
				broken <- fmt.Errorf("the connection for the disk %s has ended", drive)
			} else {
				broken <- fmt.Errorf("the connection for the disk %s is broken: %w", drive, err)
			}
		}()
	}

	s.cfg.OnStep("copying")
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for {
		ready, err := s.mirrorsReady(ctx)
		if err != nil || ready {
			return broken, err
		}

		select {
		case <-tick.C:
		case err := <-broken:
			_, cause := s.mirrorsReady(ctx) // QEMU may have a more specific error
			return nil, cmp.Or(cause, err)
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// mirrorsReady reports whether all mirrors are in sync, and passes their progress to OnProgress.
func (s *Source) mirrorsReady(ctx context.Context) (bool, error) {
	states, err := s.migrator.Mirrors(ctx)
	if err != nil {
		return false, err
	}

	ready := 0
	var p Progress
	for _, m := range states {
		if m.Ended {
			return false, fmt.Errorf("the disk %s can't be copied: %s", m.Drive, cmp.Or(m.Error, "QEMU has ended the transfer"))
		}
		if m.Ready {
			ready++
		}
		p.SentBytes += m.Done
		p.RemainingBytes += m.Total - min(m.Done, m.Total)
	}
	s.cfg.OnProgress(p)
	return ready == len(s.cfg.Drives) && len(states) == ready, nil
}

// finishDisks completes and removes the mirrors, while the guest is paused.
func (s *Source) finishDisks(ctx context.Context) error {
	if len(s.cfg.Drives) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, switchoverTimeout)
	defer cancel()
	if err := s.migrator.CompleteMirrors(ctx, s.cfg.Drives); err != nil {
		return fmt.Errorf("the disks are not completely copied: %w", err)
	}
	return s.migrator.RemoveMirrors(ctx)
}

// abort cancels a migration and waits for QEMU's final status, even after ctx ends. The result
// is nil if the migration completed before the cancellation took effect.
func (s *Source) abort(ctx context.Context, cause error) error {
	ctx = context.WithoutCancel(ctx)
	for {
		if !s.cfg.Alive() {
			return fmt.Errorf("the VM ended during the migration: %w", cause)
		}

		p, err := s.migrator.Progress(ctx)
		switch {
		case err != nil:
			// The guest may have left, so only a response of QEMU can decide.
		case p.Phase == Completed && s.offered:
			return nil
		case p.ended():
			_ = s.migrator.RemoveMirrors(ctx) // the next attempt also does this
			return fmt.Errorf("%w: %w", errNotMigrated, cause)
		default:
			_ = s.migrator.CancelMigration(ctx) // the next status query shows the result
		}
		time.Sleep(retryDelay)
	}
}
