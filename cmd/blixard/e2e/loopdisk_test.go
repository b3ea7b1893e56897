package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/testtier"
)

// loopDisk is the disk of a host. Unlike a killed process, it loses all caches at a power cut.
type loopDisk struct{ *testtier.Disk }

// runTool runs a program of e2fsprogs or util-linux.
func runTool(args ...string) (string, error) {
	out, err := exec.Command("sh", append([]string{"-c", `PATH=$PATH:/usr/sbin:/sbin; exec "$@"`, "sh"}, args...)...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%q: %w: %s", args, err, out)
	}
	return string(out), err
}

// newLoopDisk mounts a new file system at dir. The caller unmounts it.
func newLoopDisk(t testing.TB, dir string, bytes int64) loopDisk {
	t.Helper()
	return loopDisk{testtier.MountDisk(t, dir, bytes)}
}

// cutPower drops all that is not durable, and mounts the disk again. No process may have its files open.
func (d loopDisk) cutPower() {
	d.CutPower()
	d.PowerOn()
}

// fill uses all free space, and returns a function that releases it.
func (d loopDisk) fill() (release func()) {
	filler := orPanic(os.CreateTemp(d.Dir, "filler"))
	defer filler.Close()
	at := int64(0)
	for size := int64(1 << 30); size >= 4096; {
		if unix.Fallocate(int(filler.Fd()), 0, at, size) == nil {
			at += size
		} else {
			size /= 2
		}
	}
	return func() { orPanic(0, os.Remove(filler.Name())) }
}
