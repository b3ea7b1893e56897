package e2e

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/hostfs"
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

// freeze makes each write to the disk hang in the kernel, where no signal ends it. thaw may be called repeatedly.
func (d loopDisk) freeze(t testing.TB) (thaw func()) {
	// FIFREEZE and FITHAW
	const (
		freezeRequest = 0xc0045877
		thawRequest   = 0xc0045878
	)

	request := func(number uint) error {
		dir := orPanic(os.Open(d.Dir))
		defer dir.Close()
		return unix.IoctlSetInt(int(dir.Fd()), number, 0)
	}
	thaw = func() { _ = request(thawRequest) } // fails if the disk is not frozen
	t.Cleanup(thaw)
	orPanic(0, request(freezeRequest))
	return thaw
}

// mustRunTools runs a shell script with arguments, and ends the test if a command fails.
func mustRunTools(t testing.TB, script string, args ...string) {
	t.Helper()
	if _, err := runTool(append([]string{"sh", "-ec", script, "sh"}, args...)...); err != nil {
		t.Fatal(err)
	}
}

func skipWithoutTools(t testing.TB, programs ...string) {
	t.Helper()
	for _, program := range programs {
		if _, err := runTool("which", program); err != nil {
			t.Skipf("there is no %s: scripts/setup --slow installs it", program)
		}
	}
}

// saveDirectory copies a directory, and returns a function that replaces the directory with that copy.
func saveDirectory(t testing.TB, dir string) (putBack func()) {
	t.Helper()
	saved := filepath.Join(t.TempDir(), "saved")
	mustRunTools(t, `cp -a "$1" "$2"`, dir, saved)
	return func() {
		t.Helper()
		mustRunTools(t, `cp -a "$2" "$1.back"; mv "$1" "$1.gone"; mv "$1.back" "$1"; rm -r "$1.gone"; sync -f "$1"`, dir, saved)
	}
}

// hashDisk returns a hash of a file's content that doesn't depend on its holes.
func hashDisk(ctx context.Context, path string) string {
	file := orPanic(os.Open(path))
	hash := sha256.New()
	defer file.Close()
	orPanic(0, hostfs.EachBlock(ctx, vfs.OSFile{File: file}, orPanic(file.Stat()).Size(), func(at int64, data []byte) error {
		for sector := range slices.Chunk(data, 512) {
			if !hostfs.IsZero(sector) {
				fmt.Fprintf(hash, "%d %s", at, sector)
			}
			at += 512
		}
		return nil
	}))
	return string(hash.Sum(nil))
}
