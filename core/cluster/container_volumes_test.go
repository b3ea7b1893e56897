package cluster

import (
	"fmt"
	"testing"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestImageVolumeIsNamedAfterItsVM(t *testing.T) {
	for layer, mib := range map[uint64]int{700: 700, 30_000: vmspec.DefaultSparseMiB} {
		s := containerScene(t, "/cache", "/data")
		spec := containerSpec(&blixardv1.ContainerImage{Reference: "web", SizeBytes: layer * blixardv1.MiB})
		spec.Shares = []*blixardv1.Share{{Tag: "cache", Source: "/srv", MountPoint: "/cache"}}
		vm := s.accept(createCmd("app", spec)).GetVm()
		name := "app-" + vm.Uid + "-1"
		uid := vm.Uid + ".1"
		s.wantEvent("VolumeCreated", "", "", text.VolumeCreated.With(name, mib))
		wantList(t, vm.Spec.Volumes, &blixardv1.VolumeMount{Volume: name, Disk: "image-volume-1", MountPoint: "/data"})
		wantProto(t, vm.Volumes[0], &logv1.VolumeHold{Volume: name, Uid: uid})
		wantEqual(t, record.WaitsForHost(vm), true)
		wantFields(t, s.Volume(name), fields{"Uid": uid, "Spec.SizeMib": mib, "Node": "ant"})

		// A volume that the user has mounted belongs to the user from then on, and the path gets a new one.
		moved := clone(spec)
		moved.Volumes = []*blixardv1.VolumeMount{{Volume: name, Disk: "own", MountPoint: "/own"}}
		mounts := s.accept(restartWith("app", moved)).GetVm().Spec.Volumes
		added := &blixardv1.VolumeMount{Volume: fmt.Sprintf("app-7-%d-1", s.index), Disk: "image-volume-1", MountPoint: "/data"}
		wantList(t, mounts, moved.Volumes[0], added)
		wantList(t, s.accept(restartWith("app", spec)).GetVm().Spec.Volumes, added)
	}
}

// A name with two dots and a number at its end is reserved for the volumes that hold a VM's own disks.
func TestImageVolumeOfVMWithVersionInItsName(t *testing.T) {
	s := containerScene(t, "/data")
	vm := s.accept(createCmd("pg-16.2.1", referenceSpec("web"))).GetVm()
	wantEqual(t, vm.Spec.Volumes[0].Volume, "pg-16-2-1-"+vm.Uid+"-0")
}

func TestImageVolumeThatCollidesIsRefused(t *testing.T) {
	s := containerScene(t, "/data")
	name := s.addVolume(fmt.Sprintf("app-7-%d-0", s.index+2), 5, "").Name
	s.refuse(createCmd("app", referenceSpec("web")), codeExists, text.VolumeExists, name)
	spec := referenceSpec("web")
	spec.Volumes = []*blixardv1.VolumeMount{{Volume: name, Disk: "image-volume-0"}}
	s.accept(createCmd("app", referenceSpec("web")))
	s.refuseInvalid(restartWith("app", spec), "spec.volumes[1].disk")
	wantEqual(t, s.accept(createCmd("other", spec)).GetVm().Spec.Volumes[1].Disk, "image-volume-1")
}

func TestImageVolumeBehavesLikeAnyOther(t *testing.T) {
	s := containerScene(t, "/data")
	vm := s.runVM("app", containerSpec(&blixardv1.ContainerImage{Reference: "web", SizeBytes: 200 << 20}))
	name := vm.Volumes[0].Volume
	why, _ := s.whyVolumesStay(vm)
	wantEqual(t, why, text.ItsVolumeNotReady.With(name, text.VolumeNotCreated.With("ant")))
	wantEqual(t, s.volumesSize(vm), 40)
	s.reconcileVolumes("ant")
	wantFields(t, s.wantAssigned("app"), fields{"Volumes.0.Volume.Name": name})
	s.accept(&logv1.MigrateVMOp{Name: "app"})
	wantEqual(t, s.whyCopyConflicts(vm, s.node("bee")), text.HasOldCopy.With(name))
	s.accept(&logv1.CancelMigrationOp{Name: "app"})
	s.refuse(&logv1.UpdateVMOp{Name: "app", Merge: true, Spec: &blixardv1.VMSpec{Vcpus: 2}}, codePrecondition, text.VMMoveIsEnding, "app")
}
