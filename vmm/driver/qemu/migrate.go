package qemu

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qmp"
	"github.com/blixard/blixard/vmm/runner/migrate"
)

// This file implements live migration for QEMU. The QMP command cont could create a second instance of the guest
// in three states:
//   - on the source, during the switchover;
//   - on the source, after the handover;
//   - on the target, before TakeOver.
//
// resumeIfAllowed rejects the first two. The runner rejects the third.

var errMigrating = errors.New("the VM is migrating to another host, and must not run here")

const migrationBegan = "the VM has begun to migrate to another host"

// resumeIfAllowed resumes a paused guest, unless the guest is migrating or may have left.
func (s *Session) resumeIfAllowed(ctx context.Context, c *qmp.Client) error {
	s.resumeMu.Lock()
	defer s.resumeMu.Unlock()
	if s.offered {
		return errMigrating
	}
	switch status, err := c.Status(ctx); {
	case err != nil:
		return err
	case status == "running":
		return nil
	case status == "finish-migrate", status == "inmigrate":
		return fmt.Errorf("the guest is migrating (%s)", status)
	}
	return control{c}.Resume(ctx)
}

// cancelOrphanedMigration cancels a migration that this session is not driving, such as one from an
// earlier daemon. Such a migration has no relay, and may have left the guest paused in
// pre-switchover.
func (s *Session) cancelOrphanedMigration(ctx context.Context, c *qmp.Client) error {
	s.mu.Lock()
	sending := s.sending
	s.mu.Unlock()
	if sending {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	status, err := c.Status(ctx)
	if err != nil || status == "inmigrate" || status == "postmigrate" {
		return err
	}
	m, err := c.Migration(ctx)
	if err != nil {
		return err
	}
	if m.Ended() {
		return c.RemoveMirrors(ctx)
	}
	s.log.Warn("a migration that no host continues is cancelled; the guest continues to run here", "dir", s.dir.Run, "status", m.Status)
	return errors.Join(c.CancelMigration(ctx), c.RemoveMirrors(ctx))
}

// socketArg returns the path by which QEMU reaches a socket.
func (s *Session) socketArg(socket string) string {
	if s.relativeSockets {
		return filepath.Base(socket)
	}
	return socket
}

// BeginSend marks a migration as owned by this daemon, so that a reconnect to QEMU does not cancel it. The
// channel signals that the progress may have changed.
func (s *Session) BeginSend() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sending = true
	return s.migrationChanged
}

// SendTo aborts any backup, and makes QEMU start to send the guest's memory to a socket.
func (s *Session) SendTo(ctx context.Context, socket string) error {
	if err := errors.Join(s.abortCapture(ctx, migrationBegan), s.dir.GrantSocket(socket)); err != nil {
		return err
	}
	return s.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error {
		return c.SendTo(ctx, s.socketArg(socket), qmp.Limits{})
	})
}

// Progress asks QEMU for the phase and the byte counts of its newest migration.
func (s *Session) Progress(ctx context.Context) (migrate.Progress, error) {
	var m qmp.Migration
	err := s.withQMP(ctx, func(ctx context.Context, c *qmp.Client) (err error) {
		m, err = c.Migration(ctx)
		return err
	})
	p := migrate.Progress{
		Status: m.Status + " " + m.Desc, SentBytes: m.RAM.Transferred, RemainingBytes: m.RAM.Remaining, ExpectedDowntimeMs: m.ExpectedDowntime,
	}
	switch {
	case m.Status == qmp.PreSwitchover:
		p.Phase = migrate.PreSwitchover
	case m.Status == qmp.MigrationCompleted:
		p.Phase = migrate.Completed
	case m.Ended():
		p.Phase = migrate.Inactive
	}
	return p, err
}

// ForbidResume makes the session refuse to resume QEMU's guest, because the guest may have moved to another host.
func (s *Session) ForbidResume() { s.setOffered(true) }

func (s *Session) setOffered(now bool) {
	s.resumeMu.Lock()
	defer s.resumeMu.Unlock()
	s.offered = now
}

// SwitchOver lets QEMU continue a migration that waits before the switchover, which hands the guest to the target.
func (s *Session) SwitchOver(ctx context.Context) error {
	return s.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error { return c.HandOver(ctx) })
}

// CancelMigration makes QEMU cancel its migration, unless that has completed.
func (s *Session) CancelMigration(ctx context.Context) error {
	return s.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error { return c.CancelMigration(ctx) })
}

// EndSend ends the ownership that BeginSend took. If stays is set, this QEMU may resume the guest again.
func (s *Session) EndSend(stays bool) {
	s.mu.Lock()
	s.sending = false
	s.mu.Unlock()
	if stays {
		s.setOffered(false)
	}
}

// QueryVersion returns the version of the running QEMU, which may differ from the installed one.
func (s *Session) QueryVersion(ctx context.Context) (text string, err error) {
	err = s.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error {
		text, err = c.Version(ctx)
		return err
	})
	return text, err
}

// RefreshState makes the session ask QEMU for the guest's state soon.
func (s *Session) RefreshState() { trySignal(s.stateChanged) }

// ExportDisk makes the target QEMU of a migration serve a drive, so that the source can write to it.
func (s *Session) ExportDisk(ctx context.Context, drive string) error {
	return s.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error {
		return c.Export(ctx, s.socketArg(s.dir.LiveSocketPath(driver.DiskSocket)), drive)
	})
}

// StartMirror aborts any backup, and makes QEMU start to copy a drive to the migration's socket.
func (s *Session) StartMirror(ctx context.Context, socket, drive string) error {
	if err := errors.Join(s.abortCapture(ctx, migrationBegan), s.dir.GrantSocket(socket)); err != nil {
		return err
	}
	return s.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error { return c.Mirror(ctx, s.socketArg(socket), drive) })
}

// Mirrors returns the progress of each drive that QEMU copies for a migration.
func (s *Session) Mirrors(ctx context.Context) (list []migrate.Mirror, err error) {
	err = s.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error {
		states, err := c.Mirrors(ctx)
		for _, m := range states {
			list = append(list, migrate.Mirror(m))
		}
		return err
	})
	return list, err
}

// CompleteMirrors makes QEMU finish copying the drives of a paused guest. On success, the target has every
// write to them.
func (s *Session) CompleteMirrors(ctx context.Context, drives []string) error {
	c, err := s.waitForClient(ctx)
	if err != nil {
		return err
	}
	return c.CompleteMirrors(ctx, drives)
}

// RemoveMirrors cancels QEMU's jobs that copy drives for a migration, and cleans up after them.
func (s *Session) RemoveMirrors(ctx context.Context) error {
	return s.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error { return c.RemoveMirrors(ctx) })
}

// ResumeIncoming closes the disk exports, resumes the loaded guest, and announces its new location
// on its networks.
func (s *Session) ResumeIncoming(ctx context.Context) error {
	return s.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error {
		if err := c.Unexport(ctx); err != nil {
			return err
		}
		if err := s.resumeIfAllowed(ctx, c); err != nil {
			return err
		}
		return c.Announce(ctx)
	})
}
