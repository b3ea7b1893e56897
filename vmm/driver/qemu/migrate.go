package qemu

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qmp"
)

// This file implements mover for QEMU. The QMP command cont could create a second copy of the guest
// in three states:
//   - on the source, during the switchover;
//   - on the source, after the handover;
//   - on the target, before TakeOver.
//
// resumeIfAllowed rejects the first two. The vm rejects the third, based on record.Incoming.

var errMigrating = errors.New("it is moving to another host, and must not run here")

// ResumeIfAllowed resumes a paused guest, unless the guest is migrating or may have left.
func (s *Session) ResumeIfAllowed(ctx context.Context, c *qmp.Client) error {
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
		return fmt.Errorf("its guest is being moved (%s)", status)
	}
	return Control{c}.Resume(ctx)
}

// cancelOrphanedMove cancels a migration that this session is not driving, such as one from an
// earlier daemon. Such a migration has no relay, and may have left the guest paused in
// pre-switchover.
func (s *Session) cancelOrphanedMove(ctx context.Context, c *qmp.Client) error {
	s.mu.Lock()
	ours := s.sending
	s.mu.Unlock()
	if ours {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, driver.QMPTimeout)
	defer cancel()
	status, err := c.Status(ctx)
	if err != nil || status == "inmigrate" || status == "postmigrate" {
		return err
	}
	m, err := c.Migration(ctx)
	if err != nil {
		return err
	}
	if m.Over() {
		return c.Unmirror(ctx)
	}
	s.q.Warn("a move that no host continues is cancelled; the guest continues to run here", "dir", s.place.Run, "status", m.Status)
	return errors.Join(c.CancelMigration(ctx), c.Unmirror(ctx))
}

// queryState returns the guest's state. After an internal error of KVM, it also makes QEMU quit.
func (s *Session) queryState(ctx context.Context, c *qmp.Client) (driver.State, error) {
	status, err := c.Status(ctx)
	s.mu.Lock()
	short := s.shortage != nil
	s.mu.Unlock()
	switch {
	case err != nil:
		return driver.NotYet, err
	case status == "inmigrate":
		return driver.Waiting, nil
	case status == "internal-error": // KVM can't continue the guest, and QEMU would never exit
		s.mu.Lock()
		s.kvmFailed = true
		s.mu.Unlock()
		return driver.NotYet, c.Execute(ctx, "quit", nil, nil)
	case status == "io-error", status == "paused" && short:
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.diskFull = true; s.pauseOrdered {
			return driver.Paused, nil
		}
		return driver.OutOfSpace, nil
	case status != "postmigrate":
		return guestStates[status], nil
	}
	// A paused guest is also in postmigrate after a failed migration.
	m, err := c.Migration(ctx)
	if err != nil {
		return driver.NotYet, err
	}
	if m.Status == qmp.MigrationCompleted {
		return driver.MigratedOut, nil
	}
	return driver.Paused, nil
}

// socketArg returns the path by which QEMU reaches a socket.
func (s *Session) socketArg(socket string) string {
	if s.relativeSockets {
		return filepath.Base(socket)
	}
	return socket
}

func (s *Session) BeginSend() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sending = true
}

func (s *Session) SendTo(ctx context.Context, socket string) error {
	if err := s.place.GrantSocket(socket); err != nil {
		return err
	}
	return s.WithQMP(ctx, func(ctx context.Context, c *qmp.Client) error {
		return c.SendTo(ctx, s.socketArg(socket), qmp.Limits{})
	})
}

func (s *Session) MigrationStatus(ctx context.Context) (m qmp.Migration, err error) {
	err = s.WithQMP(ctx, func(ctx context.Context, c *qmp.Client) error {
		m, err = c.Migration(ctx)
		return err
	})
	return m, err
}

func (s *Session) ForbidResume() { s.setOffered(true) }

func (s *Session) setOffered(now bool) {
	s.resumeMu.Lock()
	defer s.resumeMu.Unlock()
	s.offered = now
}

func (s *Session) SwitchOver(ctx context.Context) error {
	return s.WithQMP(ctx, func(ctx context.Context, c *qmp.Client) error { return c.HandOver(ctx) })
}

func (s *Session) CancelMove(ctx context.Context) error {
	return s.WithQMP(ctx, func(ctx context.Context, c *qmp.Client) error { return c.CancelMigration(ctx) })
}

func (s *Session) EndSend(stays bool) {
	s.mu.Lock()
	s.sending = false
	s.mu.Unlock()
	if stays {
		s.setOffered(false)
	}
}

func (s *Session) QueryVersion(ctx context.Context) (text string, err error) {
	err = s.WithQMP(ctx, func(ctx context.Context, c *qmp.Client) error {
		text, err = c.Version(ctx)
		return err
	})
	return text, err
}

func (s *Session) RefreshState() { trySignal(s.stateChanged) }

func (s *Session) MigrationEvents() <-chan struct{} { return s.migrationChanged }

func (s *Session) ExportDisk(ctx context.Context, drive string) error {
	return s.WithQMP(ctx, func(ctx context.Context, c *qmp.Client) error {
		return c.Export(ctx, s.socketArg(s.place.LiveSocketPath(driver.DiskSocket)), drive)
	})
}

func (s *Session) StartMirror(ctx context.Context, socket, drive string) error {
	if err := s.place.GrantSocket(socket); err != nil {
		return err
	}
	return s.WithQMP(ctx, func(ctx context.Context, c *qmp.Client) error { return c.Mirror(ctx, s.socketArg(socket), drive) })
}

func (s *Session) MirrorStates(ctx context.Context) (list []qmp.MirrorState, err error) {
	err = s.WithQMP(ctx, func(ctx context.Context, c *qmp.Client) error {
		list, err = c.Mirrors(ctx)
		return err
	})
	return list, err
}

func (s *Session) CompleteMirrors(ctx context.Context, drives []string) error {
	c, err := s.waitForClient(ctx)
	if err != nil {
		return err
	}
	return c.Settle(ctx, drives)
}

func (s *Session) RemoveMirrors(ctx context.Context) error {
	return s.WithQMP(ctx, func(ctx context.Context, c *qmp.Client) error { return c.Unmirror(ctx) })
}

// ResumeIncoming closes the disk exports, resumes the loaded guest, and announces its new location
// on its networks.
func (s *Session) ResumeIncoming(ctx context.Context) error {
	return s.WithQMP(ctx, func(ctx context.Context, c *qmp.Client) error {
		if err := c.Unexport(ctx); err != nil {
			return err
		}
		if err := s.ResumeIfAllowed(ctx, c); err != nil {
			return err
		}
		return c.Announce(ctx)
	})
}
