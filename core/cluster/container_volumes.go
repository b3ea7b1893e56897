package cluster

import (
	"fmt"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Each path that a container image declares as VOLUME gets a volume when a VM is created, unless the
// user mounts something there. These volumes are in VM.spec, and not in VM.written_spec.

// addImageVolumes attaches the volumes of its image to a new VM, and returns them. They are not
// stored yet.
func (tx *tx) addImageVolumes(vm *logv1.VM) (volumes []*logv1.ClusterVolume, _ *logv1.Response) {
	if vm.WrittenSpec.GetContainer() == nil {
		return nil, nil
	}
	image := vm.Spec.GetImage()
	for i, path := range vmspec.VolumePaths(tx.Artifact(bootspec.RootOf(image).Source.Digest).Container, vm.WrittenSpec.GetContainer().Volumes...) {
		name := fmt.Sprintf("%.36s-%s-%d", vm.Name, vm.Uid, i)
		if !vmspec.AddImageMount(vm.Spec, &logv1.VolumeMount{Volume: name, Disk: fmt.Sprint("image-volume-", i), MountPoint: path}) {
			continue
		}
		if tx.Volume(name) != nil {
			return nil, refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.VolumeExists, name)
		}
		v := tx.newVolume(name, fmt.Sprintf("%s.%d", vm.Uid, i), &logv1.VolumeSpec{SizeMib: min(vmspec.DefaultSparseMiB, bootspec.LayerMiB(image))})
		vm.Volumes = append(vm.Volumes, &logv1.VolumeHold{Volume: name, Uid: v.Uid})
		volumes = append(volumes, v)
	}
	if err := vmspec.ValidateVM(vm.Name, vm.Spec); err != nil {
		return nil, &logv1.Response{Error: err}
	}
	return volumes, nil
}
