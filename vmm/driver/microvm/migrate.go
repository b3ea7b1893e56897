package microvm

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qemu"
	"github.com/blixard/blixard/vmm/executor/migrate"
	"github.com/blixard/blixard/vmm/guest/tsc"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimclient"
)

// A Nix runner that accepts extra QEMU arguments (nix.TakesArgs) gets a second QMP socket. The
// runner's own socket allows one client, and is reserved for microvm-shutdown. With the second
// socket, the VM can migrate like an image VM. Both hosts start the same store path, and so have the
// same QEMU, kernel, devices and disks.
//
// All sockets have relative names in QEMU's working directory, so QEMU's user needs access to no
// other directory. The daemon reaches them through symlinks:
//
//	RUN/w -> the VM's directory "vm"     RUN/qmp, RUN/in, RUN/disks -> w/...
//
// An instance without RUN/qmp is monitored by socketMonitor, and cannot migrate.

// The arguments of such a QEMU, and those that are added for a migration target.
const (
	qmpArgs      = "-qmp unix:" + driver.QMPSocket + ",server=on,wait=off"
	incomingArgs = " -S -incoming unix:" + driver.IncomingSocket
)

// enableMigration links the sockets of a QEMU that gets qmpArgs, and sets the command's shape if the guest can migrate.
func (d *Driver) enableMigration(b driver.Boot, command *driver.Command, runner string) error {
	for _, name := range []string{driver.QMPSocket, driver.IncomingSocket, driver.DiskSocket} {
		if err := linkSocket(b.Dir, name, name); err != nil {
			return err
		}
	}

	if nix.WhyNotMigratable(runner) != "" {
		return nil
	}
	// With O_DIRECT, QEMU reads a disk at its start, when the block server of a target does not answer yet.
	if len(b.Disks) > 0 && nix.BypassesCache(runner) {
		return nil
	}

	entries := append(qemu.InterfaceShapes(b.NICs), runnerShape(runner, d.HasKVM()))
	command.Shape = strings.Join(entries, "\n")
	return nil
}

// PrepareIncoming makes QEMU wait for a guest, and not run it automatically.
func (d *Driver) PrepareIncoming(_ driver.Dir, c driver.Command) (driver.Command, error) {
	i := slices.IndexFunc(c.Env, func(variable string) bool { return strings.HasPrefix(variable, nix.ArgsEnv+"=") })
	if i < 0 {
		return c, errors.New("the VM's runner does not support live migration")
	}
	c.Env[i] += incomingArgs
	return c, nil
}

// runnerShape returns the shape of a Nix runner on this host.
func runnerShape(runner string, kvm bool) string {
	if kvm {
		return fmt.Sprintf("runner=%s\ncpu=%q", runner, driver.CPUModel())
	}
	khz, _ := tsc.KHz() // two unknown frequencies count as equal
	return fmt.Sprintf("runner=%s\ntsc=%d", runner, khz)
}

// qmpMonitor is the monitor connection of a Nix VM with a second QMP socket. The monitor embeds interfaces rather
// than the QEMU monitor, because such a VM has no balloon.
type qmpMonitor struct {
	migrate.Migrator
	migrate.Target
	driver.Saver
	driver.Capturer
	qemu   *qemu.Monitor
	plain  *socketMonitor // only for ClassifyExit
	runner string
}

var (
	_ driver.DiskCounter  = (*qmpMonitor)(nil)
	_ migrate.Migrator    = (*qmpMonitor)(nil)
	_ migrate.DriveLister = (*qmpMonitor)(nil)
	_ migrate.Target      = (*qmpMonitor)(nil)
)

func (d *Driver) openQMPMonitor(dir driver.Dir, onState func(driver.State)) driver.Monitor {
	monitor := qemu.Attach(dir, d.Log, onState)
	plain := &socketMonitor{dir: dir}
	return &qmpMonitor{
		Migrator: monitor,
		Target:   monitor,
		Saver:    monitor,
		Capturer: monitor,
		qemu:     monitor,
		plain:    plain,
		runner:   plain.bootedRunner(),
	}
}

// RequestStop resumes a paused guest, and makes the VM's init run the booted runner's
// microvm-shutdown.
func (mon *qmpMonitor) RequestStop(ctx context.Context, vmShim *shimclient.Shim) error {
	if err := mon.qemu.ResumeIfPaused(ctx); err != nil {
		return err
	}
	if err := vmShim.Kill(ctx, syscall.SIGTERM); err != nil {
		return err
	}

	// The runner asks only once, which a booting guest ignores. QEMU's monitor repeats the power button.
	_ = mon.qemu.RequestStop(ctx, vmShim) // QEMU may have ended already
	return nil
}

