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
	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qmp"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// QEMU saves and loads a guest as a migration stream. The daemon copies that stream between a socket
// and a file.

const saveSocket = "save"

// MachineName returns the machine type, the CPU and the accelerator, because device state differs between KVM
// and emulation. The microvm type has no version, so QEMU's version must also match. Raise the
// number whenever all VMs get another device.
func (d *Driver) MachineName(spec *blixardv1.VMSpec) string {
	name := "microvm 3"
	if driver.UsesQ35(spec) {
		name = "q35"
	}
	return name + ", " + d.machine.accelerator() + ", processor " + GuestCPU(spec.GetCpuModel(), d.machine.KVM)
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
func (mon *Monitor) SaveMemory(ctx context.Context, dir string) error {
	if err := mon.abortCapture(ctx, "a snapshot of the VM was taken during the backup"); err != nil {
		return err
	}

	socket := filepath.Join(mon.dir.Run, saveSocket)
	if mon.dir.IsRunner() {
		socket = mon.dir.OutgoingPath()
	}
	listener, err := listenAfresh(socket)
	if err != nil {
		return fmt.Errorf("listen for the guest's memory: %w", err)
	}
	defer listener.Close() // which removes the socket
	if err := mon.dir.GrantSocket(socket); err != nil {
		return err
	}

	err = mon.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error {
		return c.SaveTo(ctx, mon.dir.SocketArg(socket))
	})
	if err != nil {
		return err
	}

	// From here on QEMU is sending, so each failure must cancel the save.
	conn, err := acceptStream(listener)
	if err != nil {
		return errors.Join(fmt.Errorf("QEMU can't save its guest: %w", err), mon.cancelSave(ctx))
	}
	defer conn.Close()
	stopWatching := context.AfterFunc(ctx, func() { conn.Close() }) // interrupts the copy
	defer stopWatching()

	if err := writeStream(filepath.Join(dir, storage.MemoryFile), timeoutConn{conn}); err != nil {
		return errors.Join(err, mon.cancelSave(ctx))
	}
	return mon.waitForTransfer(ctx, qmp.StatusPostMigrate)
}

// listenAfresh listens on a unix socket, and replaces one that an earlier daemon has left.
func listenAfresh(socket string) (*net.UnixListener, error) {
	if err := hostfs.RemoveStale(filepath.Dir(socket), filepath.Base(socket)); err != nil {
		return nil, err
	}
	return net.ListenUnix("unix", &net.UnixAddr{Name: socket, Net: "unix"})
}

// acceptStream waits up to driver.StallTimeout for QEMU to connect.
func acceptStream(listener *net.UnixListener) (net.Conn, error) {
	if err := listener.SetDeadline(time.Now().Add(driver.StallTimeout)); err != nil {
		return nil, err
	}
	return listener.Accept()
}

// writeStream copies a migration stream to a new file.
func writeStream(path string, stream io.Reader) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return fmt.Errorf("store the guest's memory: %w", err)
	}

	_, copyErr := io.Copy(f, stream)
	if err := errors.Join(copyErr, f.Close()); err != nil {
		return fmt.Errorf("store the guest's memory: %w", err)
	}
	return nil
}

// cancelSave cancels a save and waits until QEMU has stopped it. The guest cannot resume earlier.
func (mon *Monitor) cancelSave(ctx context.Context) error {
	ctx = context.WithoutCancel(ctx)
	if err := mon.CancelMigration(ctx); err != nil {
		return err
	}

	deadline := time.Now().Add(driver.RequestTimeout)
	for time.Now().Before(deadline) {
		migration, err := mon.queryMigration(ctx)
		if err != nil {
			return err
		}
		if !isStillSaving(migration) {
			return nil
		}
		time.Sleep(20 * time.Millisecond)
	}
	return nil
}

func isStillSaving(migration qmp.Migration) bool {
	switch migration.Status {
	case qmp.MigrationSetup, qmp.MigrationActive, qmp.MigrationDevice, qmp.MigrationCancelling:
		return true
	}
	return false
}

// LoadMemory sends the memory of the snapshot in dir to a QEMU that waits for an incoming migration.
func (mon *Monitor) LoadMemory(ctx context.Context, dir string) error {
	f, err := os.Open(filepath.Join(dir, storage.MemoryFile))
	if err != nil {
		return fmt.Errorf("read the memory of the snapshot: %w", err)
	}
	defer f.Close()
	return mon.loadStream(ctx, f)
}

// loadStream sends a migration stream to QEMU, and returns when QEMU has loaded it.
func (mon *Monitor) loadStream(ctx context.Context, stream io.Reader) error {
	conn, err := mon.dialIncoming(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()
	stopWatching := context.AfterFunc(ctx, func() { conn.Close() }) // interrupts the copy
	defer stopWatching()

	if _, err := io.Copy(timeoutConn{conn}, stream); err != nil {
		return fmt.Errorf("QEMU can't load its guest: %w: %s", err, mon.logTail())
	}
	conn.Close() // QEMU must see the end of a truncated stream
	return mon.waitForTransfer(ctx, qmp.StatusPaused)
}

// dialIncoming connects to QEMU's incoming migration socket, and retries while QEMU starts.
func (mon *Monitor) dialIncoming(ctx context.Context) (net.Conn, error) {
	deadline := time.Now().Add(driver.StallTimeout)
	for {
		conn, err := driver.DialHypervisor(ctx, filepath.Join(mon.dir.Run, driver.IncomingSocket))
		if err == nil {
			return conn, nil
		}
		if errors.Is(err, driver.ErrWrongPeer) || time.Now().After(deadline) {
			return nil, err
		}

		if !ctxtime.Sleep(ctx, 10*time.Millisecond) {
			return nil, ctx.Err()
		}
	}
}

// waitForTransfer polls until the migration has completed, and QEMU has the run state wantStatus.
func (mon *Monitor) waitForTransfer(ctx context.Context, wantStatus string) error {
	deadline := time.Now().Add(driver.StallTimeout)
	for {
		migration, err := mon.queryMigration(ctx)
		if err != nil {
			return fmt.Errorf("%w: %s", err, mon.logTail())
		}
		if migration.Status == qmp.MigrationFailed || migration.Status == qmp.MigrationCancelled {
			return fmt.Errorf("QEMU has cancelled the transfer: %s", migration.Desc)
		}

		status, err := askQMP(ctx, mon, (*qmp.Client).Status)
		if err != nil {
			return fmt.Errorf("%w: %s", err, mon.logTail())
		}
		if status == wantStatus && migration.Status == qmp.MigrationCompleted {
			return nil
		}

		if time.Now().After(deadline) {
			return fmt.Errorf("QEMU does not complete the transfer: the state is %s, %s", status, migration.Status)
		}
		if !ctxtime.Sleep(ctx, 2*time.Millisecond) {
			return ctx.Err()
		}
	}
}

// timeoutConn is a connection whose reads and writes each time out after StallTimeout.
type timeoutConn struct{ net.Conn }

func (c timeoutConn) Read(b []byte) (int, error) {
	c.SetReadDeadline(time.Now().Add(driver.StallTimeout))
	return c.Conn.Read(b)
}

func (c timeoutConn) Write(b []byte) (int, error) {
	c.SetWriteDeadline(time.Now().Add(driver.StallTimeout))
	return c.Conn.Write(b)
}
