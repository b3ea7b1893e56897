package firecracker

import (
	"context"
	"debug/elf"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/shim/shimproc"
)

// Jailer is the installed jailer of Firecracker.
type Jailer struct{ Program, Version string }

// OpenJailer returns the jailer with a name or path, if it has the version of the installed Firecracker.
func OpenJailer(ctx context.Context, name, version string) (*Jailer, error) {
	program, jailerVersion, err := driver.FindProgram(ctx, name)
	if _, isMissing := errors.AsType[*exec.Error](err); isMissing {
		return nil, fmt.Errorf("%w: install the jailer of Firecracker's release", err)
	}
	if err != nil {
		return nil, err
	}

	// Firecracker supports only the jailer of the same version.
	if jailerVersion != version {
		return nil, fmt.Errorf("%s has version %q, and Firecracker has %s: install both from one release", program, jailerVersion, version)
	}
	return &Jailer{Program: program, Version: version}, nil
}

// TestArgv returns a command line that makes Firecracker print its version in a jail. The directory
// driver.JailDir must exist in dir.Run. A jailer fails without certain rights, and where the root
// directory is an initramfs, which does not support pivot_root.
func (r *Jailer) TestArgv(dir driver.Dir, firecracker string) ([]string, error) {
	return r.buildArgv(&jail{dir: dir}, firecracker, "--version")
}

// CheckStatic returns an error if Firecracker is dynamically linked, as that of nixpkgs is. Such a build can't run in a
// jail, which has no libraries. Its seccomp filter is empty too, because Firecracker has one only for the static target.
func CheckStatic(program string) error {
	f, err := elf.Open(program)
	if err != nil {
		return fmt.Errorf("%s: %w", program, err)
	}
	defer f.Close()

	for _, segment := range f.Progs {
		if segment.Type == elf.PT_INTERP {
			return fmt.Errorf("%s is linked dynamically, so it has no seccomp filter either: "+
				"install the static program of Firecracker's release", program)
		}
	}
	return nil
}

// jailSpareBytes is the space in a jail's root directory besides the copy of Firecracker.
const jailSpareBytes = 4 << 20

// jail collects the bind mounts of a VM's jail.
type jail struct {
	dir    driver.Dir
	mounts []shimproc.BindMount
}

// mountWritable mounts the host path from at the relative path to, and returns the absolute path in the jail.
func (j *jail) mountWritable(from, to string) string {
	j.mounts = append(j.mounts, shimproc.BindMount{From: from, To: to})
	return "/" + to
}

// mountReadOnly is like mountWritable, but Firecracker can only read the file.
func (j *jail) mountReadOnly(from, to string) string {
	j.mounts = append(j.mounts, shimproc.BindMount{From: from, To: to, ReadOnly: true})
	return "/" + to
}

// mountBootFiles adds b's kernel, initrd and disks to the jail, and returns b with the paths inside.
func (j *jail) mountBootFiles(b driver.Boot) driver.Boot {
	b.Kernel = j.mountReadOnly(b.Kernel, "kernel")
	if b.Initrd != "" {
		b.Initrd = j.mountReadOnly(b.Initrd, "initrd")
	}

	for _, disk := range b.Disks {
		if disk.ReadOnly {
			j.mountReadOnly(disk.Path, drivePath(disk))
		} else {
			j.mountWritable(disk.Path, drivePath(disk))
		}
	}
	return b
}

// buildArgv returns the command line that runs Firecracker with the given arguments in the jail, as
// the VM's user.
func (r *Jailer) buildArgv(j *jail, firecracker string, args ...string) ([]string, error) {
	// The jailer names its directory after the resolved path.
	program, err := filepath.EvalSymlinks(firecracker)
	if err != nil {
		return nil, fmt.Errorf("find Firecracker: %w", err)
	}
	info, err := os.Stat(program)
	if err != nil {
		return nil, fmt.Errorf("find Firecracker: %w", err)
	}

	base := filepath.Join(j.dir.Run, driver.JailDir)
	jailerArgv := []string{
		r.Program,
		"--id", instanceID,
		"--exec-file", program,
		"--uid", fmt.Sprint(j.dir.User.UID),
		"--gid", fmt.Sprint(j.dir.User.GID),
		"--chroot-base-dir", base,
		"--",
	}

	// The shim builds the root directory where the jailer expects it, and then executes the jailer.
	root := shimproc.Jail{
		At:     base,
		Root:   filepath.Join(filepath.Base(program), instanceID, "root"),
		Bytes:  uint64(info.Size()) + jailSpareBytes,
		Mounts: j.mounts,
	}
	return root.Argv(append(jailerArgv, args...)...)
}
