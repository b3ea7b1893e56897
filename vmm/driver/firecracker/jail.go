package firecracker

import (
	"context"
	"debug/elf"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"time"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimproc"
)

// Jailer is the installed jailer of Firecracker.
type Jailer struct{ Program, Version string }

// OpenJailer returns the jailer with a name or path, if it fits the installed Firecracker.
func OpenJailer(ctx context.Context, name, firecracker, version string) (*Jailer, error) {
	program, err := exec.LookPath(name)
	if err != nil {
		return nil, fmt.Errorf("%w: install the jailer of Firecracker's release", err)
	}
	if program, err = filepath.Abs(program); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, driver.VersionTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, "--version")
	cmd.WaitDelay = time.Second
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%s --version: %w", program, err)
	}
	// Firecracker supports only the jailer of the same version.
	if v := driver.ParseVersion(string(out)); v != version {
		return nil, fmt.Errorf("%s has version %q, and Firecracker has %s: install both from one release", program, v, version)
	}
	return &Jailer{program, version}, checkStatic(firecracker)
}

// checkStatic returns an error if a program is dynamically linked, because a jail has no libraries.
func checkStatic(program string) error {
	f, err := elf.Open(program)
	if err != nil {
		return fmt.Errorf("%s: %w", program, err)
	}
	defer f.Close()
	for _, p := range f.Progs {
		if p.Type == elf.PT_INTERP {
			return fmt.Errorf("%s is linked dynamically, and a jail has no libraries: install the static program of Firecracker's release", program)
		}
	}
	return nil
}

// jail collects the bind mounts of a VM's jail.
type jail struct {
	place  driver.Dir
	mounts []shimproc.Shown
}

// addMount mounts a host path into the jail, and returns the path inside.
func (j *jail) addMount(from, to string, readOnly bool) string {
	j.mounts = append(j.mounts, shimproc.Shown{From: from, To: to, ReadOnly: readOnly})
	return "/" + to
}

// mountBootFiles adds b's kernel, initrd and disks to the jail, and returns b with the paths inside.
func (j *jail) mountBootFiles(b driver.Boot) driver.Boot {
	b.Kernel = j.addMount(b.Kernel, "kernel", true)
	if b.Initrd != "" {
		b.Initrd = j.addMount(b.Initrd, "initrd", true)
	}
	disks := b.Disks
	b.Disks = nil
	for _, d := range disks {
		if own, ok := ownPath(b, d); ok {
			j.addMount(d.Path, own, d.ReadOnly)
		} else {
			d.Path = j.addMount(d.Path, filepath.Join(driver.VolumesFolder, d.Name), d.ReadOnly)
		}
		b.Disks = append(b.Disks, d)
	}
	return b
}

// buildArgv returns the command line that runs Firecracker with the given arguments in the jail, as
// the VM's user.
func (r *Jailer) buildArgv(j *jail, firecracker string, words ...string) ([]string, error) {
	// The jailer names its directory after the resolved path.
	program, err := filepath.EvalSymlinks(firecracker)
	if err != nil {
		return nil, err
	}
	st, err := os.Stat(program)
	if err != nil {
		return nil, err
	}
	at := filepath.Join(j.place.Run, driver.JailFolder)
	made := shimproc.Jail{
		At: at, Root: filepath.Join(filepath.Base(program), driver.JailedVM, "root"),
		Bytes: uint64(st.Size()) + driver.JailSpare, Shown: j.mounts,
	}
	id := func(n uint32) string { return strconv.FormatUint(uint64(n), 10) }
	return made.Argv(append([]string{
		r.Program, "--id", driver.JailedVM, "--exec-file", program, "--uid", id(j.place.User.UID), "--gid", id(j.place.User.GID),
		"--chroot-base-dir", at, "--",
	}, words...)...)
}

// jailerFailure describes an exit of the jailer before Firecracker started, or returns "".
// Firecracker logs its own exit, so an empty log means that it never ran.
func jailerFailure(p driver.Dir, e shim.Exit, log string) string {
	switch {
	case !p.IsJailed() || log != "":
	case e.Code == 1:
		return "an error of the jailer"
	case e.Code == 101:
		return "a panic of the jailer"
	}
	return ""
}
