package testtier

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// Disk is an ext4 on a drive with a volatile cache. A power cut loses the page cache, and also each write that the
// drive has accepted since its last flush. A plain loop device keeps those, so a write with O_DIRECT needs no sync there.
//
// The drive is a loop device whose file is on a second ext4. A write to the drive ends in the page cache of that
// file, a flush is an fsync of that file, and a power cut stops the second ext4:
//
//	Dir                    ext4, for the test
//	Dir.disk/cache/drive   its device
//	Dir.disk/cache         ext4, whose page cache is the cache of the drive
//	Dir.disk/medium        its device, which loses nothing
//
// A sync of one file also commits the journal and flushes the drive, and so it can hide that another sync is missing.
// A test should cut the power directly after the operation that it checks.
type Disk struct {
	// Dir is the mount point.
	Dir string

	t testing.TB
}

const (
	// commonOptions keep ext4 from writing on a timer of its own.
	commonOptions = "loop,X-mount.mkdir,commit=600,noinit_itable"
	// cacheOptions save the flushes of the real disk, which stays on.
	cacheOptions = commonOptions + ",nobarrier"
	// driveOptions disable the guess with which ext4 protects programs that replace a file without a sync.
	driveOptions = commonOptions + ",noauto_da_alloc"

	// unsyncedFile is written just before each power cut, which must lose it.
	unsyncedFile = "unsynced"
)

// The sizes of the two file systems' tables. The medium has only one file.
const (
	mediumInodes     = 16
	mediumJournalMiB = 4
	driveInodes      = 20000
	driveJournalMiB  = 32
)

// NewDisk returns a disk of 1 GiB that lasts until the end of the test. See MountDisk.
func NewDisk(t testing.TB) *Disk {
	t.Helper()
	d := MountDisk(t, filepath.Join(t.TempDir(), "disk"), 1<<30)
	t.Cleanup(d.Unmount)
	return d
}

// MountDisk mounts an empty disk at dir. The caller unmounts it. The test is skipped if it can't use loop devices.
func MountDisk(t testing.TB, dir string, bytes int64) *Disk {
	t.Helper()
	SkipIfQuick(t, "root")
	if os.Geteuid() != 0 {
		t.Skip("only root can mount a disk")
	}

	d := &Disk{Dir: dir, t: t}
	d.check(os.MkdirAll(filepath.Dir(d.medium()), 0o700))
	if err := makeExt4(d.medium(), 2*bytes, mediumInodes, mediumJournalMiB); err != nil {
		t.Skipf("the test needs mkfs.ext4: %v", err)
	}
	if err := d.mountCache(); err != nil {
		t.Skipf("the test needs loop devices: %v", err)
	}

	d.check(makeExt4(d.drive(), bytes, driveInodes, driveJournalMiB))
	d.check(d.mountDrive())
	return d
}

// CutPower loses all that is not durable. Each later write or sync fails, until PowerOn.
func (d *Disk) CutPower() {
	d.t.Helper()
	d.check(os.WriteFile(filepath.Join(d.Dir, unsyncedFile), []byte("lost"), 0o600))

	// The cache goes first, because a file system that stops may still flush its drive.
	d.check(stopExt4(d.cacheDir()))
	d.check(stopExt4(d.Dir))
}

// PowerOn mounts the disk again after CutPower. All processes must have closed its files.
func (d *Disk) PowerOn() {
	d.t.Helper()
	d.Unmount()
	d.awaitRelease()
	d.check(d.mountCache())
	d.check(d.mountDrive())

	unsynced := filepath.Join(d.Dir, unsyncedFile)
	if content, _ := os.ReadFile(unsynced); string(content) == "lost" {
		d.t.Fatal("a write without a sync has survived, so this power cut proves nothing")
	}
	_ = os.Remove(unsynced) // its name may have survived
}

// Unmount also removes the mount points, which ends the copies of the mounts in other mount namespaces.
func (d *Disk) Unmount() {
	for _, dir := range []string{d.Dir, d.cacheDir()} {
		// Both fail after a failed PowerOn. In other cases, awaitRelease or the removal of the test's directory fails too.
		_ = unix.Unmount(dir, unix.MNT_DETACH)
		_ = os.Remove(dir)
	}
}

// awaitRelease waits until the medium has no loop device. Until then, a mount would return the stopped file system.
func (d *Disk) awaitRelease() {
	d.t.Helper()
	deadline := time.Now().Add(time.Minute)
	for {
		devices, err := runTool("losetup", "--associated", d.medium())
		d.check(err)
		if devices == "" {
			return
		}
		if time.Now().After(deadline) {
			d.t.Fatalf("%s is still in use: end all processes that have its files open before PowerOn", d.Dir)
		}
		time.Sleep(10 * time.Millisecond)
	}
}

func (d *Disk) medium() string   { return d.Dir + ".disk/medium" }
func (d *Disk) cacheDir() string { return d.Dir + ".disk/cache" }
func (d *Disk) drive() string    { return d.Dir + ".disk/cache/drive" }

func (d *Disk) mountCache() error {
	_, err := runTool("mount", "-t", "ext4", "-o", cacheOptions, d.medium(), d.cacheDir())
	return err
}

func (d *Disk) mountDrive() error {
	if _, err := runTool("mount", "-t", "ext4", "-o", driveOptions, d.drive(), d.Dir); err != nil {
		return err
	}
	return os.Chmod(d.Dir, 0o700)
}

func (d *Disk) check(err error) {
	d.t.Helper()
	if err != nil {
		d.t.Fatalf("the disk at %s: %v", d.Dir, err)
	}
}

// makeExt4 creates a sparse file with an empty file system.
func makeExt4(path string, bytes int64, inodes, journalMiB int) error {
	_, err := runTool("mkfs.ext4", "-q",
		"-b", "4096", // bytes in a block
		"-m", "0", // no blocks are reserved for root
		"-E", "lazy_journal_init=1",
		"-O", "^resize_inode",
		"-N", fmt.Sprint(inodes),
		"-J", fmt.Sprintf("size=%d", journalMiB),
		path, fmt.Sprintf("%dk", bytes>>10),
	)
	return err
}

// stopExt4 makes a file system drop all that it has not written yet, also of its journal.
func stopExt4(dir string) error {
	const (
		shutdown   = 0x8004587d // EXT4_IOC_SHUTDOWN
		noLogFlush = 2          // EXT4_GOING_FLAGS_NOLOGFLUSH
	)

	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	err = unix.IoctlSetPointerInt(int(f.Fd()), shutdown, noLogFlush)
	return errors.Join(os.NewSyscallError("EXT4_IOC_SHUTDOWN", err), f.Close())
}

// runTool runs a program of e2fsprogs or util-linux, and returns its output.
func runTool(command ...string) (string, error) {
	// The programs are in sbin, which PATH may lack.
	shellArgs := []string{"-c", `PATH=$PATH:/usr/sbin:/sbin; exec "$@"`, "sh"}
	out, err := exec.Command("sh", append(shellArgs, command...)...).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s", strings.Join(command, " "), err, out)
	}
	return string(out), nil
}
