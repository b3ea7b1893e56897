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

func (tx *tx) addSnapshot(op *logv1.AddSnapshotOp) *logv1.Response {
	if err := vmspec.ValidateName(op.Name); err != nil {
		return &logv1.Response{Error: err}
	}
	if err := vmspec.ValidateVM(op.Vm, op.Spec); err != nil {
		return &logv1.Response{Error: err}
	}
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	if tx.Snapshot(op.Name) != nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.SnapshotExists, op.Name)
	}
	if why := whyNoUpload(op.Spec); why != "" {
		return refuse(code, text.SpecWithoutSnapshots, why)
	}
	if resp := tx.checkImages(op.Spec); resp != nil {
		return resp
	}

	spec := tx.withDefaults(vmspec.AsRequest(op.Spec))
	node, resp := tx.hostForUpload(spec, op)
	if resp != nil {
		return resp
	}

	node = copyNode(node)
	p := &logv1.VMSnapshot{
		Name: op.Name, Uid: fmt.Sprintf("%d-%d", tx.meta.Generation, tx.index), Vm: op.Vm, Spec: spec,
		NodeId: node.Id, Node: node.Name, State: logv1.SnapshotState_SNAPSHOT_STATE_CREATING, Hypervisor: op.Hypervisor,
		DiskMib: vmspec.SnapshotMiB(spec), CreateTime: tx.wallTime(),
	}
	tx.addReferences(record.SpecArtifacts(spec), +1)
	tx.accountSnapshot(node, p, +1)
	tx.markKeepListChanged(node)
	tx.putRecord(nodeKey(node.Id), node)
	tx.putRecord(snapshotKey(p.Name), p)

	tx.addSessionItem(&logv1.SessionItem{Snapshot: p.Name, Uid: p.Uid})
	tx.addEvent(vocab.EventSnapshotOrdered, "", node.Name, text.SnapshotUploading.With(p.Name, p.Vm))
	return snapshotResponse(p)
}

// whyNoUpload returns why no snapshot can have a spec, or "".
func whyNoUpload(spec *blixardv1.VMSpec) string {
	switch why := vmspec.WhyNoSnapshot(spec); {
	case why != "":
		return why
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
	what := hypervisor.NameOf(op.Hypervisor) + " " + op.Version
	hasVersion := func(n *logv1.Node) bool {
		return slices.ContainsFunc(n.GetHost().GetFacts().GetHypervisors(), func(f *logv1.HypervisorFact) bool {
			return f.Hypervisor == op.Hypervisor && f.Version == op.Version && op.Version != ""
		})
	}

	if op.Host != "" {
		switch n := s.NodeByName(op.Host); {
		case n == nil:
			return nil, noNode(op.Host)
		case !hasVersion(n):
			return nil, refuse(code, text.MemoryNeedsHypervisor, what, op.Host)
		default:
			return n, s.checkDiskSpace(n, vmspec.SnapshotMiB(spec)+s.specNeed(spec).DiskMiB+s.ownDisksMiB(spec))
		}
	}

	spec = clone(spec)
	spec.Hypervisor = op.Hypervisor
	for _, iface := range spec.NetworkInterfaces() {
		iface.Ports = nil // clones get no ports either
	}
	need := s.specNeed(spec)
	need.DiskMiB += vmspec.SnapshotMiB(spec) + s.ownDisksMiB(spec)
	need.LiveClasses = []string{placement.VersionClass(op.Hypervisor, op.Version)}
	for h := range s.emptiestFirst(need) {
		if node := s.Node(h.ID); hasVersion(node) && len(schedule.Obstacles(nil, h, need)) == 0 {
			return node, nil
		}
	}

	// If any host has the version, the obstacle is a lack of room.
	for range Find[*logv1.Node](s, "", index.WithHypervisor(op.Hypervisor, op.Version)) {
		return nil, refuse(code, text.NoRoomForUpload, what, vmspec.SnapshotMiB(spec))
	}
	return nil, refuse(code, text.NoHostWithHypervisor, what)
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

func (tx *tx) snapshotAdded(op *logv1.SnapshotAddedOp) *logv1.Response {
	old := tx.Snapshot(op.Name)
	isSameUpload := old != nil && old.Uid == op.Uid && old.VmUid == ""
	if !isSameUpload || old.State != logv1.SnapshotState_SNAPSHOT_STATE_CREATING || op.Image == nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.UploadEnded, op.Name)
	}
	node := tx.Node(old.NodeId)
	if node.GetHost() == nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.UploadHostRemoved, old.Node)
	}

	node = copyNode(node)
	p := tx.markSnapshotReady(node, old, op.Image)
	tx.putRecord(nodeKey(node.Id), node)
	tx.addEvent(vocab.EventSnapshotTaken, "", node.Name, text.SnapshotUploaded.With(p.Name, p.DiskMib))
	return snapshotResponse(p)
}

// markSnapshotReady stores a snapshot as READY, and reduces its reservation to the actual size. The
// caller must store the modified node.
func (tx *tx) markSnapshotReady(node *logv1.Node, old *logv1.VMSnapshot, image *logv1.SnapshotImage) *logv1.VMSnapshot {
	p := clone(old)
	p.State = logv1.SnapshotState_SNAPSHOT_STATE_READY
	p.Image = image
	tx.updateSavedVolumes(p)

	tx.accountSnapshot(node, p, -1)
	p.DiskMib = min(p.DiskMib, (image.SizeBytes+1<<20-1)>>20)
	tx.accountSnapshot(node, p, +1)
	tx.putRecord(snapshotKey(p.Name), p)
	return p
}
