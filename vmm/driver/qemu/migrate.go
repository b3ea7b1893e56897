package qemu

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qmp"
	"github.com/blixard/blixard/vmm/executor/migrate"
)

// This file implements live migration for QEMU. The QMP command cont could create a second instance of the guest
// in three states:
//   - on the source, during the switchover;
//   - on the source, after the handover;
//   - on the target, before TakeOver.
//
// resumeIfAllowed rejects the first two. The executor rejects the third.

var errMigrating = errors.New("the VM is migrating to another host, and must not run here")

const migrationBegan = "the VM has begun to migrate to another host"

// resumeIfAllowed resumes a paused guest, unless the guest is migrating or may have left.
func (mon *Monitor) resumeIfAllowed(ctx context.Context, c *qmp.Client) error {
	mon.resumeMu.Lock()
	defer mon.resumeMu.Unlock()
	if mon.offered {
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

// cancelOrphanedMigration cancels a migration that this monitor is not driving, such as one from an
// earlier daemon. Such a migration has no relay, and may have left the guest paused in
// pre-switchover.
func (mon *Monitor) cancelOrphanedMigration(ctx context.Context, c *qmp.Client) error {
	if mon.isSending() {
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

	// The last step fails by itself without its relay, and a cancellation could leave the guest without its disks.
	if migration.Status == qmp.MigrationDevice {
		return nil
	}

	mon.log.Warn("a migration that no host continues is cancelled; the guest continues to run here",
		"dir", mon.dir.Run, "status", migration.Status)
	cancelErr := c.CancelMigration(ctx)
	removeErr := c.RemoveMirrors(ctx)
	return errors.Join(cancelErr, removeErr)
}

// isSending reports whether this daemon is driving a migration.
func (mon *Monitor) isSending() bool {
	mon.mu.Lock()
	defer mon.mu.Unlock()
	return mon.sending
}

// diskSocketArg returns the path at which QEMU must serve disks by NBD.
func (mon *Monitor) diskSocketArg() string {
	return mon.dir.SocketArg(mon.dir.LiveSocketPath(driver.DiskSocket))
}

// BeginSend marks a migration as owned by this daemon, so that a reconnect to QEMU does not cancel it. The
// channel signals that the progress may have changed.
func (mon *Monitor) BeginSend() <-chan struct{} {
	mon.mu.Lock()
	defer mon.mu.Unlock()
	mon.sending = true
	return mon.migrationChanged
}

// prepareToSend ends a backup, and lets QEMU connect to a socket of the migration.
func (mon *Monitor) prepareToSend(ctx context.Context, socket string) error {
	if err := mon.abortCapture(ctx, migrationBegan); err != nil {
		return err
	}
	return mon.dir.GrantSocket(socket)
}

// SendTo aborts any backup, and makes QEMU start to send the guest's memory to a socket.
func (mon *Monitor) SendTo(ctx context.Context, socket string) error {
	if err := mon.prepareToSend(ctx, socket); err != nil {
		return err
	}
	return mon.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error {
		return c.SendTo(ctx, mon.dir.SocketArg(socket), qmp.Limits{})
	})
}

// Progress asks QEMU for the phase and the byte counts of its newest migration.
func (mon *Monitor) Progress(ctx context.Context) (migrate.Progress, error) {
	migration, err := mon.queryMigration(ctx)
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

func (mon *Monitor) queryMigration(ctx context.Context) (qmp.Migration, error) {
	return askQMP(ctx, mon, (*qmp.Client).Migration)
}

// ForbidResume makes the monitor refuse to resume QEMU's guest, because the guest may have moved to another host.
func (mon *Monitor) ForbidResume() { mon.setOffered(true) }

func (mon *Monitor) setOffered(offered bool) {
	mon.resumeMu.Lock()
	defer mon.resumeMu.Unlock()
	mon.offered = offered
}

// SwitchOver lets QEMU continue a migration that waits before the switchover, which hands the guest to the target.
func (mon *Monitor) SwitchOver(ctx context.Context) error {
	return mon.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error { return c.HandOver(ctx) })
}

// CancelMigration makes QEMU cancel its migration, unless that has completed.
func (mon *Monitor) CancelMigration(ctx context.Context) error {
	return mon.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error { return c.CancelMigration(ctx) })
}

// EndSend ends the ownership that BeginSend took. If stays is set, this QEMU may resume the guest again.
func (mon *Monitor) EndSend(stays bool) {
	mon.mu.Lock()
	mon.sending = false
	mon.mu.Unlock()
	if stays {
		mon.setOffered(false)
	}
}

// QueryVersion returns the version of the running QEMU, which may differ from the installed one, and whether it uses
// KVM. A QEMU that would lose writes during a migration is an error.
func (mon *Monitor) QueryVersion(ctx context.Context) (string, error) {
	// QEMU 11.0 has deprecated query-kvm, but its successor query-accelerators needs 10.2.
	var kvm struct {
		Enabled bool `json:"enabled"`
	}
	if err := mon.Execute(ctx, "query-kvm", &kvm); err != nil {
		return "", err
	}
	var memory struct {
		Bytes uint64 `json:"base-memory"`
	}
	if err := mon.Execute(ctx, "query-memory-size-summary", &memory); err != nil {
		return "", err
	}
	version, err := askQMP(ctx, mon, (*qmp.Client).Version)
	if err != nil {
		return "", err
	}

	triggersBug := !kvm.Enabled && memory.Bytes%dirtyBugMultiple == 0
	if triggersBug && mayHaveDirtyBug(version) {
		return "", fmt.Errorf("without KVM, QEMU %s would lose data of a guest with this memory size during a migration: "+
			"use KVM, or QEMU 9.0 or newer", version)
	}
	return fmt.Sprintf("%s kvm=%t", version, kvm.Enabled), nil
}

// dirtyBugMultiple is in bytes. QEMU before 9.0 loses writes during a migration if an emulated
// guest's memory is a multiple of it: see memoryKiB.
const dirtyBugMultiple = 64 * 4096

// mayHaveDirtyBug reports whether a version of QEMU is older than 9.0, or unknown.
func mayHaveDirtyBug(version string) bool {
	digits, _, _ := strings.Cut(version, ".")
	major, err := strconv.Atoi(digits)
	return err != nil || major < 9
}

// ListDrives returns the drives that have a medium.
func (mon *Monitor) ListDrives(ctx context.Context) ([]driver.Drive, error) {
	var devices []struct {
		Name     string `json:"device"`
		Inserted *struct {
			Path     string `json:"file"`
			ReadOnly bool   `json:"ro"`
		} `json:"inserted"`
	}
	if err := mon.Execute(ctx, "query-block", &devices); err != nil {
		return nil, err
	}

	var drives []driver.Drive
	for _, device := range devices {
		if file := device.Inserted; file != nil {
			drives = append(drives, driver.Drive{Name: device.Name, Path: file.Path, ReadOnly: file.ReadOnly})
		}
	}
	return drives, nil
}

// RefreshState makes the monitor ask QEMU for the guest's state soon.
func (mon *Monitor) RefreshState() { trySignal(mon.stateChanged) }

// ExportDisk makes the target QEMU of a migration serve a drive, so that the source can write to it.
func (mon *Monitor) ExportDisk(ctx context.Context, drive string) error {
	return mon.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error {
		return c.Export(ctx, mon.diskSocketArg(), drive)
	})
}

