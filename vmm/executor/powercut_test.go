package executor

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver/kvm"
	"github.com/blixard/blixard/vmm/shim/shimclient"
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
	hostDisk := testtier.MountDisk(t, filepath.Join(r.cfg.StateDir, "host"), 2<<30) // next to the artifacts, as in a daemon
	t.Cleanup(hostDisk.Unmount)
	r.h.Close()
	r.cfg.StateDir = hostDisk.Dir
	r.openHost()
	t.Cleanup(func() { r.h.Close() })

	i := newInstance("c-cut", 1)
	a := r.vm("c-cut", "")
	disks := []string{"own", "raw"}
	a.Spec.GetBoot().Disks = []*blixardv1.Disk{{Name: "own", SizeBytes: 16 << 20}}
	a.Volumes = []*logv1.VolumeConfig{{Volume: desiredVolume("9-1", 16, rawFormat), Disk: "raw"}}
	a.Spec.GetBoot().Cmdline += " blixard.note=" + strings.Join(disks, ",")
	r.must(vmm.Start, i, a)
	r.awaitConsole(i.UID, "up name=")
	r.h.Close()
	hostDisk.CutPower()
	if err := shimclient.Sweep(r.h.paths.runOf(i.UID)); err != nil {
		t.Fatal(err)
	}
	hostDisk.PowerOn()

	r.openHost()
	i.Attempt = 2
	for _, v := range a.Volumes {
		v.Volume.Created = true
	}
	r.must(vmm.Start, i, a)
	r.awaitConsole(i.UID, "uid=c-cut attempt=2")
	for _, disk := range disks {
		if console := r.readConsole(i.UID); !strings.Contains(console, "disk "+disk+` of 16777216 holds "uid=c-cut attempt=1"`) {
			t.Errorf("the disk %s has lost a synced write:\n%s", disk, console)
		}
	}
	r.must(vmm.Kill, i, nil)
	r.awaitExit(i, vocab.Killed)
}
