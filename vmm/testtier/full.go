package testtier

import (
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

// FileSystems are the kinds that MountSmall accepts. They differ in which writes need free space.
var FileSystems = []string{"ext4", "xfs", "btrfs"}

// MountSmall mounts a new file system of 300 MiB, the minimum of XFS, at dir until the end of the test.
// The test is skipped if this machine can't do that.
func MountSmall(t testing.TB, kind, dir string) {
	t.Helper()
	SkipIfQuick(t, "root")
	if os.Geteuid() != 0 {
		t.Skip("only root can mount a disk")
	}

	medium := filepath.Join(t.TempDir(), "medium")
	if _, err := runTool("truncate", "--size=300M", medium); err != nil {
		t.Fatal(err)
	}
	if _, err := runTool("mkfs."+kind, "-q", medium); err != nil {
		t.Skipf("the test needs mkfs.%s, which 'scripts/setup --slow' installs: %v", kind, err)
	}
	if _, err := runTool("mount", "-o", "loop,X-mount.mkdir", medium, dir); err != nil {
		t.Skipf("the test needs loop devices and %s: %v", kind, err)
	}
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) }) // otherwise the removal of the directory fails
}

// Fill takes all free space of the file system of dir, with the file "filler". It can be called again.
func Fill(t testing.TB, dir string) {
	t.Helper()
	filler, err := os.OpenFile(filepath.Join(dir, "filler"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer filler.Close()

	// A file system may release space at a sync, such as the old blocks of a file on btrfs.
	for range 2 {
		_ = unix.Syncfs(int(filler.Fd())) // may report the lack of space
		for size := int64(64 << 20); size >= 4096; {
			info, err := filler.Stat()
			if err != nil {
				t.Fatal(err)
			}
			if unix.Fallocate(int(filler.Fd()), 0, info.Size(), size) != nil {
				size /= 2
			}
		}
	}
}