// StartMirror aborts any backup, and makes QEMU start to copy a drive to the migration's socket.
func (mon *Monitor) StartMirror(ctx context.Context, socket, drive string) error {
	if err := mon.prepareToSend(ctx, socket); err != nil {
		return err
	}
	return mon.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error {
		return c.Mirror(ctx, mon.dir.SocketArg(socket), drive)
	})
}

// Mirrors returns the progress of each drive that QEMU copies for a migration.
func (mon *Monitor) Mirrors(ctx context.Context) ([]migrate.Mirror, error) {
	states, err := askQMP(ctx, mon, (*qmp.Client).Mirrors)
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
func (mon *Monitor) CompleteMirrors(ctx context.Context, drives []string) error {
	c, err := mon.waitForClient(ctx)
	if err != nil {
		return err
	}
	return c.CompleteMirrors(ctx, drives)
}

// RemoveMirrors cancels QEMU's jobs that copy drives for a migration, and cleans up after them.
func (mon *Monitor) RemoveMirrors(ctx context.Context) error {
	return mon.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error { return c.RemoveMirrors(ctx) })
}

// ResumeIncoming closes the disk exports, resumes the loaded guest, and announces its new location
// on its networks.
func (mon *Monitor) ResumeIncoming(ctx context.Context) error {
	return mon.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error {
		if err := c.Unexport(ctx); err != nil {
			return err
		}
		if err := mon.resumeIfAllowed(ctx, c); err != nil {
			return err
		}
		return c.Announce(ctx)
	})
}
