package cluster

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/hypervisor"
)

// A VM snapshot is a record in the state, and files on one host:
//
//	CREATING   ordered in the VM's assignment
//	READY      the host has reported that the files are complete
//	FAILED     the host failed, or the VM left it first; the files are removed
//	DELETING   until the host has removed the files, or is removed itself
//
// Each host gets the full list of snapshots to keep (KeptSnapshots), with a revision. The host
// removes all other snapshots ordered up to that revision, and reports that (applyKeepReport). Only
// then is a record deleted and its disk space released, so no files remain without a record. A READY
// snapshot fails as soon as its host reports the files missing.
//
// VM.restore makes a VM start from a snapshot, on the snapshot's host. The field is cleared when the
// host reports the restore, so it takes effect only once.

const snapshotCapability = logv1.Capability_CAPABILITY_SNAPSHOT

func snapshotKey(name string) string { return snapshotPrefix + name }

// Snapshot returns a snapshot of a VM by its name, or nil.
func (s *State) Snapshot(name string) *logv1.VMSnapshot {
	return getRecord[*logv1.VMSnapshot](s, snapshotKey(name))
}

// Snapshots calls f for every snapshot by name until f returns false.
func (s *State) Snapshots(f func(*logv1.VMSnapshot) bool) { ascendRecords(s, snapshotPrefix, "", f) }

// snapshotsAt returns the snapshots that may have files on a node, sorted by uid.
func (s *State) snapshotsAt(node uint64) (list []*logv1.VMSnapshot) {
	prefix := sortKey(node)
	s.idx.SnapshotsByNode.Ascend(prefix, func(k, name string) bool {
		if k[:8] != prefix {
			return false
		}
		list = append(list, s.Snapshot(name))
		return true
	})
	return list
}

// KeptSnapshots returns the uids of the snapshots that a host must keep.
func (s *State) KeptSnapshots(node uint64) (uids []string) {
	for _, p := range s.snapshotsAt(node) {
		if p.State == logv1.SnapshotState_SNAPSHOT_STATE_CREATING || p.State == logv1.SnapshotState_SNAPSHOT_STATE_READY {
			uids = append(uids, p.Uid)
		}
	}
	return uids
}

// AwaitsKept reports whether the state would change if a host reported the keep list at revision
// kept as applied.
func (s *State) AwaitsKept(node uint64, kept uint64, missing []string) bool {
	return kept != 0 && slices.ContainsFunc(s.snapshotsAt(node), func(p *logv1.VMSnapshot) bool {
		return keepListCovers(p, s.Node(node), kept) && (awaitsCleanup(p) || hasLostFiles(p, missing))
	})
}

// keepListCovers reports whether the host's list with this revision reflects the snapshot's state. The
// current list reflects each deletion, even if a label or the host's name has changed the record since.
func keepListCovers(p *logv1.VMSnapshot, host *logv1.Node, revision uint64) bool {
	if p.Revision <= revision {
		return true
	}
	isCurrentList := host.GetHost().GetSnapshotRevision() <= revision
	return isCurrentList && awaitsCleanup(p)
}

// hasLostFiles reports whether a READY snapshot is missing on its host. Either its files were
// removed by hand, or the cluster was restored from a backup older than its deletion.
func hasLostFiles(p *logv1.VMSnapshot, missing []string) bool {
	return p.State == logv1.SnapshotState_SNAPSHOT_STATE_READY && slices.Contains(missing, p.Uid)
}

// awaitsCleanup reports whether a deleted or failed snapshot may still have files on its host.
func awaitsCleanup(p *logv1.VMSnapshot) bool {
	if p.State == logv1.SnapshotState_SNAPSHOT_STATE_FAILED {
		return p.DiskMib > 0
	}
	return p.State == logv1.SnapshotState_SNAPSHOT_STATE_DELETING
}

