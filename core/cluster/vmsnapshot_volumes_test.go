package cluster

import (
	"testing"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// volumeSnapshotScene returns the running VM web with a mount of the volume pg, and its snapshot s.
func volumeSnapshotScene(t *testing.T, mount string) *scene {
	s := snapshotScene(t)
	s.addVolume("pg", 30, "")
	spec := clone(s.VM("web").WrittenSpec)
	spec.Volumes = specWithVolumes(mount).Volumes
	s.accept(updateCmd("web", spec))
	s.observe("web")
	s.readySnapshot("s")
	return s
}

func TestSnapshotReservesSpaceForNamedVolumes(t *testing.T) {
	s := volumeSnapshotScene(t, "pg")
	s.accept(&logv1.CreateSnapshotOp{Name: "next", Vm: "web"})

	const (
		memory  = 100
		devices = 16
		ownDisk = 50
	)
	want := memory + devices + ownDisk + record.VolumeMiB(s.Volume("pg"))
	if got := s.Snapshot("next").DiskMib; got != want {
		t.Errorf("the snapshot reserves %d MiB, want %d", got, want)
	}
}

func TestRevertExcludesOtherReaders(t *testing.T) {
	s := volumeSnapshotScene(t, "pg:ro")
	reader := createCmd("reader", s.VM("web").WrittenSpec)
	s.accept(reader)
	s.refuseWith(&logv1.RestoreSnapshotOp{Name: "s"}, "reader uses the volume pg")

	s.deleteAndAck("reader")
	s.accept(&logv1.RestoreSnapshotOp{Name: "s"})
	s.refuseWith(createCmd("late", s.VM("web").WrittenSpec), "the VM web")
}

func TestRevertRefusesAnotherVolumeOfTheSameName(t *testing.T) {
	s := volumeSnapshotScene(t, "pg")
	p := clone(s.Snapshot("s"))
	savedVolume(p, "pg").Uid = "1-1"
	s.lastTx().putRecord(snapshotKey("s"), p)

	s.refuseWith(&logv1.RestoreSnapshotOp{Name: "s"}, "the disk pg of the VM web is no longer the one")
}

func TestRevertReplacesLostDiskAndItsSuccessor(t *testing.T) {
	s := volumeSnapshotScene(t, "pg")
	s.loseFiles("web", "data")
	s.accept(&logv1.RestoreSnapshotOp{Name: "s"})

	// A failed revert could not be undone for a disk that does not exist yet.
	s.accept(&logv1.PowerOp{Name: "web"})
	s.observeWithout("web", []string{"data"}, asStopped)
	s.accept(&logv1.PowerOp{Name: "web", Run: true, Restart: true, NewDisks: []string{"data"}})
	s.refuseWith(&logv1.RestoreSnapshotOp{Name: "s"}, "the disk data of the VM web is no longer the one")

	s.observe("web")
	s.accept(&logv1.RestoreSnapshotOp{Name: "s"})
}

func TestCloneGetsNewNamedVolumes(t *testing.T) {
	s := volumeSnapshotScene(t, "pg")
	s.accept(&logv1.GrowVolumeOp{Name: "pg", SizeMib: 40})
	s.accept(&logv1.CloneSnapshotOp{Name: "s", Vm: "twin"})

	if mount := s.VM("twin").Spec.Volumes[0]; mount.Volume != "twin-pg" || mount.Disk != "pg" {
		t.Fatalf("the clone has the mount %v", mount)
	}
	if v := s.Volume("twin-pg"); !v.AwaitsContent() || v.Owner != "" || v.Spec.SizeMib != 30 {
		t.Errorf("the clone has the volume %v", v)
	}

	s.deleteAndAck("twin")
	if v := s.Volume("twin-pg"); v != nil {
		t.Errorf("a volume that nothing will populate has outlived its clone: %v", v)
	}
}

func TestCloneThatNeverStartedLeavesNoMirror(t *testing.T) {
	s := copiesScene(t)
	s.takeSnapshot("snap", "db")
	reserved := s.reservedMiB("ant")
	s.accept(&logv1.CloneSnapshotOp{Name: "snap", Vm: "twin"})
	volume := s.Volume("twin-data")
	mirrorHost := volume.Copies[0].NodeId

	s.deleteAndAck("twin")
	desiredVolumeOn := func(node uint64) *logv1.DesiredVolume {
		_, desiredVolumes := s.DesiredVolumes(node)
		for _, desired := range desiredVolumes {
			if desired.Uid == volume.Uid {
				return desired
			}
		}
		return nil
	}
	if desired := desiredVolumeOn(mirrorHost); !desired.GetRemove() {
		t.Errorf("the host of the blank mirror has the desired state %v", desired)
	}
	if desired := desiredVolumeOn(volume.NodeId); desired != nil {
		t.Errorf("the writer's host may have an unreported file, and has the desired state %v", desired)
	}

	s.runHosts()
	if v := s.Volume("twin-data"); v != nil {
		t.Errorf("the volume has outlived its mirror: %v", v)
	}
	wantEqual(t, s.reservedMiB("ant"), reserved)
}

func TestCloneLeavesVolumeWithItsNameAlone(t *testing.T) {
	s := volumeSnapshotScene(t, "pg")
	s.addVolume("twin-pg", 30, "")
	s.accept(&logv1.CloneSnapshotOp{Name: "s", Vm: "twin"})

	if name := s.VM("twin").Spec.Volumes[0].Volume; name == "twin-pg" || name == "pg" {
		t.Errorf("the clone has the existing volume %s", name)
	}
}

// An editor's VM may read the volume of a VM that reaches its host. A revert would write it.
func TestOnlyAdminsRevertVolumeOfGuardedVM(t *testing.T) {
	s := volumeSnapshotScene(t, "pg:ro")
	revert := commandOf(&logv1.RestoreSnapshotOp{Name: "s"})
	wantEqual(t, access.RightFor(s, revert), access.Edit)

	s.accept(&logv1.CreateVMOp{Name: "guarded", Spec: withDevices(clone(s.VM("web").WrittenSpec), "gpu"), Stopped: true})
	wantEqual(t, access.RightFor(s, revert), access.ReachHost)
}
