package cluster

import (
	"fmt"
	"strings"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Each path that a container image declares as VOLUME gets a volume when a VM gets the image, unless the
// user mounts something there. These volumes are in VM.spec, and not in VM.written_spec.

// unnamedVolumes collects the volumes that one entry creates for the images of a VM. They are not stored yet.
type unnamedVolumes struct {
	tx            *tx
	vmName, vmUID string // vmUID is empty for a new VM
	paths         int    // of all containers so far
	created       []*logv1.ClusterVolume
}

// addMissing mounts a new volume at each of the paths at which the spec of a container has no mount.
func (u *unnamedVolumes) addMissing(spec *blixardv1.VMSpec, paths []string) *logv1.Error {
	// Names and uids contain this entry, which makes them unique. For a new VM, the VM's uid is the entry already.
	entry := u.tx.uidOfEntry()
	uidPrefix := entry
	if u.vmUID != "" {
		uidPrefix = u.vmUID + "." + entry
	}

	// With its dots, a name such as pg-16.2.1 would give the form that is reserved for own volumes.
	const maxNamePrefixLength = 36
	namePrefix := strings.ReplaceAll(u.vmName, ".", "-")

	for _, path := range paths {
		number := u.paths
		u.paths++

		name := fmt.Sprintf("%.*s-%s-%d", maxNamePrefixLength, namePrefix, entry, number)
		isAdded := record.AddImageVolume(spec, name, path, number)
		if !isAdded { // the path has a mount already
			continue
		}
		if u.tx.Volume(name) != nil {
			return text.Error(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, "", text.VolumeExists, name)
		}

		addedMount := spec.Volumes[len(spec.Volumes)-1]
		size := &logv1.VolumeSpec{SizeMib: record.ImageVolumeMiB(spec, addedMount)}
		uid := fmt.Sprintf("%s.%d", uidPrefix, number)
		u.created = append(u.created, u.tx.newVolume(name, uid, size))
	}
	return nil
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
		State:           &logv1.ClusterVolume_Pending{Pending: &logv1.PendingVolume{}},
		Status:          &logv1.VolumeStatus{Phase: logv1.VolumePhase_VOLUME_PHASE_WAITING, Message: text.VolumeUnplaced.With()},
	}
}
