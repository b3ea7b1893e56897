package cluster

import (
	"fmt"
	"strings"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Each path that a container image declares as VOLUME gets a volume when a VM gets the image, unless the
// user mounts something there. These volumes are in VM.spec, and not in VM.written_spec.

// addImageVolumes adds the missing volumes of its image to the spec of a VM, and returns them. They are not
// stored yet.
func (tx *tx) addImageVolumes(vm *logv1.VM) (volumes []*logv1.ClusterVolume, _ *logv1.Response) {
	if vm.WrittenSpec.GetImage() == nil {
		return nil, nil
	}
	origin := fmt.Sprintf("%d-%d", tx.meta.Generation, tx.index)
	uid := strings.TrimSuffix(vm.Uid+"."+origin, "."+vm.Uid) // a new VM has the uid origin

	// With its dots, a name such as pg-16.2.1 would give the form that is reserved for own volumes.
	prefix := strings.ReplaceAll(vm.Name, ".", "-")
	image := tx.Artifact(record.ImageOf(vm.Spec))
	for i, path := range vmspec.VolumePaths(image.Container, vm.WrittenSpec.GetImage().Volumes...) {
		name := fmt.Sprintf("%.36s-%s-%d", prefix, origin, i)
		if !record.AddImageVolume(vm.Spec, name, path, i) {
			continue
		}
		if tx.Volume(name) != nil {
			return nil, refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.VolumeExists, name)
		}

		mount := vm.Spec.Volumes[len(vm.Spec.Volumes)-1]
		v := tx.newVolume(name, fmt.Sprintf("%s.%d", uid, i), &logv1.VolumeSpec{SizeMib: record.ImageVolumeMiB(vm.Spec, mount)})
		volumes = append(volumes, v)
	}

	if err := vmspec.ValidateVM(vm.Name, vm.Spec); err != nil {
		return nil, &logv1.Response{Error: err}
	}
	return volumes, nil
}

// newVolume returns a volume without a host.
func (tx *tx) newVolume(name, uid string, spec *logv1.VolumeSpec) *logv1.ClusterVolume {
	spec.Format = max(spec.Format, logv1.VolumeFormat_VOLUME_FORMAT_RAW)
	return &logv1.ClusterVolume{
		Name: name, Uid: uid, Spec: spec, CreateTime: tx.wallTime(), OvercommitMilli: tx.diskOvercommit(),
		Status: &logv1.VolumeStatus{Phase: logv1.VolumePhase_VOLUME_PHASE_WAITING, Message: text.VolumeUnplaced.With()},
	}
}
