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
	"github.com/blixard/blixard/vmm/guest/tsc"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/runner/migrate"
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
// An instance without RUN/qmp is monitored by socketSession and cannot
// migrate.

// The arguments of such a QEMU, and those that are added for a migration target.
const (
	qmpArgs      = "-qmp unix:" + driver.QMPSocket + ",server=on,wait=off"
	incomingArgs = " -S -incoming unix:" + driver.IncomingSocket
)

// addQMPSocket adds the second QMP socket to c, if the runner supports it. The shape is set if the
// guest can also migrate.
func (d *Driver) addQMPSocket(b driver.Boot, c *driver.Command, runner string, more ...string) error {
	if !nix.TakesArgs(runner) {
		return nil
	}
	for _, name := range []string{driver.QMPSocket, driver.IncomingSocket, driver.DiskSocket} {
		if err := linkSocket(b.Dir, name, name); err != nil {
			return err
		}
	}
	// With O_DIRECT, QEMU reads a disk at its start, when the block server of a target does not answer yet.
	if nix.WhyNotMigratable(runner) == "" && (len(b.Disks) == 0 || !nix.BypassesCache(runner)) {
		c.Shape = strings.Join(append(qemu.InterfaceShapes(b.NICs), runnerShape(runner, d.HasKVM())), "\n")
	}
	c.Env = append(c.Env, nix.ArgsEnv+"="+strings.Join(append(more, qmpArgs), " "))
	return nil
}

// PrepareIncoming makes QEMU wait for a guest, and not run it automatically.
func (d *Driver) PrepareIncoming(_ driver.Dir, c driver.Command) (driver.Command, error) {
	i := slices.IndexFunc(c.Env, func(e string) bool { return strings.HasPrefix(e, nix.ArgsEnv+"=") })
	if i < 0 {
		return c, errors.New("the VM's runner does not support live migration")
	}
	c.Env[i] += incomingArgs
	return c, nil
}

// runnerShape returns the shape of a Nix runner on this host.
func runnerShape(runner string, kvm bool) string {
	words := []string{"runner=" + runner}
	if kvm {
		return strings.Join(append(words, "cpu="+strconv.Quote(driver.CPUModel())), "\n")
	}
	khz, _ := tsc.KHz() // two unknown frequencies count as equal
	return strings.Join(append(words, "tsc="+fmt.Sprint(khz)), "\n")
}

// qmpSession is the session of a Nix VM with a second QMP socket. The session embeds interfaces rather
// than the QEMU session, because such a VM has no balloon.
type qmpSession struct {
	migrate.Migrator
	migrate.Target
	driver.Saver
	qemu   *qemu.Session
	plain  *socketSession // only for ClassifyExit
	runner string
}

var (
	_ driver.DiskCounter  = (*qmpSession)(nil)
	_ migrate.Migrator    = (*qmpSession)(nil)
	_ migrate.DriveLister = (*qmpSession)(nil)
	_ migrate.Target      = (*qmpSession)(nil)
)

func (d *Driver) openQMPSession(p driver.Dir, onState func(driver.State)) driver.Session {
	s := qemu.Attach(p, d.Log, onState)
	plain := &socketSession{dir: p}
	return &qmpSession{Migrator: s, Target: s, Saver: s, qemu: s, plain: plain, runner: plain.bootedRunner()}
}

// RequestStop resumes a paused guest, and makes the VM's init run the booted runner's
// microvm-shutdown.
func (s *qmpSession) RequestStop(ctx context.Context, h *shimclient.Shim) error {
	if err := s.qemu.ResumeIfPaused(ctx); err != nil {
		return err
	}
	if err := h.Kill(ctx, syscall.SIGTERM); err != nil {
		return err
	}
	// The runner asks only once, which a booting guest ignores. QEMU's session repeats the power button.
	_ = s.qemu.RequestStop(ctx, h) // QEMU may have ended already
	return nil
}

func (s *qmpSession) Pause(ctx context.Context) error  { return s.qemu.Pause(ctx) }
func (s *qmpSession) Resume(ctx context.Context) error { return s.qemu.Resume(ctx) }
func (s *qmpSession) DiskCounters(ctx context.Context) (uint64, uint64, error) {
	return s.qemu.DiskCounters(ctx)
}
func (s *qmpSession) Close() { s.qemu.Close() }

