package firecracker

import (
	"context"
	"debug/elf"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/shim/shimproc"
)

// Jailer is the installed jailer of Firecracker.
type Jailer struct{ Program, Version string }

// OpenJailer returns the jailer with a name or path, if it fits the installed Firecracker.
func OpenJailer(ctx context.Context, name, firecracker, version string) (*Jailer, error) {
	program, v, err := driver.FindProgram(ctx, name)
	if errors.As(err, new(*exec.Error)) {
		return nil, fmt.Errorf("%w: install the jailer of Firecracker's release", err)
	}
	if err != nil {
		return nil, err
	}
	// Firecracker supports only the jailer of the same version.
	if v != version {
		return nil, fmt.Errorf("%s has version %q, and Firecracker has %s: install both from one release", program, v, version)
	}
	return &Jailer{program, version}, checkStatic(firecracker)
}

// TestArgv returns a command line that makes Firecracker print its version in a jail. The directory
// driver.JailDir must exist in dir.Run. A jailer fails without certain rights, and where the root
// directory is an initramfs, which does not support pivot_root.
func (r *Jailer) TestArgv(dir driver.Dir, firecracker string) ([]string, error) {
	return r.buildArgv(&jail{dir: dir}, firecracker, "--version")
}

// checkStatic returns an error if a program is dynamically linked, because a jail has no libraries.
func checkStatic(program string) error {
	f, err := elf.Open(program)
	if err != nil {
		return fmt.Errorf("%s: %w", program, err)
	}
	defer f.Close()
	for _, dir := range f.Progs {
		if dir.Type == elf.PT_INTERP {
			return fmt.Errorf("%s is linked dynamically, and a jail has no libraries: install the static program of Firecracker's release", program)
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

// addMount mounts a host path into the jail, and returns the path inside.
func (j *jail) addMount(from, to string, readOnly bool) string {
	j.mounts = append(j.mounts, shimproc.BindMount{From: from, To: to, ReadOnly: readOnly})
	return "/" + to
}

// mountBootFiles adds b's kernel, initrd and disks to the jail, and returns b with the paths inside.
func (j *jail) mountBootFiles(b driver.Boot) driver.Boot {
	b.Kernel = j.addMount(b.Kernel, "kernel", true)
	if b.Initrd != "" {
		b.Initrd = j.addMount(b.Initrd, "initrd", true)
	}
	for _, d := range b.Disks {
		j.addMount(d.Path, drivePath(d), d.ReadOnly)
	}
	return b
}

// buildArgv returns the command line that runs Firecracker with the given arguments in the jail, as
// the VM's user.
func (r *Jailer) buildArgv(j *jail, firecracker string, args ...string) ([]string, error) {
	// The jailer names its directory after the resolved path.
	program, err := filepath.EvalSymlinks(firecracker)
	if err != nil {
		return nil, err
	}
	st, err := os.Stat(program)
	if err != nil {
		return nil, err
	}
	at := filepath.Join(j.dir.Run, driver.JailDir)
	spec := shimproc.Jail{
		At: at, Root: filepath.Join(filepath.Base(program), instanceID, "root"),
		Bytes: uint64(st.Size()) + jailSpareBytes, Mounts: j.mounts,
	}
	id := func(n uint32) string { return strconv.FormatUint(uint64(n), 10) }
	return spec.Argv(append([]string{
		r.Program, "--id", instanceID, "--exec-file", program, "--uid", id(j.dir.User.UID), "--gid", id(j.dir.User.GID),
		"--chroot-base-dir", at, "--",
	}, args...)...)
}
