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

	status, err := c.Status(ctx)
	if err != nil {
		return err
	}
	switch status {
	case qmp.StatusRunning:
		return nil
	case qmp.StatusFinishMigrate, qmp.StatusInMigrate:
		return fmt.Errorf("the guest is migrating (%s)", status)
	}
	return control{c}.Resume(ctx)
}

// cancelOrphanedMigration cancels a migration that this session is not driving, such as one from an
// earlier daemon. Such a migration has no relay, and may have left the guest paused in
// pre-switchover.
func (s *Session) cancelOrphanedMigration(ctx context.Context, c *qmp.Client) error {
	if s.isSending() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()

	// A target has no outgoing migration, and in postmigrate the source's has ended.
	status, err := c.Status(ctx)
	if err != nil {
		return err
	}
	if status == qmp.StatusInMigrate || status == qmp.StatusPostMigrate {
		return nil
	}

	migration, err := c.Migration(ctx)
	if err != nil {
		return err
	}
	if migration.Ended() {
		return c.RemoveMirrors(ctx) // mirrors begin before the migration, and remain after it
	}

	s.log.Warn("a migration that no host continues is cancelled; the guest continues to run here",
		"dir", s.dir.Run, "status", migration.Status)
	cancelErr := c.CancelMigration(ctx)
	removeErr := c.RemoveMirrors(ctx)
	return errors.Join(cancelErr, removeErr)
}

// isSending reports whether this daemon is driving a migration.
func (s *Session) isSending() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.sending
}

// socketArg returns the path by which QEMU reaches a socket.
func (s *Session) socketArg(socket string) string {
	if s.relativeSockets {
		return filepath.Base(socket)
	}
	return socket
}

// diskSocketArg returns the path at which QEMU must serve disks by NBD.
func (s *Session) diskSocketArg() string { return s.socketArg(s.dir.LiveSocketPath(driver.DiskSocket)) }

// BeginSend marks a migration as owned by this daemon, so that a reconnect to QEMU does not cancel it. The
// channel signals that the progress may have changed.
func (s *Session) BeginSend() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sending = true
	return s.migrationChanged
}

// prepareToSend ends a backup, and lets QEMU connect to a socket of the migration.
func (s *Session) prepareToSend(ctx context.Context, socket string) error {
	if err := s.abortCapture(ctx, migrationBegan); err != nil {
		return err
	}
	return s.dir.GrantSocket(socket)
}

// SendTo aborts any backup, and makes QEMU start to send the guest's memory to a socket.
func (s *Session) SendTo(ctx context.Context, socket string) error {
	if err := s.prepareToSend(ctx, socket); err != nil {
		return err
	}
	return s.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error {
		return c.SendTo(ctx, s.socketArg(socket), qmp.Limits{})
	})
}

// Progress asks QEMU for the phase and the byte counts of its newest migration.
func (s *Session) Progress(ctx context.Context) (migrate.Progress, error) {
	migration, err := s.queryMigration(ctx)
	progress := migrate.Progress{
		Status:             migration.Status + " " + migration.Desc,
		SentBytes:          migration.RAM.Transferred,
		RemainingBytes:     migration.RAM.Remaining,
		ExpectedDowntimeMs: migration.ExpectedDowntime,
	}

	switch {
	case migration.Status == qmp.PreSwitchover:
		progress.Phase = migrate.PreSwitchover
	case migration.Status == qmp.MigrationCompleted:
		progress.Phase = migrate.Completed
	case migration.Ended():
		progress.Phase = migrate.Inactive
	}
	return progress, err
}

func (s *Session) queryMigration(ctx context.Context) (qmp.Migration, error) {
	return askQMP(ctx, s, (*qmp.Client).Migration)
}

// ForbidResume makes the session refuse to resume QEMU's guest, because the guest may have moved to another host.
func (s *Session) ForbidResume() { s.setOffered(true) }

func (s *Session) setOffered(offered bool) {
	s.resumeMu.Lock()
	defer s.resumeMu.Unlock()
	s.offered = offered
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
func (s *Session) QueryVersion(ctx context.Context) (string, error) {
	return askQMP(ctx, s, (*qmp.Client).Version)
}

// RefreshState makes the session ask QEMU for the guest's state soon.
func (s *Session) RefreshState() { trySignal(s.stateChanged) }

// ExportDisk makes the target QEMU of a migration serve a drive, so that the source can write to it.
func (s *Session) ExportDisk(ctx context.Context, drive string) error {
	return s.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error {
		return c.Export(ctx, s.diskSocketArg(), drive)
	})
}

// StartMirror aborts any backup, and makes QEMU start to copy a drive to the migration's socket.
func (s *Session) StartMirror(ctx context.Context, socket, drive string) error {
	if err := s.prepareToSend(ctx, socket); err != nil {
		return err
	}
	return s.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error {
		return c.Mirror(ctx, s.socketArg(socket), drive)
	})
}

// Mirrors returns the progress of each drive that QEMU copies for a migration.
func (s *Session) Mirrors(ctx context.Context) ([]migrate.Mirror, error) {
	states, err := askQMP(ctx, s, (*qmp.Client).Mirrors)
	if err != nil {
		return nil, err
	}

	var mirrors []migrate.Mirror
	for _, state := range states {
		mirrors = append(mirrors, migrate.Mirror(state))
	}
	return mirrors, nil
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