// snapshotOrders returns the snapshots still to be taken of a VM, oldest first.
func (s *State) snapshotOrders(vm *logv1.VM) (list []*logv1.SnapshotOrder) {
	prefix := vm.Uid + "/"
	s.idx.SnapshotOrders.Ascend(prefix, func(k string, _ string) bool {
		if !strings.HasPrefix(k, prefix) {
			return false
		}
		list = append(list, &logv1.SnapshotOrder{Uid: k[len(prefix)+8:]})
		return true
	})
	return list
}

func orderKey(p *logv1.VMSnapshot) string {
	return p.VmUid + "/" + sortKey(uint64(p.CreateTime.GetSeconds())) + p.Uid
}

func (s *State) reindexSnapshot(o, n *logv1.VMSnapshot) {
	if o != nil {
		s.idx.SnapshotsByNode.Delete(sortKey(o.NodeId) + o.Uid)
		s.idx.SnapshotOrders.Delete(orderKey(o))
	}
	if n != nil {
		s.idx.SnapshotsByNode.Set(sortKey(n.NodeId)+n.Uid, n.Name)
		if n.State == logv1.SnapshotState_SNAPSHOT_STATE_CREATING {
			s.idx.SnapshotOrders.Set(orderKey(n), n.Name)
		}
	}
}

func (tx *tx) createSnapshot(op *logv1.CreateSnapshotOp) *logv1.Response {
	const no = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	if err := vmspec.ValidateName(op.Name); err != nil {
		return &logv1.Response{Error: err}
	}
	if tx.Snapshot(op.Name) != nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.SnapshotExists, op.Name)
	}
	vm := tx.VM(op.Vm)
	if vm == nil {
		return noVM(op.Vm)
	}

	cannot := func(why, advice string) *logv1.Response {
		return refuse(no, text.CannotSnapshot, op.Vm, why, advice)
	}
	if why := tx.whyNoSnapshot(vm); why != "" {
		return cannot(why, "")
	}
	phase := vm.GetStatus().GetPhase()
	hasGuest := phase == logv1.Phase_PHASE_RUNNING || phase == logv1.Phase_PHASE_PAUSED
	switch {
	case vm.Deleting:
		return cannot(text.IsBeingDeleted.With(), "")
	case vm.Placement == nil || !vm.Run || !hasGuest:
		return cannot(text.DoesNotRun.With(), text.StartAndWait.With(op.Vm))
	case vm.Restore != nil:
		return cannot(text.IsStartingFromSnapshot.With(vm.Restore.Name), text.WaitUntilRunning.With())
	case record.HasOpenMigration(vm):
		return cannot(text.IsMoving.With(), text.WaitForMove.With())
	case vm.Placement.Leaving:
		return cannot(text.IsLeaving.With(), text.WaitUntilElsewhere.With())
	}

	// The snapshot has the spec that the guest runs with, which may not be the newest.
	spec := vm.Spec
	generation := vm.Status.SpecGeneration
	if generation != vm.SpecGeneration {
		history := tx.History(vm.Name)
		i := slices.IndexFunc(history, func(g *logv1.Generation) bool { return g.SpecGeneration == generation })
		if i < 0 {
			return cannot(text.SpecForgotten.With(), text.RestartFirst.With(op.Vm))
		}
		spec = history[i].Spec
		if why := vmspec.WhyNoSnapshot(spec); why != "" {
			return cannot(text.RunningSpecCannot.With(why), text.RestartFirst.With(op.Vm))
		}
	}

	node := copyNode(tx.Node(vm.Placement.NodeId))
	size := tx.snapshotReservation(spec)
	capacity := node.Host.GetFacts().GetCapacity().GetDiskMib()
	free := capacity - min(capacity, node.Host.GetAllocated().GetDiskMib())
	if size > free {
		return refuse(no, text.NoRoomForSnapshot, op.Vm, size, node.Name, free)
	}

	hash := sha256.Sum256(logv1.Encode(spec))
	p := &logv1.VMSnapshot{
		Name: op.Name, Uid: fmt.Sprintf("%d-%d", tx.meta.Generation, tx.index), Vm: vm.Name, VmUid: vm.Uid,
		Spec: spec, SpecGeneration: generation, SpecHash: hash[:], NodeId: node.Id, Node: node.Name,
		State: logv1.SnapshotState_SNAPSHOT_STATE_CREATING, Hypervisor: vm.Placement.Hypervisor,
		DiskMib: size, CreateTime: tx.wallTime(), Incarnation: vm.Placement.Incarnation, Volumes: tx.volumesToSave(vm, spec),
	}
	p.Pins, p.Runner = tx.buildOf(vm, generation)

	tx.addReferences(record.InputArtifacts(spec, p.Pins), +1)
	tx.accountSnapshot(node, p, +1)
	tx.markKeepListChanged(node)
	tx.putRecord(snapshotKey(p.Name), p)
	tx.putAssignment(copyVM(vm), node)
	tx.addSessionItem(&logv1.SessionItem{Snapshot: p.Name, Uid: p.Uid})
	tx.addEvent(vocab.EventSnapshotOrdered, vm.Name, node.Name, text.SnapshotOrdered.With(p.Name))
	return snapshotResponse(p)
}

