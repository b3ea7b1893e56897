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
	written := vm.WrittenSpec.GetImage()
	if written == nil {
		return nil, nil
	}

	// Names and uids contain this entry, which makes them unique. For a new VM, the VM's uid is the entry already.
	entry := fmt.Sprintf("%d-%d", tx.meta.Generation, tx.index)
	uidPrefix := vm.Uid
	if vm.Uid != entry {
		uidPrefix += "." + entry
	}

	// With its dots, a name such as pg-16.2.1 would give the form that is reserved for own volumes.
	const maxNamePrefixLength = 36
	namePrefix := strings.ReplaceAll(vm.Name, ".", "-")

	image := tx.Artifact(record.ImageOf(vm.Spec))
	for i, path := range vmspec.VolumePaths(image.Container, written.Volumes...) {
		name := fmt.Sprintf("%.*s-%s-%d", maxNamePrefixLength, namePrefix, entry, i)
		isAdded := record.AddImageVolume(vm.Spec, name, path, i)
		if !isAdded { // the path has a mount already
			continue
		}
		if tx.Volume(name) != nil {
			return nil, refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.VolumeExists, name)
		}

		addedMount := vm.Spec.Volumes[len(vm.Spec.Volumes)-1]
		spec := &logv1.VolumeSpec{SizeMib: record.ImageVolumeMiB(vm.Spec, addedMount)}
		uid := fmt.Sprintf("%s.%d", uidPrefix, i)
		volumes = append(volumes, tx.newVolume(name, uid, spec))
	}

	// The spec was valid, but the added mounts may have changed that.
	if err := vmspec.ValidateVM(vm.Name, vm.Spec); err != nil {
		return nil, &logv1.Response{Error: err}
	}
	return volumes, nil
}

// newVolume returns a volume without a host, which is not stored yet. The default format is raw.
func (tx *tx) newVolume(name, uid string, spec *logv1.VolumeSpec) *logv1.ClusterVolume {
	if spec.Format < logv1.VolumeFormat_VOLUME_FORMAT_RAW {
		spec.Format = logv1.VolumeFormat_VOLUME_FORMAT_RAW
	}
	return &logv1.ClusterVolume{
		Name:            name,
		Uid:             uid,
		Spec:            spec,
		CreateTime:      tx.wallTime(),
		OvercommitMilli: tx.diskOvercommit(),
		Status:          &logv1.VolumeStatus{Phase: logv1.VolumePhase_VOLUME_PHASE_WAITING, Message: text.VolumeUnplaced.With()},
	}
}
