package e2e

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// loopDisk is an ext4 in a file. Unlike a killed process, it loses the page cache at a power cut.
type loopDisk struct {
	t          testing.TB
	image, dir string
}

// runTool runs a program of e2fsprogs or util-linux.
func runTool(args ...string) (string, error) {
	out, err := exec.Command("sh", append([]string{"-c", `PATH=$PATH:/usr/sbin:/sbin; exec "$@"`, "sh"}, args...)...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%q: %w: %s", args, err, out)
	}
	return string(out), err
}

// newLoopDisk mounts a new file system at dir. The caller unmounts it.
func newLoopDisk(t testing.TB, dir, size string) loopDisk {
	t.Helper()
	d := loopDisk{t, dir + ".ext4", dir}
	if _, err := runTool("mkfs.ext4", "-q", "-m", "0", "-N", "20000", "-J", "size=32", d.image, size); err != nil {
		t.Fatal(err)
	}
	d.mount()
	return d
}

func (d loopDisk) mount() {
	d.t.Helper()
	_, err := runTool("mount", "-o", "loop,X-mount.mkdir", d.image, d.dir)
	if err = errors.Join(err, os.Chmod(d.dir, 0o700)); err != nil {
		d.t.Fatal(err)
	}
}

// unmount also removes the mount point, which ends the copies of the mount in the namespaces of other VMs.
func (d loopDisk) unmount() error {
	return errors.Join(unix.Unmount(d.dir, unix.MNT_DETACH), os.Remove(d.dir))
}

// cutPower drops all that the file system has not written yet. No process may have its files open.
func (d loopDisk) cutPower() {
	d.t.Helper()
	const shutdown, noLogFlush = 0x8004587d, 2 // EXT4_IOC_SHUTDOWN
	unsynced := filepath.Join(d.dir, "unsynced")
	orPanic(0, os.WriteFile(unsynced, []byte("lost"), 0o600))
	dir := orPanic(os.Open(d.dir))
	if err := errors.Join(unix.IoctlSetPointerInt(int(dir.Fd()), shutdown, noLogFlush), dir.Close(), d.unmount()); err != nil {
		d.t.Fatal(err)
	}
	eventually(d.t, time.Minute, "the release of "+d.image, func() error {
		if devices, err := runTool("losetup", "-j", d.image); err != nil || devices != "" {
			return fmt.Errorf("%s is in use: %w", devices, err)
		}
		return nil
	})
	d.mount()
	if text, _ := os.ReadFile(unsynced); string(text) == "lost" {
		d.t.Error("a write that was not synced has survived, so this power cut proves nothing")
	}
	_ = os.Remove(unsynced) // its name may have survived
}

// fill uses all free space, and returns a function that releases it.
func (d loopDisk) fill() (release func()) {
	filler := orPanic(os.CreateTemp(d.dir, "filler"))
	defer filler.Close()
	for at, size := int64(0), int64(1<<30); size >= 4096; {
		if unix.Fallocate(int(filler.Fd()), 0, at, size) == nil {
			at += size
		} else {
			size /= 2
		}
	}
	return func() { orPanic(0, os.Remove(filler.Name())) }
}