func snapshotResponse(p *logv1.VMSnapshot) *logv1.Response {
	return &logv1.Response{Result: &logv1.Response_Snapshot{Snapshot: p}}
}

// whyNoSnapshot returns why a VM does not support snapshots, or "".
func (s *State) whyNoSnapshot(vm *logv1.VM) string {
	if why := vmspec.WhyNoSnapshot(vm.Spec); why != "" {
		return why
	}
	if len(vm.Spec.GetDevices())+len(vm.Placement.GetDevices()) > 0 {
		return text.DevicesKeepState.With()
	}
	if paths := vm.Runner.GetHostShares(); len(paths) > 0 {
		return text.SnapshotOfOtherStorage.With(paths[0])
	}
	return s.whyUnsupported(vm, snapshotCapability)
}

// accountSnapshot adds a snapshot's disk space times sign (+1 or -1) to the allocation of node.
func (s *State) accountSnapshot(node *logv1.Node, p *logv1.VMSnapshot, sign int64) {
	if node.GetHost() != nil {
		record.ReserveDisk(node, sign*int64(p.DiskMib))
	}
}

// markKeepListChanged advances the revisions of node, so that the host fetches its new list of
// snapshots to keep.
func (tx *tx) markKeepListChanged(node *logv1.Node) {
	node.Host.SnapshotRevision = tx.index
	node.Host.Revision = tx.index
}

func noSnapshot(name string) *logv1.Response {
	return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.SnapshotNotFound, name)
}

// vmsStartingFrom returns the VMs with a pending restore from a snapshot, including clones.
func (s *State) vmsStartingFrom(uid string) (list []*logv1.VM) {
	prefix := uid + "/"
	s.idx.Restores.Ascend(prefix, func(k, name string) bool {
		if !strings.HasPrefix(k, prefix) {
			return false
		}
		list = append(list, s.VM(name))
		return true
	})
	return list
}

// cancelRestore returns a copy of vm without its pending restore, and true. A VM whose snapshot is
// lost then starts from its own disks. A clone has no such disks, and is returned unchanged like a
// VM without a restore.
func (tx *tx) cancelRestore(vm *logv1.VM, node *logv1.Node, why *text.Template) (*logv1.VM, bool) {
	r := vm.Restore
	if r == nil || r.Clone {
		return vm, false
	}
	vm = copyVM(vm)
	vm.Restore = nil
	tx.addEvent(vocab.EventRestoreLost, vm.Name, node.Name, why.With(r.Name))
	return vm, true
}

