package runner

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/kvm"
	"github.com/blixard/blixard/vmm/hypervisor"
	"github.com/blixard/blixard/vmm/shim/shims"
	"github.com/blixard/blixard/vmm/storage/hostfs"
	"github.com/blixard/blixard/vmm/testtier"
)

// The synced writes of a guest survive a power cut of its host, on each kind of disk. Killing the
// hypervisor would prove nothing, because the host's page cache survives that.
func testPowerCut(t *testing.T, r rig) {
	switch {
	case !r.real:
		t.Skip("only a real guest syncs its disks")
	case os.Geteuid() != 0:
		t.Skip("only root can mount a file system")
	case testKVM() == kvm.No && !testtier.IsSlow():
		t.Skip("two emulated boots: set BLIXARD_SLOW=1")
	}
	fs := newLoopFS(t, filepath.Join(r.cfg.StateDir, "host")) // next to the artifacts, as in a daemon
	r.h.Close()
	r.cfg.StateDir = fs.dir
	r.openHost()
	t.Cleanup(func() { r.h.Close() })

	i, a := newInstance("c-cut", 1), r.vm("c-cut", "")
	disks := []string{"own", "raw"}
	a.Spec.GetImage().Disks = []*logv1.Disk{{Name: "own", SizeMib: 16}}
	a.Volumes = []*logv1.VolumeConfig{{Volume: volumeOrder("9-1", 16, rawFormat), Disk: "raw"}}
	if r.kind.Answer(logv1.Capability_CAPABILITY_QCOW2) == hypervisor.Yes {
		disks = append(disks, "qcow")
		a.Volumes = append(a.Volumes, &logv1.VolumeConfig{Volume: volumeOrder("9-2", 16, qcow2Format), Disk: "qcow"})
	}
	a.Spec.GetImage().Cmdline += " blixard.note=" + strings.Join(disks, ",")
	r.must(vmm.Start, i, a)
	r.awaitConsole(i.UID, "up name=")
	r.h.Close()
	fs.cutPower()
	if err := shims.Sweep(r.h.paths.runOf(i.UID)); err != nil {
		t.Fatal(err)
	}
	fs.remount()

	r.openHost()
	i.Attempt = 2
	for _, v := range a.Volumes {
		v.Volume.Made = true
	}
	r.must(vmm.Start, i, a)
	r.awaitConsole(i.UID, "uid=c-cut attempt=2")
	for _, disk := range disks {
		if console := r.readConsole(i.UID); !strings.Contains(console, "disk "+disk+` of 16777216 holds "uid=c-cut attempt=1"`) {
			t.Errorf("the disk %s has lost a synced write:\n%s", disk, console)
		}
	}
	r.must(vmm.Kill, i, nil)
	r.awaitExit(i, driver.Killed)
}

// loopFS is an ext4 in a file.
type loopFS struct {
	t          *testing.T
	image, dir string
}

func newLoopFS(t *testing.T, dir string) loopFS {
	fs := loopFS{t, filepath.Join(t.TempDir(), "image"), dir}
	const script = `PATH=$PATH:/usr/sbin:/sbin; mkfs.ext4 -q "$1" 2G && mkdir "$2" && mount -o loop "$1" "$2"`
	if out, err := exec.Command("sh", "-c", script, "sh", fs.image, fs.dir).CombinedOutput(); err != nil {
		t.Skipf("no ext4 on a loop device: %v: %s", err, out)
	}
	t.Cleanup(func() { _ = unix.Unmount(fs.dir, unix.MNT_DETACH) })
	return fs
}

// cutPower drops all data and metadata that the file system has not written yet.
func (fs loopFS) cutPower() {
	const shutdown, noLogFlush = 0x8004587d, 2 // EXT4_IOC_SHUTDOWN
	dir, err := os.Open(fs.dir)
	if err != nil {
		fs.t.Fatal(err)
	}
	defer dir.Close()
	if err := unix.IoctlSetPointerInt(int(dir.Fd()), shutdown, noLogFlush); err != nil {
		fs.t.Fatal(err)
	}
}

// remount mounts a copy of the image. The mount namespace of another test's VM may still have the
// original, whose page cache would then survive.
func (fs loopFS) remount() {
	if err := errors.Join(hostfs.CopyFile(fs.t.Context(), fs.image, fs.image+"2"), unix.Unmount(fs.dir, unix.MNT_DETACH)); err != nil {
		fs.t.Fatal(err)
	}
	if out, err := exec.Command("mount", "-o", "loop", fs.image+"2", fs.dir).CombinedOutput(); err != nil {
		fs.t.Fatalf("mount: %v: %s", err, out)
	}
}
