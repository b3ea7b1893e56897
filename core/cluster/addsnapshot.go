package cluster

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/hypervisor"
)

// A snapshot can be uploaded from a backup. The record is created first, on a host that can resume
// the snapshot. The record reserves disk space, and puts the snapshot on the host's keep list.
//
// The snapshot is CREATING until the uploader reports that the host has all data. The uploader
// aborts by deleting it by uid, which spares a ready snapshot and another one with the same name. An
// uploaded snapshot belongs to no VM, so it can be cloned but not restored in place.

// addSnapshot begins an upload: it chooses a host, and stores the snapshot as CREATING.
func (tx *tx) addSnapshot(op *logv1.AddSnapshotOp) *logv1.Response {
	if refusal := tx.checkSnapshotUpload(op); refusal != nil {
		return refusal
	}

	spec := tx.withDefaults(vmspec.AsRequest(op.Spec))
	node, refusal := tx.hostForUpload(spec, op)
	if refusal != nil {
		return refusal
	}

	node = copyNode(node)
	snapshot := &logv1.VMSnapshot{
		Name:       op.Name,
		Uid:        fmt.Sprintf("%d-%d", tx.meta.Generation, tx.index),
		Vm:         op.Vm,
		Spec:       spec,
		NodeId:     node.Id,
		Node:       node.Name,
		State:      logv1.SnapshotState_SNAPSHOT_STATE_CREATING,
		Hypervisor: op.Hypervisor,
		DiskMib:    vmspec.SnapshotMiB(spec),
		CreateTime: tx.wallTime(),
	}

	tx.addReferences(record.SpecArtifacts(spec), +1)
	tx.accountSnapshot(node, snapshot, +1)
	tx.markKeepListChanged(node)
	tx.putRecord(nodeKey(node.Id), node)
	tx.putRecord(snapshotKey(snapshot.Name), snapshot)

	tx.addSessionItem(&logv1.SessionItem{Snapshot: snapshot.Name, Uid: snapshot.Uid})
	tx.addEvent(vocab.EventSnapshotOrdered, "", node.Name, text.SnapshotUploading.With(snapshot.Name, snapshot.Vm))
	return snapshotResponse(snapshot)
}

// checkSnapshotUpload refuses an upload that no host could accept.
func (s *State) checkSnapshotUpload(op *logv1.AddSnapshotOp) *logv1.Response {
	if err := vmspec.ValidateName(op.Name); err != nil {
		return &logv1.Response{Error: err}
	}
	if err := vmspec.ValidateVM(op.Vm, op.Spec); err != nil {
		return &logv1.Response{Error: err}
	}

	if s.Snapshot(op.Name) != nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.SnapshotExists, op.Name)
	}
	if why := whyNoUpload(op.Spec); why != "" {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.SpecWithoutSnapshots, why)
	}
	return s.checkImages(op.Spec)
}

// whyNoUpload returns why an uploaded snapshot can't have a spec, or "".
func whyNoUpload(spec *blixardv1.VMSpec) string {
	if why := vmspec.WhyNoSnapshot(spec); why != "" {
		return why
	}

	switch {
	case spec.GetBoot() == nil:
		return text.NotAnImageVM.With()
	case len(spec.Volumes) > 0:
		return text.UploadWithVolumes.With()
	case len(spec.Devices) > 0:
		return text.DevicesKeepState.With()
	}
	return ""
}