func (tx *tx) deleteSnapshot(op *logv1.DeleteSnapshotOp) *logv1.Response {
	old := tx.Snapshot(op.Name)
	if old == nil {
		return noSnapshot(op.Name)
	}
	if op.Uid != "" && op.Uid != old.Uid {
		return noSnapshot(op.Name)
	}
	if old.State == logv1.SnapshotState_SNAPSHOT_STATE_DELETING {
		return snapshotResponse(old)
	}
	if op.Uid != "" && old.State == logv1.SnapshotState_SNAPSHOT_STATE_READY {
		return snapshotResponse(old)
	}
	if list := tx.vmsStartingFrom(old.Uid); len(list) > 0 {
		var names []string
		for _, vm := range list {
			names = append(names, vm.Name)
		}
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.SnapshotInUse, op.Name, record.DescribeNames(names))
	}

	p := clone(old)
	p.State = logv1.SnapshotState_SNAPSHOT_STATE_DELETING
	tx.putRecord(snapshotKey(p.Name), p)
	node := tx.Node(p.NodeId)
	if node.GetHost() == nil {
		tx.dropSnapshot(nil, p, text.HostRemoved.With())
		return snapshotResponse(p)
	}

	node = copyNode(node)
	tx.markKeepListChanged(node)
	vm := tx.VMByUID(p.VmUid)
	isOrdered := old.State == logv1.SnapshotState_SNAPSHOT_STATE_CREATING && vm.GetPlacement().GetNodeId() == node.Id
	if isOrdered {
		tx.putAssignment(copyVM(vm), node) // withdraws the order
	} else {
		tx.putRecord(nodeKey(node.Id), node)
	}
	return snapshotResponse(p)
}

// dropSnapshot deletes the record of a snapshot whose files are gone. If node is not nil, its
// allocation is reduced and the caller stores it.
func (tx *tx) dropSnapshot(node *logv1.Node, p *logv1.VMSnapshot, why string) {
	tx.accountSnapshot(node, p, -1)
	tx.addReferences(record.InputArtifacts(p.Spec, p.Pins), -1)
	tx.deleteRecord(snapshotKey(p.Name))
	tx.addTombstone(&logv1.Removed{Kind: logv1.Kind_KIND_SNAPSHOT, Uid: p.Uid, Name: p.Name})
	tx.eventBy(tx.cmd.GetPrincipal(), vocab.EventSnapshotDeleted, p.Vm, p.VmUid, p.Node, text.SnapshotNote.With(p.Name, why))
}

// loseSnapshots deletes the snapshots of a removed node.
func (tx *tx) loseSnapshots(node *logv1.Node) {
	for _, p := range tx.snapshotsAt(node.Id) {
		for _, vm := range tx.vmsStartingFrom(p.Uid) {
			if vm, ok := tx.cancelRestore(vm, node, text.RestoreHostLost); ok {
				tx.putRecord(vmKey(vm.Name), vm)
			}
		}
		tx.dropSnapshot(nil, p, text.HostRemoved.With())
	}
}

// applyKeepReport handles a host's report that it has applied the keep list at revision. Removed
// snapshots release their space, and missing ones fail. Snapshots that changed after revision are
// skipped, because they may have become ready since. The caller must store the modified node.
func (tx *tx) applyKeepReport(node *logv1.Node, revision uint64, missing []string) {
	for _, p := range tx.snapshotsAt(node.Id) {
		if !keepListCovers(p, node, revision) {
			continue
		}

		switch {
		case hasLostFiles(p, missing):
			for _, vm := range tx.vmsStartingFrom(p.Uid) {
				if vm, ok := tx.cancelRestore(vm, node, text.RestoreFilesLost); ok {
					node.Host.Revision = tx.index
					tx.putAssignmentOn(vm, copyNode(node)) // the caller continues to change node
				}
			}
			tx.failSnapshot(node, p, text.FilesMissing.With(node.Name))
		case !awaitsCleanup(p):
			continue
		case p.State == logv1.SnapshotState_SNAPSHOT_STATE_DELETING:
			tx.dropSnapshot(node, p, text.HostDeletedIt.With())
		default: // a failed snapshot keeps its record, but no space
			tx.accountSnapshot(node, p, -1)
			p = clone(p)
			p.DiskMib = 0
			tx.putRecord(snapshotKey(p.Name), p)
		}
	}
}

