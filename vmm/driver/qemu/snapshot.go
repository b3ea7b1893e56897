package qemu

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qmp"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// QEMU saves and loads a guest as a migration stream. The daemon copies that stream between a socket
// and a file.

const saveSocket = "save"

// MachineName returns the machine type and the accelerator, because device state differs between KVM
// and emulation. The microvm type has no version, so QEMU's version must also match. Raise the
// number whenever all VMs get another device.
func (d *Driver) MachineName(spec *blixardv1.VMSpec) string {
	name := "microvm 2"
	if driver.UsesQ35(spec) {
		name = "q35"
	}
	if d.machine.KVM {
		return driver.KVMMachineName(name)
	}
	return name + ", tcg"
}

// TSCFrequency returns the host's TSC frequency as a shape entry, or "" under KVM.
func (d *Driver) TSCFrequency() string {
	if d.machine.KVM {
		return ""
	}
	return "tsc=" + fmt.Sprint(d.machine.TSCKHz)
}

// PrepareRestore returns the command of a QEMU that waits for an incoming migration, which is how it loads a snapshot.
func (d *Driver) PrepareRestore(ctx context.Context, b driver.Boot, _ string) (driver.Command, error) {
	c, err := d.PrepareCommand(ctx, b)
	if err != nil {
		return driver.Command{}, err
	}
	return d.PrepareIncoming(b.Dir, c)
}

// SaveMemory aborts any backup, and stores QEMU's migration stream in dir as the memory of a snapshot.
func (s *Session) SaveMemory(ctx context.Context, dir string) error {
	if err := s.abortCapture(ctx, "a snapshot of the VM was taken during the backup"); err != nil {
		return err
	}

	socket := filepath.Join(s.dir.Run, saveSocket)
	if s.relativeSockets {
		socket = s.dir.OutgoingPath()
	}
	if err := hostfs.RemoveStale(filepath.Dir(socket), filepath.Base(socket)); err != nil {
		return err
	}
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: socket, Net: "unix"})
	if err != nil {
		return err
	}
	defer l.Close() // which removes the socket
	if err := s.dir.GrantSocket(socket); err != nil {
		return err
	}
	err = s.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error {
		return c.SaveTo(ctx, s.socketArg(socket))
	})
	if err != nil {
		return err
	}
	l.SetDeadline(time.Now().Add(driver.StallTimeout))
	conn, err := l.Accept()
	if err != nil {
		return errors.Join(fmt.Errorf("QEMU can't save its guest: %w", err), s.cancelSave(ctx))
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	f, err := os.OpenFile(filepath.Join(dir, storage.MemoryFile), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return errors.Join(err, s.cancelSave(ctx))
	}
	_, err = io.Copy(f, timeoutConn{conn})
	if err = errors.Join(err, f.Close()); err != nil {
		return errors.Join(err, s.cancelSave(ctx))
	}
	return s.waitForStatus(ctx, "postmigrate", "completed")
}

// cancelSave cancels a save and waits until QEMU has stopped it. The guest cannot resume earlier.
func (s *Session) cancelSave(ctx context.Context) error {
	ctx = context.WithoutCancel(ctx)
	err := s.Execute(ctx, "migrate_cancel", nil)
	for end := time.Now().Add(driver.RequestTimeout); err == nil && time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		status, _, queryErr := s.transferStatus(ctx)
		if queryErr != nil || status != "cancelling" && status != "active" && status != "setup" && status != "device" {
			return queryErr
		}
	}
	return err
}

// LoadMemory sends the memory of the snapshot in dir to a QEMU that waits for an incoming migration.
func (s *Session) LoadMemory(ctx context.Context, dir string) error {
	f, err := os.Open(filepath.Join(dir, storage.MemoryFile))
	if err != nil {
		return err
	}
	defer f.Close()
	return s.loadStream(ctx, f)
}

func (s *Session) loadStream(ctx context.Context, stream io.Reader) error {
	conn, err := s.dialIncoming(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if _, err := io.Copy(timeoutConn{conn}, stream); err != nil {
		return fmt.Errorf("QEMU can't load its guest: %w: %s", err, s.logTail())
	}
	conn.Close()
	return s.waitForStatus(ctx, "paused", "completed")
}

// dialIncoming connects to QEMU's incoming migration socket, and retries while QEMU starts.
func (s *Session) dialIncoming(ctx context.Context) (net.Conn, error) {
	for end := time.Now().Add(driver.StallTimeout); ; {
		c, err := driver.DialHypervisor(ctx, filepath.Join(s.dir.Run, driver.IncomingSocket))
		if err == nil {
			return c, nil
		}
		if errors.Is(err, driver.ErrWrongPeer) || time.Now().After(end) {
			return nil, err
		}
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(10 * time.Millisecond):
		}
	}
}

// waitForStatus polls until QEMU reports the given run state and migration status.
func (s *Session) waitForStatus(ctx context.Context, state, transfer string) error {
	for end := time.Now().Add(driver.StallTimeout); ; {
		status, why, err := s.transferStatus(ctx)
		if err != nil {
			return fmt.Errorf("%w: %s", err, s.logTail())
		}
		if status == "failed" || status == "cancelled" {
			return fmt.Errorf("QEMU has cancelled the transfer: %s", why)
		}
		now := ""
		err = s.withQMP(ctx, func(ctx context.Context, c *qmp.Client) (err error) {
			now, err = c.Status(ctx)
			return err
		})
		switch {
		case err != nil:
			return fmt.Errorf("%w: %s", err, s.logTail())
		case now == state && status == transfer:
			return nil
		case time.Now().After(end):
			return fmt.Errorf("QEMU does not complete the transfer: the state is %s, %s", now, status)
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(2 * time.Millisecond):
		}
	}
}

func (s *Session) transferStatus(ctx context.Context) (status, why string, err error) {
	var m struct {
		Status string `json:"status"`
		Error  string `json:"error-desc"`
	}
	err = s.Execute(ctx, "query-migrate", &m)
	return m.Status, m.Error, err
}

// timeoutConn is a connection whose reads and writes each time out after StallTimeout.
type timeoutConn struct{ net.Conn }

func (dir timeoutConn) Read(b []byte) (int, error) {
	dir.SetReadDeadline(time.Now().Add(driver.StallTimeout))
	return dir.Conn.Read(b)
}

func (dir timeoutConn) Write(b []byte) (int, error) {
	dir.SetWriteDeadline(time.Now().Add(driver.StallTimeout))
	return dir.Conn.Write(b)
}