// hostForUpload returns a host for an uploaded snapshot, or a refusal. The host needs the snapshot's
// hypervisor version, and space for the snapshot and one clone.
func (s *State) hostForUpload(spec *blixardv1.VMSpec, op *logv1.AddSnapshotOp) (*logv1.Node, *logv1.Response) {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	nameAndVersion := hypervisor.NameOf(op.Hypervisor) + " " + op.Version

	if op.Host != "" {
		node := s.NodeByName(op.Host)
		if node == nil {
			return nil, noNode(op.Host)
		}
		if !canResumeUpload(node, op) {
			return nil, refuse(code, text.MemoryNeedsHypervisor, nameAndVersion, op.Host)
		}
		cloneMiB := s.specNeed(spec).DiskMiB + s.ownDisksMiB(spec)
		return node, s.checkDiskSpace(node, vmspec.SnapshotMiB(spec)+cloneMiB)
	}

	cloneSpec := clone(spec)
	cloneSpec.Hypervisor = op.Hypervisor
	for _, iface := range cloneSpec.NetworkInterfaces() {
		iface.Ports = nil // clones get no ports
	}
	need := s.specNeed(cloneSpec)
	need.DiskMiB += vmspec.SnapshotMiB(cloneSpec) + s.ownDisksMiB(cloneSpec)
	need.LiveClasses = []string{placement.VersionClass(op.Hypervisor, op.Version)}

	for host := range s.emptiestFirst(need) {
		node := s.Node(host.ID)
		if canResumeUpload(node, op) && len(schedule.Obstacles(nil, host, need)) == 0 {
			return node, nil
		}
	}

	// The loop ends at the first host that has the version. If there is one, the obstacle is a lack of resources.
	for range Find[*logv1.Node](s, "", index.WithHypervisor(op.Hypervisor, op.Version)) {
		return nil, refuse(code, text.NoRoomForUpload, nameAndVersion, vmspec.SnapshotMiB(cloneSpec))
	}
	return nil, refuse(code, text.NoHostWithHypervisor, nameAndVersion)
}

// canResumeUpload reports whether a node has the hypervisor of an uploaded snapshot, in exactly its version.
func canResumeUpload(node *logv1.Node, op *logv1.AddSnapshotOp) bool {
	if op.Version == "" {
		return false
	}

	installed := node.GetHost().GetFacts().GetHypervisors()
	return slices.ContainsFunc(installed, func(fact *logv1.HypervisorFact) bool {
		return fact.Hypervisor == op.Hypervisor && fact.Version == op.Version
	})
}

// UploadTarget returns the host that the files of the added snapshot p must be sent to. If the
// snapshot is ready already, as after a retry, it returns the snapshot instead. Both results are nil
// if the upload was aborted.
func (s *State) UploadTarget(p *logv1.VMSnapshot) (to *logv1.Node, ready *logv1.VMSnapshot) {
	stored := s.Snapshot(p.GetName())
	if stored == nil || stored.Uid != p.Uid {
		return nil, nil
	}

	switch stored.State {
	case logv1.SnapshotState_SNAPSHOT_STATE_READY:
		return nil, stored
	case logv1.SnapshotState_SNAPSHOT_STATE_CREATING:
		return s.Node(stored.NodeId), nil
	}
	return nil, nil
}

// snapshotAdded completes an upload, once the host has all data.
func (tx *tx) snapshotAdded(op *logv1.SnapshotAddedOp) *logv1.Response {
	// Meanwhile the upload may have been aborted, and another snapshot may have taken its name.
	old := tx.Snapshot(op.Name)
	isSameUpload := old != nil && old.Uid == op.Uid && old.VmUid == ""
	isUnderWay := isSameUpload && old.State == logv1.SnapshotState_SNAPSHOT_STATE_CREATING
	if !isUnderWay || op.Image == nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.UploadEnded, op.Name)
	}

	node := tx.Node(old.NodeId)
	if node.GetHost() == nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.UploadHostRemoved, old.Node)
	}

	node = copyNode(node)
	snapshot := tx.markSnapshotReady(node, old, op.Image)
	tx.putRecord(nodeKey(node.Id), node)
	tx.addEvent(vocab.EventSnapshotTaken, "", node.Name, text.SnapshotUploaded.With(snapshot.Name, snapshot.DiskMib))
	return snapshotResponse(snapshot)
}

// markSnapshotReady stores a snapshot as READY, and reduces its reservation to the actual size. The
// caller must store the modified node.
func (tx *tx) markSnapshotReady(node *logv1.Node, old *logv1.VMSnapshot, image *logv1.SnapshotImage) *logv1.VMSnapshot {
	snapshot := clone(old)
	snapshot.State = logv1.SnapshotState_SNAPSHOT_STATE_READY
	snapshot.Image = image
	tx.updateSavedVolumes(snapshot)

	actualMiB := vmspec.Mebibytes(image.SizeBytes)
	tx.accountSnapshot(node, snapshot, -1)
	snapshot.DiskMib = min(snapshot.DiskMib, actualMiB)
	tx.accountSnapshot(node, snapshot, +1)

	tx.putRecord(snapshotKey(snapshot.Name), snapshot)
	return snapshot
}