// observeSnapshots records the results of a VM's snapshot orders, and reports whether there were new
// ones. The caller must store the modified node.
func (tx *tx) observeSnapshots(node *logv1.Node, vm *logv1.VM, o *logv1.Observation) (news bool) {
	for _, r := range o.Snapshots {
		name, ok := tx.idx.SnapshotsByNode.Get(sortKey(node.Id) + r.Uid)
		old := tx.Snapshot(name)
		if !ok || old.State != logv1.SnapshotState_SNAPSHOT_STATE_CREATING || old.VmUid != vm.Uid {
			continue
		}
		news = true
		if r.Image == nil {
			tx.failSnapshot(node, old, r.Message)
			continue
		}
		p := tx.markSnapshotReady(node, old, r.Image)
		tx.addEvent(vocab.EventSnapshotTaken, vm.Name, node.Name, text.SnapshotTaken.With(p.Name, p.DiskMib))
	}
	return news
}

// failSnapshot marks a snapshot as FAILED, so its host removes the files. The caller must store the
// modified node.
func (tx *tx) failSnapshot(node *logv1.Node, p *logv1.VMSnapshot, why string) {
	p = clone(p)
	p.State = logv1.SnapshotState_SNAPSHOT_STATE_FAILED
	p.Message = why
	tx.putRecord(snapshotKey(p.Name), p)
	tx.markKeepListChanged(node)
	tx.eventBy(tx.cmd.GetPrincipal(), vocab.EventSnapshotFailed, p.Vm, p.VmUid, node.Name, text.SnapshotNote.With(p.Name, why))
}

// failPendingSnapshots fails the snapshots still to be taken of a VM on node. The caller must store
// the modified node.
func (tx *tx) failPendingSnapshots(node *logv1.Node, vm *logv1.VM) {
	for _, o := range tx.snapshotOrders(vm) {
		if name, ok := tx.idx.SnapshotsByNode.Get(sortKey(node.Id) + o.Uid); ok {
			tx.failSnapshot(node, tx.Snapshot(name), text.LeftBeforeSnapshot.With())
		}
	}
}

// checkRestorable returns a refusal unless a snapshot is ready and its host exists. With memory, the
// host must also have the same hypervisor version.
func (s *State) checkRestorable(p *logv1.VMSnapshot, memory bool) *logv1.Response {
	const no = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	node := s.Node(p.NodeId)
	switch {
	case p.State != logv1.SnapshotState_SNAPSHOT_STATE_READY:
		return refuse(no, text.SnapshotNotReady, p.Name, snapshotStateText(p.State))
	case node.GetHost() == nil:
		return refuse(no, text.SnapshotGone, p.Name, p.Node)
	case !memory, vmspec.NixBuilt(p.Spec): // a runner includes its hypervisor
		return nil
	}

	for _, f := range node.Host.GetFacts().GetHypervisors() {
		if f.Hypervisor == p.Hypervisor && f.Version != p.Image.GetVersion() {
			return refuse(no, text.SnapshotOtherVersion, p.Name, hypervisor.NameOf(p.Hypervisor), p.Image.GetVersion(), p.Node, f.Version)
		}
	}
	return nil
}

func snapshotStateText(st logv1.SnapshotState) string {
	switch st {
	case logv1.SnapshotState_SNAPSHOT_STATE_CREATING:
		return text.SnapshotStateCreating.With()
	case logv1.SnapshotState_SNAPSHOT_STATE_FAILED:
		return "failed"
	case logv1.SnapshotState_SNAPSHOT_STATE_DELETING:
		return text.SnapshotStateDeleting.With()
	}
	return "ready"
}