func (s *qmpSession) ClassifyExit(e shim.Exit, ready bool) *vmm.Exit {
	if e := s.qemu.KVMExit(); e != nil {
		return e
	}
	return s.plain.ClassifyExit(e, ready)
}

// QueryVersion returns QEMU's version and whether it uses KVM, which depends on the host. A QEMU
// that would lose writes during a migration is an error.
func (s *qmpSession) QueryVersion(ctx context.Context) (string, error) {
	var accel struct {
		Enabled bool `json:"enabled"`
	}
	var memory struct {
		Base uint64 `json:"base-memory"`
	}
	if err := s.qemu.Execute(ctx, "query-kvm", &accel); err != nil {
		return "", err
	}
	if err := s.qemu.Execute(ctx, "query-memory-size-summary", &memory); err != nil {
		return "", err
	}
	version, err := s.qemu.QueryVersion(ctx)
	if err != nil {
		return "", err
	}
	major, _, _ := strings.Cut(version, ".")
	if v, err := strconv.Atoi(major); !accel.Enabled && memory.Base%dirtyBugMultiple == 0 && (err != nil || v < 9) {
		return "", fmt.Errorf("without KVM, QEMU %s would lose data of a guest with this memory size during a migration: "+
			"use KVM, or QEMU 9.0 or newer", version)
	}
	return fmt.Sprintf("%s kvm=%t", version, accel.Enabled), nil
}

// dirtyBugMultiple is in bytes. QEMU before 9.0 loses writes during a migration if an emulated
// guest's memory is a multiple of it: see package qemu.
const dirtyBugMultiple = 64 * 4096

// WritableDrives returns the drives to copy: writable files in the working directory. Read-only
// files in the Nix store, and volumes with copies, are skipped. Any other disk belongs to the host, and is an error.
func (s *qmpSession) WritableDrives(ctx context.Context) (drives []string, err error) {
	var all []struct {
		Device   string `json:"device"`
		Inserted *struct {
			File     string `json:"file"`
			ReadOnly bool   `json:"ro"`
		} `json:"inserted"`
	}
	if err := s.qemu.Execute(ctx, "query-block", &all); err != nil {
		return nil, err
	}

	copied := []string{nix.HostKeyImage, nix.AgentImage, emulationConfig} // each host writes these itself
	for _, d := range all {
		switch f := d.Inserted; {
		case f == nil, f.ReadOnly && f.File == nix.HostKeyImage, f.ReadOnly && strings.HasPrefix(f.File, filepath.Dir(s.runner)+"/"):
		case f.ReadOnly && f.File == nix.AgentImage, isServed(s.plain.dir, f.File):
		case f.ReadOnly, strings.ContainsAny(f.File, "/:"):
			return nil, fmt.Errorf("the disk %s is the file %s of the host, which can't be copied", d.Device, f.File)
		default:
			drives = append(drives, d.Device)
			copied = append(copied, f.File)
		}
	}
	return drives, checkNoOtherFiles(s.plain.dir, copied)
}

// checkNoOtherFiles returns an error if a directory volume has data outside of the named files. A live move copies only
// drives, and the source deletes its volume afterwards.
func checkNoOtherFiles(dir driver.Dir, names []string) error {
	if !dir.HasDirectoryVolume() {
		return nil
	}

	return fs.WalkDir(os.DirFS(dir.WorkDir()), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() || slices.Contains(names, name) {
			return err
		}
		info, err := entry.Info()
		if err != nil || info.Size() == 0 {
			return err
		}
		return fmt.Errorf("a live move would not copy the file %.80q in the VM's directory: move the VM with --offline", name)
	})
}

// ExportDisk lets the source write to a drive, if WritableDrives lists it.
func (s *qmpSession) ExportDisk(ctx context.Context, drive string) error {
	drives, err := s.WritableDrives(ctx)
	if err == nil && !slices.Contains(drives, drive) {
		err = fmt.Errorf("the VM has no writable disk %.20q", drive)
	}
	if err != nil {
		return err
	}
	return s.qemu.ExportDisk(ctx, drive)
}
