package microvm

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/cloudhv"
	"github.com/blixard/blixard/vmm/driver/qemu"
	"github.com/blixard/blixard/vmm/guest/tsc"
	"github.com/blixard/blixard/vmm/nix"
)

// A runner's guest migrates like that of an image. Both hosts start the same store path, and so have the same
// hypervisor, kernel, devices and disks.

// incomingArgs are added to the arguments of a QEMU that is a migration target.
const incomingArgs = " -S -incoming unix:" + driver.IncomingSocket

// enableMigration links the sockets of a migration, and sets the command's shape if the guest can migrate.
func (d *Driver) enableMigration(b driver.Boot, command *driver.Command, runner string) error {
	for _, name := range []string{driver.IncomingSocket, driver.DiskSocket} {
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

	entries := append(qemu.InterfaceShapes(b.NICs), runnerShape(runner, b.Assignment.Spec.GetCpuModel(), d.HasKVM()))
	command.Shape = strings.Join(entries, "\n")
	return nil
}

// PrepareIncoming makes the hypervisor wait for a guest, and not run it automatically.
func (d *Driver) PrepareIncoming(dir driver.Dir, c driver.Command) (driver.Command, error) {
	i := slices.IndexFunc(c.Env, func(variable string) bool { return strings.HasPrefix(variable, nix.ArgsEnv+"=") })
	if i >= 0 {
		c.Env[i] += incomingArgs
		return c, nil
	}

	// cloud-hypervisor boots at once if its arguments describe a machine. The machine arrives with the guest.
	i = slices.IndexFunc(c.Argv, func(arg string) bool { return strings.Contains(arg, eventsArgs) })
	if i >= 0 {
		script := c.Argv[i]
		start, end := nix.FindAPISocket(script)
		if bare, found := nix.CutArguments(script); found {
			c.Argv[i] = bare + " --api-socket " + script[start:end] + eventsArgs + " --seccomp true"
			if strings.Contains(script, cloudLogArgs) {
				c.Argv[i] += cloudLogArgs
			}
			return c, cloudhv.ExpectGuest(dir, nix.Arguments(script))
		}
	}
	return c, errors.New("the VM's runner does not support live migration")
}

// runnerShape returns the shape of a Nix runner on this host.
func runnerShape(runner, cpuModel string, kvm bool) string {
	shape := fmt.Sprintf("runner=%s\ncpu=%q", runner, qemu.GuestCPU(cpuModel, kvm))
	if kvm {
		return shape
	}
	khz, _ := tsc.KHz() // two unknown frequencies count as equal
	return fmt.Sprintf("%s\ntsc=%d", shape, khz)
}

// DrivesToCopy returns the names of those drives of a running guest that another host lacks: writable files in the
// working directory. Read-only files in the Nix store, and volumes with copies, are skipped. Any other disk belongs to
// the host, and is an error.
func DrivesToCopy(dir driver.Dir, runner string, drives []driver.Drive) ([]string, error) {
	var names []string
	filesOnTarget := []string{nix.HostKeyImage, nix.AgentImage, emulationConfig, firecrackerConfig} // each host writes these itself
	for _, drive := range drives {
		if isOnTarget(dir, runner, drive) {
			continue
		}

		isInWorkDir := !strings.ContainsAny(drive.Path, "/:")
		if drive.ReadOnly || !isInWorkDir {
			return nil, fmt.Errorf("the disk %s is the file %s of the host, which can't be copied", drive.Name, drive.Path)
		}
		names = append(names, drive.Name)
		filesOnTarget = append(filesOnTarget, drive.Path)
	}
	return names, checkNoOtherFiles(dir, filesOnTarget)
}

// isOnTarget reports whether the target of a migration has a disk without the hypervisor copying it.
func isOnTarget(dir driver.Dir, runner string, drive driver.Drive) bool {
	isGenerated := drive.Path == nix.HostKeyImage || drive.Path == nix.AgentImage
	isInStore := strings.HasPrefix(drive.Path, filepath.Dir(runner)+"/")
	isOnEachHost := isGenerated || isInStore
	if drive.ReadOnly && isOnEachHost {
		return true
	}
	return isServed(dir, drive.Path)
}

// checkNoOtherFiles returns an error if a directory volume has data outside of the named files. A live move copies only
// drives, and the source deletes its volume afterwards.
func checkNoOtherFiles(dir driver.Dir, names []string) error {
	if isVolume, err := dir.HasDirectoryVolume(); !isVolume {
		return err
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