// restoreSnapshot reverts a VM to one of its snapshots.
func (tx *tx) restoreSnapshot(op *logv1.RestoreSnapshotOp) *logv1.Response {
	const no = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	p := tx.Snapshot(op.Name)
	if p == nil {
		return noSnapshot(op.Name)
	}
	if resp := tx.checkRestorable(p, true); resp != nil {
		return resp
	}

	vm := tx.VMByUID(p.VmUid)
	switch {
	case vm == nil || vm.Deleting:
		return refuse(no, text.SnapshotOfDeletedVM, p.Vm, p.Name)
	case vm.Placement.GetNodeId() != p.NodeId:
		if n := tx.Node(vm.Placement.GetNodeId()); n != nil {
			return refuse(no, text.SnapshotElsewhere, p.Name, p.Node, vm.Name, n.Name)
		}
		return refuse(no, text.SnapshotOfUnplacedVM, p.Name, p.Node, vm.Name)
	case record.HasOpenMigration(vm):
		return refuse(no, text.VMMoving, vm.Name)
	case vm.Placement.Leaving:
		return refuse(no, text.SnapshotOfLeavingVM, p.Name, p.Node, vm.Name)
	}
	next, resp := tx.generationOf(vm, p)
	if resp != nil {
		return resp
	}
	if resp := tx.checkRevertedVolumes(vm, p); resp != nil {
		return resp
	}

	hasMemory := p.Image.GetWhyNoMemory() == ""
	from := &logv1.RestoreFrom{Uid: p.Uid, Name: p.Name, Index: tx.index, Memory: hasMemory, NodeId: p.NodeId}
	if resp := tx.startFrom(vm, from, next); resp.Error != nil {
		return resp
	}

	node := copyNode(tx.Node(p.NodeId))
	tx.failPendingSnapshots(node, vm)
	tx.putRecord(nodeKey(node.Id), node)
	tx.addEvent(vocab.EventRestoreOrdered, vm.Name, p.Node, text.FromSnapshot.With(p.Name))
	return vmResponse(tx.VM(vm.Name))
}

// cloneSnapshot creates a VM from a snapshot. Ports, aliases and the service are omitted, because the original VM
// may use them.
func (tx *tx) cloneSnapshot(op *logv1.CloneSnapshotOp) *logv1.Response {
	p := tx.Snapshot(op.Name)
	if p == nil {
		return noSnapshot(op.Name)
	}
	if resp := tx.checkRestorable(p, op.Memory); resp != nil {
		return resp
	}
	if op.Memory && vmspec.NixBuilt(p.Spec) {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.NixCloneWithMemory, p.Name)
	}

	spec := clone(p.Spec)
	adaptNixClone(spec, p.Vm)
	tx.renameCloneVolumes(spec, op.Vm)
	spec.Service = ""
	for _, n := range spec.NetworkInterfaces() {
		n.Address = ""
		n.Mac = ""
		n.Ports = nil
		n.Aliases = nil
		if op.Memory && tx.Network(n.GetNetwork()).GetSpec().GetBridge() != "" { // a routed network drops packets with the old addresses
			return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.CloneSharesAddresses, p.Name, n.GetNetwork())
		}
	}
	return tx.createFrom(&logv1.CreateVMOp{Name: op.Vm, Spec: vmspec.AsRequest(spec)},
		&logv1.RestoreFrom{Uid: p.Uid, Name: p.Name, Index: tx.index, Memory: op.Memory, NodeId: p.NodeId, Clone: true})
}

// observeRestore clears the pending restore of vm once its host has reported it as done.
func (tx *tx) observeRestore(node *logv1.Node, vm *logv1.VM, index uint64) {
	if r := vm.Restore; r != nil && index >= r.Index {
		vm.Restore = nil
		tx.addEvent(vocab.EventVMRestored, vm.Name, node.Name, text.FromSnapshot.With(r.Name))
	}
}

// checkNoSnapshots refuses the removal of a host that still has snapshots.
func (s *State) checkNoSnapshots(n *logv1.Node) *logv1.Response {
	var names []string
	for _, p := range s.snapshotsAt(n.Id) {
		isGivenUp := p.State == logv1.SnapshotState_SNAPSHOT_STATE_FAILED || p.State == logv1.SnapshotState_SNAPSHOT_STATE_DELETING
		if p.DiskMib > 0 || !isGivenUp {
			names = append(names, p.Name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.NodeHasSnapshots, n.Name, record.DescribeNames(names))
}