func (mon *qmpMonitor) Pause(ctx context.Context) error  { return mon.qemu.Pause(ctx) }
func (mon *qmpMonitor) Resume(ctx context.Context) error { return mon.qemu.Resume(ctx) }

func (mon *qmpMonitor) DiskCounters(ctx context.Context) (uint64, uint64, error) {
	return mon.qemu.DiskCounters(ctx)
}

func (mon *qmpMonitor) Close() { mon.qemu.Close() }

func (mon *qmpMonitor) ClassifyExit(e shim.Exit, ready bool) *vmm.Exit {
	if exit := mon.qemu.KVMExit(); exit != nil {
		return exit
	}
	return mon.plain.ClassifyExit(e, ready)
}

// QueryVersion returns QEMU's version and whether it uses KVM, which depends on the host. A QEMU
// that would lose writes during a migration is an error.
func (mon *qmpMonitor) QueryVersion(ctx context.Context) (string, error) {
	var kvm struct {
		Enabled bool `json:"enabled"`
	}
	if err := mon.qemu.Execute(ctx, "query-kvm", &kvm); err != nil {
		return "", err
	}
	var memory struct {
		Bytes uint64 `json:"base-memory"`
	}
	if err := mon.qemu.Execute(ctx, "query-memory-size-summary", &memory); err != nil {
		return "", err
	}
	version, err := mon.qemu.QueryVersion(ctx)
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
// guest's memory is a multiple of it: see package qemu.
const dirtyBugMultiple = 64 * 4096

// mayHaveDirtyBug reports whether a version of QEMU is older than 9.0, or unknown.
func mayHaveDirtyBug(version string) bool {
	digits, _, _ := strings.Cut(version, ".")
	major, err := strconv.Atoi(digits)
	return err != nil || major < 9
}

// WritableDrives returns the drives to copy: writable files in the working directory. Read-only
// files in the Nix store, and volumes with copies, are skipped. Any other disk belongs to the host, and is an error.
func (mon *qmpMonitor) WritableDrives(ctx context.Context) ([]string, error) {
	var devices []struct {
		Name     string    `json:"device"`
		Inserted *diskFile `json:"inserted"`
	}
	if err := mon.qemu.Execute(ctx, "query-block", &devices); err != nil {
		return nil, err
	}

	var drives []string
	filesOnTarget := []string{nix.HostKeyImage, nix.AgentImage, emulationConfig} // each host writes these itself
	for _, device := range devices {
		file := device.Inserted
		if file == nil || mon.targetHas(*file) {
			continue
		}

		isInWorkDir := !strings.ContainsAny(file.Path, "/:")
		if file.ReadOnly || !isInWorkDir {
			return nil, fmt.Errorf("the disk %s is the file %s of the host, which can't be copied", device.Name, file.Path)
		}
		drives = append(drives, device.Name)
		filesOnTarget = append(filesOnTarget, file.Path)
	}
	return drives, checkNoOtherFiles(mon.plain.dir, filesOnTarget)
}

// diskFile is the file behind a drive, as query-block reports it.
type diskFile struct {
	Path     string `json:"file"`
	ReadOnly bool   `json:"ro"`
}

// targetHas reports whether the target of a migration has a disk without QEMU copying it.
func (mon *qmpMonitor) targetHas(file diskFile) bool {
	isGenerated := file.Path == nix.HostKeyImage || file.Path == nix.AgentImage
	isInStore := strings.HasPrefix(file.Path, filepath.Dir(mon.runner)+"/")
	isOnEachHost := isGenerated || isInStore
	if file.ReadOnly && isOnEachHost {
		return true
	}
	return isServed(mon.plain.dir, file.Path)
}

// checkNoOtherFiles returns an error if a directory volume has data outside of the named files. A live move copies only
// drives, and the source deletes its volume afterwards.
func checkNoOtherFiles(dir driver.Dir, names []string) error {
	if !dir.HasDirectoryVolume() {
		return nil
	}

	return fs.WalkDir(os.DirFS(dir.WorkDir()), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if !entry.Type().IsRegular() || slices.Contains(names, name) {
			return nil
		}

		info, err := entry.Info()
		if err != nil {
			return err
		}
		if info.Size() == 0 {
			return nil
		}
		return fmt.Errorf("a live move would not copy the file %.80q in the VM's directory: move the VM with --offline", name)
	})
}

// ExportDisk lets the source write to a drive, if WritableDrives lists it.
func (mon *qmpMonitor) ExportDisk(ctx context.Context, drive string) error {
	drives, err := mon.WritableDrives(ctx)
	if err != nil {
		return err
	}
	if !slices.Contains(drives, drive) {
		return fmt.Errorf("the VM has no writable disk %.20q", drive)
	}
	return mon.qemu.ExportDisk(ctx, drive)
}
