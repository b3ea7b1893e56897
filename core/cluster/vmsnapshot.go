package cluster

import (
	"crypto/sha256"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/hypervisor"
	"github.com/blixard/blixard/vmm/mark"
)

// A VM snapshot is a record in the state, and files on one host:
//
//	CREATING   requested in the VM's assignment
//	READY      the host has reported that the files are complete
//	FAILED     the host failed, or the VM left it first; the files are removed
//	DELETING   until the host has removed the files, or is removed itself
//
// Each host gets the full list of snapshots to keep (KeptSnapshots), with a revision. The host
// removes all other snapshots requested up to that revision, and reports that (applyKeepReport). Only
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
	s.idx.SnapshotsByNode.Ascend(prefix, func(key, name string) bool {
		if !strings.HasPrefix(key, prefix) {
			return false
		}
		list = append(list, s.Snapshot(name))
		return true
	})
	return list
}

// KeptSnapshots returns the uids of the snapshots that a host must keep.
func (s *State) KeptSnapshots(node uint64) (uids []string) {
	for _, snapshot := range s.snapshotsAt(node) {
		switch snapshot.State {
		case logv1.SnapshotState_SNAPSHOT_STATE_CREATING, logv1.SnapshotState_SNAPSHOT_STATE_READY:
			uids = append(uids, snapshot.Uid)
		}
	}
	return uids
}

// AwaitsKeepListReport reports whether the state would change if a host reported the keep list at revision
// kept as applied.
func (s *State) AwaitsKeepListReport(node uint64, kept uint64, missing []string) bool {
	if kept == 0 {
		return false
	}

	for _, snapshot := range s.snapshotsAt(node) {
		if !keepListCovers(snapshot, s.Node(node), kept) {
			continue
		}
		if awaitsCleanup(snapshot) || hasLostFiles(snapshot, missing) {
			return true
		}
	}
	return false
}

// keepListCovers reports whether the host's list with this revision reflects the snapshot's state. The
// current list reflects each deletion, even if a label or the host's name has changed the record since.
func keepListCovers(snapshot *logv1.VMSnapshot, host *logv1.Node, revision uint64) bool {
	if snapshot.Revision <= revision {
		return true
	}
	isCurrentList := host.GetHost().GetSnapshotRevision() <= revision
	return isCurrentList && awaitsCleanup(snapshot)
}

// hasLostFiles reports whether a READY snapshot is missing on its host. Either its files were
// removed by hand, or the cluster was restored from a backup older than its deletion.
func hasLostFiles(snapshot *logv1.VMSnapshot, missing []string) bool {
	return snapshot.State == logv1.SnapshotState_SNAPSHOT_STATE_READY && slices.Contains(missing, snapshot.Uid)
}

// awaitsCleanup reports whether a deleted or failed snapshot may still have files on its host.
func awaitsCleanup(snapshot *logv1.VMSnapshot) bool {
	if snapshot.State == logv1.SnapshotState_SNAPSHOT_STATE_FAILED {
		return snapshot.DiskMib > 0
	}
	return snapshot.State == logv1.SnapshotState_SNAPSHOT_STATE_DELETING
}

// snapshotRequests returns the snapshots still to be taken of a VM, oldest first.
func (s *State) snapshotRequests(vm *logv1.VM) (list []*logv1.SnapshotRequest) {
	prefix := vm.Uid + "/"
	s.idx.SnapshotRequests.Ascend(prefix, func(key, name string) bool {
		if !strings.HasPrefix(key, prefix) { // see snapshotRequestKey
			return false
		}
		snapshot := s.Snapshot(name)
		list = append(list, &logv1.SnapshotRequest{
			Uid:            snapshot.Uid,
			SpecGeneration: snapshot.SpecGeneration,
			Kernel:         bootspec.KernelIDOf(snapshot.Spec),
		})
		return true
	})
	return list
}

// snapshotRequestKey returns the key of a snapshot in idx.SnapshotRequests, which sorts the requests of each VM by age.
func snapshotRequestKey(snapshot *logv1.VMSnapshot) string {
	created := uint64(snapshot.CreateTime.GetSeconds())
	return snapshot.VmUid + "/" + sortKey(created) + snapshot.Uid
}

func (s *State) reindexSnapshot(old, next *logv1.VMSnapshot) {
	if old != nil {
		s.idx.SnapshotsByNode.Delete(sortKey(old.NodeId) + old.Uid)
		s.idx.SnapshotRequests.Delete(snapshotRequestKey(old))
	}
	if next != nil {
		s.idx.SnapshotsByNode.Set(sortKey(next.NodeId)+next.Uid, next.Name)
		if next.State == logv1.SnapshotState_SNAPSHOT_STATE_CREATING {
			s.idx.SnapshotRequests.Set(snapshotRequestKey(next), next.Name)
		}
	}
}

// createSnapshot reserves space for a snapshot of a VM, and tells the VM's host to take it.
func (tx *tx) createSnapshot(op *logv1.CreateSnapshotOp) *logv1.Response {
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
	if resp := tx.checkReadyForSnapshot(vm); resp != nil {
		return resp
	}
	spec, resp := tx.specForSnapshot(vm)
	if resp != nil {
		return resp
	}

	if isChangingKernel(vm, spec) {
		return refuseSnapshotOf(vm, text.ChangesKernel.With(), text.WaitUntilRunning.With())
	}

	node := copyNode(tx.Node(vm.Placement.NodeId))
	neededMiB := tx.snapshotReservation(spec)
	capacityMiB := node.Host.GetFacts().GetCapacity().GetDiskMib()
	freeMiB := unreservedDiskMiB(capacityMiB, node.Host.GetAllocated().GetDiskMib())
	if neededMiB > freeMiB {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.NoRoomForSnapshot, op.Vm, neededMiB, node.Name, freeMiB)
	}

	specHash := sha256.Sum256(logv1.Encode(spec))
	snapshot := &logv1.VMSnapshot{
		Name:           op.Name,
		Uid:            tx.uidOfEntry(),
		Vm:             vm.Name,
		VmUid:          vm.Uid,
		Project:        access.ProjectOfVM(tx.State, vm),
		Spec:           spec,
		SpecGeneration: vm.Status.SpecGeneration,
		SpecHash:       specHash[:],
		NodeId:         node.Id,
		Node:           node.Name,
		State:          logv1.SnapshotState_SNAPSHOT_STATE_CREATING,
		Hypervisor:     vm.Placement.Hypervisor,
		DiskMib:        neededMiB,
		CreateTime:     tx.wallTime(),
		Incarnation:    vm.Placement.Incarnation,
		Volumes:        tx.volumesToSave(vm, spec),

		DesiredContainers: desiredContainersFor(spec, vm.DesiredContainers, nil),
	}
	snapshot.Pins, snapshot.Runner = tx.buildOf(vm, snapshot.SpecGeneration)

	tx.addReferences(record.InputArtifacts(spec, snapshot.Pins), +1)
	tx.accountSnapshot(node, snapshot, +1)
	tx.putRecord(snapshotKey(snapshot.Name), snapshot)
	tx.putRecord(nodeKey(node.Id), node)

	tx.addSessionItem(&logv1.SessionItem{Snapshot: snapshot.Name, Uid: snapshot.Uid})
	tx.addEvent(vocab.EventSnapshotRequested, vm.Name, node.Name, text.SnapshotRequested.With(snapshot.Name))
	return snapshotResponse(snapshot)
}

// checkReadyForSnapshot returns a refusal unless a VM supports snapshots, and has a guest that stays on its host.
func (s *State) checkReadyForSnapshot(vm *logv1.VM) *logv1.Response {
	if why := s.whyNoSnapshot(vm); why != "" {
		return refuseSnapshotOf(vm, why, "")
	}
	if refusal := s.checkNotBusy(vm, toSnapshot); refusal != nil {
		return refusal
	}

	phase := vm.GetStatus().GetPhase()
	hasGuest := phase == logv1.Phase_PHASE_RUNNING || phase == logv1.Phase_PHASE_PAUSED
	shouldRun := vm.Placement != nil && vm.Run
	switch {
	case !shouldRun || !hasGuest:
		return refuseSnapshotOf(vm, text.DoesNotRun.With(), text.StartAndWait.With(vm.Name))
	case bootspec.IsPod(vm.Spec) && awaitsNewestSpec(vm, vm.Status.SpecGeneration): // its desired states are those for the next guest
		return refuseSnapshotOf(vm, text.IsAboutToRestart.With(), text.WaitUntilRunning.With())
	}
	return nil
}

// specForSnapshot returns the spec that the guest of a VM runs with, which may not be the newest, or a refusal.
func (s *State) specForSnapshot(vm *logv1.VM) (*blixardv1.VMSpec, *logv1.Response) {
	if vm.Status.SpecGeneration == vm.SpecGeneration {
		return vm.Spec, nil
	}

	running := generationNumbered(s.History(vm.Name), vm.Status.SpecGeneration)
	if running == nil {
		return nil, refuseSnapshotOf(vm, text.SpecForgotten.With(), text.RestartFirst.With(vm.Name))
	}
	if why := vmspec.WhyNoSnapshot(running.Spec); why != "" {
		return nil, refuseSnapshotOf(vm, text.RunningSpecCannot.With(why), text.RestartFirst.With(vm.Name))
	}
	return running.Spec, nil
}

func refuseSnapshotOf(vm *logv1.VM, why, advice string) *logv1.Response {
	return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.CannotSnapshot, vm.Name, why, advice)
}

func snapshotResponse(p *logv1.VMSnapshot) *logv1.Response {
	return &logv1.Response{Result: &logv1.Response_Snapshot{Snapshot: p}}
}

// whyNoSnapshot returns why a VM does not support snapshots, or "".
func (s *State) whyNoSnapshot(vm *logv1.VM) string {
	if why := vmspec.WhyNoSnapshot(vm.Spec); why != "" {
		return why
	}

	// The placement also has the devices of an older spec that still runs.
	if len(vm.Spec.GetDevices()) > 0 || len(vm.Placement.GetDevices()) > 0 {
		return text.DevicesKeepState.With()
	}
	if paths := vm.Runner.GetHostShares(); len(paths) > 0 {
		return text.SnapshotOfOtherStorage.With(paths[0])
	}
	return s.whyUnsupported(vm, snapshotCapability)
}

// accountSnapshot adds a snapshot's disk space times sign (+1 or -1) to the allocation of node.
func (s *State) accountSnapshot(node *logv1.Node, snapshot *logv1.VMSnapshot, sign int64) {
	if node.GetHost() != nil {
		record.ReserveDisk(node, sign*int64(snapshot.DiskMib))
	}
}

func noSnapshot(name string) *logv1.Response {
	return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.SnapshotNotFound, name)
}

// vmsStartingFrom returns the VMs with a pending restore from a snapshot, including clones.
func (s *State) vmsStartingFrom(uid string) (list []*logv1.VM) {
	prefix := uid + "/"
	s.idx.Restores.Ascend(prefix, func(key, name string) bool {
		if !strings.HasPrefix(key, prefix) {
			return false
		}
		list = append(list, s.VM(name))
		return true
	})
	return list
}

// cancelRestore returns a copy of vm without its pending restore, and true. A VM whose snapshot is
// lost then starts from its own disks. If there is nothing to cancel, the result is vm and false.
func (tx *tx) cancelRestore(vm *logv1.VM, node *logv1.Node, why *text.Template) (*logv1.VM, bool) {
	// A clone has no disks of its own yet, so it would start from empty ones.
	restore := vm.Restore
	if restore == nil || restore.Clone {
		return vm, false
	}

	vm = copyVM(vm)
	vm.Restore = nil
	tx.addEvent(vocab.EventRestoreLost, vm.Name, node.Name, why.With(restore.Name))
	return vm, true
}

// deleteSnapshot tells the host of a snapshot to remove the files.
func (tx *tx) deleteSnapshot(op *logv1.DeleteSnapshotOp) *logv1.Response {
	old := tx.Snapshot(op.Name)
	if old == nil {
		return noSnapshot(op.Name)
	}

	if old.State == logv1.SnapshotState_SNAPSHOT_STATE_DELETING {
		return snapshotResponse(old)
	}
	if resp := tx.checkSnapshotUnused(old); resp != nil {
		return resp
	}

	snapshot := clone(old)
	snapshot.State = logv1.SnapshotState_SNAPSHOT_STATE_DELETING
	tx.putRecord(snapshotKey(snapshot.Name), snapshot)

	// A removed host will never report that the files are gone.
	if tx.Node(snapshot.NodeId).GetHost() == nil {
		tx.dropSnapshot(nil, snapshot, text.HostRemoved.With())
	}

	mark.ReachIf(old.State == logv1.SnapshotState_SNAPSHOT_STATE_CREATING, "snapshots: a snapshot is deleted while it is taken")
	return snapshotResponse(snapshot)
}

// checkSnapshotUnused returns a refusal if a VM is still to start from a snapshot.
func (s *State) checkSnapshotUnused(snapshot *logv1.VMSnapshot) *logv1.Response {
	var names []string
	for _, vm := range s.vmsStartingFrom(snapshot.Uid) {
		names = append(names, vm.Name)
	}
	if len(names) == 0 {
		return nil
	}
	mark.Reach("snapshots: a user deletes a snapshot from which a VM starts")
	return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.SnapshotInUse, snapshot.Name, record.DescribeNames(names))
}

// dropSnapshot deletes the record of a snapshot whose files are gone. If node is not nil, its
// allocation is reduced and the caller stores it.
func (tx *tx) dropSnapshot(node *logv1.Node, snapshot *logv1.VMSnapshot, why string) {
	tx.accountSnapshot(node, snapshot, -1)
	tx.addReferences(record.InputArtifacts(snapshot.Spec, snapshot.Pins), -1)
	tx.deleteRecord(snapshotKey(snapshot.Name))
	tx.addTombstone(&logv1.Removed{Kind: logv1.Kind_KIND_SNAPSHOT, Uid: snapshot.Uid, Name: snapshot.Name})

	message := text.SnapshotNote.With(snapshot.Name, why)
	tx.eventBy(tx.cmd.GetPrincipal(), vocab.EventSnapshotDeleted, snapshot.Vm, snapshot.VmUid, snapshot.Node, message)
}

// loseSnapshots deletes the snapshots of a removed node.
func (tx *tx) loseSnapshots(node *logv1.Node) {
	for _, snapshot := range tx.snapshotsAt(node.Id) {
		for _, old := range tx.vmsStartingFrom(snapshot.Uid) {
			vm, isCancelled := tx.cancelRestore(old, node, text.RestoreHostLost)
			if isCancelled {
				tx.putRecord(vmKey(vm.Name), vm)
			}
		}
		tx.dropSnapshot(nil, snapshot, text.HostRemoved.With())
	}
}

// applyKeepReport handles a host's report that it has applied the keep list at revision. Removed
// snapshots release their space, and missing ones fail. The caller must store the modified node.
func (tx *tx) applyKeepReport(node *logv1.Node, revision uint64, missing []string) {
	for _, snapshot := range tx.snapshotsAt(node.Id) {
		// A snapshot that was missing at that revision may have become ready since.
		if !keepListCovers(snapshot, node, revision) {
			continue
		}

		tx.runTask(task{kind: SnapshotsTask}, func() {
			switch {
			case hasLostFiles(snapshot, missing):
				tx.failMissingSnapshot(node, snapshot)
			case awaitsCleanup(snapshot):
				tx.releaseSnapshotSpace(node, snapshot)
			}
		})
	}
}

// failMissingSnapshot fails a snapshot whose files are missing, and cancels the reverts to it. The caller must store
// the modified node.
func (tx *tx) failMissingSnapshot(node *logv1.Node, snapshot *logv1.VMSnapshot) {
	for _, old := range tx.vmsStartingFrom(snapshot.Uid) {
		vm, isCancelled := tx.cancelRestore(old, node, text.RestoreFilesLost)
		if isCancelled {
			mark.Reach("snapshots: the files are lost during a revert")
			tx.putRecord(vmKey(vm.Name), vm)
		}
	}
	tx.failSnapshot(node, snapshot, text.FilesMissing.With(node.Name))
}

// releaseSnapshotSpace records that the files of a deleted or failed snapshot are gone. The caller must store the modified node.
func (tx *tx) releaseSnapshotSpace(node *logv1.Node, snapshot *logv1.VMSnapshot) {
	if snapshot.State == logv1.SnapshotState_SNAPSHOT_STATE_DELETING {
		tx.dropSnapshot(node, snapshot, text.HostDeletedIt.With())
		return
	}

	// A failed snapshot keeps its record, which shows the reason.
	tx.accountSnapshot(node, snapshot, -1)
	snapshot = clone(snapshot)
	snapshot.DiskMib = 0
	tx.putRecord(snapshotKey(snapshot.Name), snapshot)
}

// observeSnapshots records the results of a VM's snapshot requests. The caller must store the modified node.
func (tx *tx) observeSnapshots(node *logv1.Node, vm *logv1.VM, observed *logv1.Observation) {
	for _, result := range observed.Snapshots {
		name, isOnNode := tx.idx.SnapshotsByNode.Get(sortKey(node.Id) + result.Uid)
		if !isOnNode {
			continue
		}

		// The result may be recorded already, or a user may have deleted the snapshot in the meantime.
		old := tx.Snapshot(name)
		isRequested := old.State == logv1.SnapshotState_SNAPSHOT_STATE_CREATING && old.VmUid == vm.Uid
		if !isRequested {
			continue
		}

		if result.Image == nil {
			tx.failSnapshot(node, old, result.Message)
			continue
		}
		ready := tx.markSnapshotReady(node, old, result.Image)
		tx.addEvent(vocab.EventSnapshotTaken, vm.Name, node.Name, text.SnapshotTaken.With(ready.Name, ready.DiskMib))
	}
}

// failSnapshot marks a snapshot as FAILED, so its host removes the files.
func (tx *tx) failSnapshot(node *logv1.Node, snapshot *logv1.VMSnapshot, why string) {
	snapshot = clone(snapshot)
	snapshot.State = logv1.SnapshotState_SNAPSHOT_STATE_FAILED
	snapshot.Message = why
	tx.putRecord(snapshotKey(snapshot.Name), snapshot)

	message := text.SnapshotNote.With(snapshot.Name, why)
	tx.eventBy(tx.cmd.GetPrincipal(), vocab.EventSnapshotFailed, snapshot.Vm, snapshot.VmUid, node.Name, message)
}

// failPendingSnapshots fails the snapshots still to be taken of a VM on node.
func (tx *tx) failPendingSnapshots(node *logv1.Node, vm *logv1.VM) {
	for _, request := range tx.snapshotRequests(vm) {
		if name, isOnNode := tx.idx.SnapshotsByNode.Get(sortKey(node.Id) + request.Uid); isOnNode {
			tx.failSnapshot(node, tx.Snapshot(name), text.LeftBeforeSnapshot.With())
		}
	}
}

// checkRestorable returns a refusal unless a snapshot is ready and its host exists. With memory, the
// host must also have the same hypervisor version.
func (s *State) checkRestorable(snapshot *logv1.VMSnapshot, withMemory bool) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	if snapshot.State != logv1.SnapshotState_SNAPSHOT_STATE_READY {
		return refuse(code, text.SnapshotNotReady, snapshot.Name, snapshotStateText(snapshot.State))
	}
	node := s.Node(snapshot.NodeId)
	if node.GetHost() == nil {
		return refuse(code, text.SnapshotGone, snapshot.Name, snapshot.Node)
	}

	// Only the memory depends on the version of the hypervisor. A Nix runner includes its own hypervisor.
	if !withMemory || vmspec.NixBuilt(snapshot.Spec) {
		return nil
	}

	savedVersion := snapshot.Image.GetVersion()
	for _, installed := range node.Host.GetFacts().GetHypervisors() {
		if installed.Hypervisor == snapshot.Hypervisor && installed.Version != savedVersion {
			name := hypervisor.NameOf(snapshot.Hypervisor)
			return refuse(code, text.SnapshotOtherVersion, snapshot.Name, name, savedVersion, snapshot.Node, installed.Version)
		}
	}
	return nil
}

func snapshotStateText(state logv1.SnapshotState) string {
	switch state {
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
	const withMemory = true
	snapshot := tx.Snapshot(op.Name)
	if snapshot == nil {
		return noSnapshot(op.Name)
	}
	if resp := tx.checkRestorable(snapshot, withMemory); resp != nil {
		return resp
	}

	vm := tx.VMByUID(snapshot.VmUid)
	if resp := tx.checkVMIsBesideSnapshot(vm, snapshot); resp != nil {
		return resp
	}
	next, resp := tx.generationOf(vm, snapshot)
	if resp != nil {
		return resp
	}
	if resp := tx.checkRevertedVolumes(vm, snapshot); resp != nil {
		return resp
	}

	hasMemory := snapshot.Image.GetWhyNoMemory() == ""
	from := &logv1.RestoreFrom{
		Uid:    snapshot.Uid,
		Name:   snapshot.Name,
		Index:  tx.index,
		Memory: hasMemory,
		NodeId: snapshot.NodeId,

		Deletion: record.NewDeletion(tx.Settings(), logv1.DeletionCause_DELETION_CAUSE_REVERTED, vm.Project),
	}
	if resp := tx.startFrom(vm, from, next); resp.Error != nil {
		return resp
	}

	// The revert ends the guest of which other snapshots were still to be taken.
	node := copyNode(tx.Node(snapshot.NodeId))
	tx.failPendingSnapshots(node, vm)
	tx.putRecord(nodeKey(node.Id), node)

	tx.addEvent(vocab.EventRestoreRequested, vm.Name, snapshot.Node, text.FromSnapshot.With(snapshot.Name))
	return vmResponse(tx.VM(vm.Name))
}

// checkVMIsBesideSnapshot returns a refusal unless a VM, which may be nil, is and stays on the host with the files of a snapshot.
func (s *State) checkVMIsBesideSnapshot(vm *logv1.VM, snapshot *logv1.VMSnapshot) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	if vm == nil || vm.Deleting {
		return refuse(code, text.SnapshotOfDeletedVM, snapshot.Vm, snapshot.Name)
	}

	if vm.Placement.GetNodeId() != snapshot.NodeId {
		host := s.Node(vm.Placement.GetNodeId())
		if host == nil {
			return refuse(code, text.SnapshotOfUnplacedVM, snapshot.Name, snapshot.Node, vm.Name)
		}
		return refuse(code, text.SnapshotElsewhere, snapshot.Name, snapshot.Node, vm.Name, host.Name)
	}

	mark.ReachIf(record.HasOpenMigration(vm), "snapshots: a user reverts a VM that is moving")
	return s.checkNotBusy(vm, toRevert)
}

// cloneSnapshot creates a VM from a snapshot.
func (tx *tx) cloneSnapshot(op *logv1.CloneSnapshotOp) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	snapshot := tx.Snapshot(op.Name)
	if snapshot == nil {
		return noSnapshot(op.Name)
	}
	if resp := tx.checkRestorable(snapshot, op.Memory); resp != nil {
		return resp
	}
	if op.Memory && vmspec.NixBuilt(snapshot.Spec) {
		return refuse(code, text.NixCloneWithMemory, snapshot.Name)
	}
	moved := snapshot.Spec.GetFlake().GetInterfaceChanges().GetMovedTaps()
	if len(moved) > 0 && tx.VM(snapshot.Vm).GetUid() == snapshot.VmUid {
		return refuse(code, text.CloneOfMovedTap, snapshot.Name, snapshot.Vm, moved[0].Tap)
	}

	spec := clone(snapshot.Spec)
	adaptNixClone(spec, snapshot.Vm)
	tx.renameCloneVolumes(spec, op.Vm)
	vmspec.DropIdentity(spec)

	for _, nic := range spec.NetworkInterfaces() {
		// With its memory, the guest keeps the old addresses. A routed network drops such packets, but a bridge doesn't.
		isBridged := tx.Network(nic.GetNetwork()).GetSpec().GetBridge() != ""
		if op.Memory && isBridged {
			return refuse(code, text.CloneSharesAddresses, snapshot.Name, nic.GetNetwork())
		}
	}

	from := &logv1.RestoreFrom{
		Uid:    snapshot.Uid,
		Name:   snapshot.Name,
		Index:  tx.index,
		Memory: op.Memory,
		NodeId: snapshot.NodeId,
		Clone:  true,
	}
	return tx.createFrom(&logv1.CreateVMOp{Name: op.Vm, Spec: vmspec.AsRequest(spec)}, from)
}

// observeRestore clears the pending restore of vm once its host has reported it as done.
func (tx *tx) observeRestore(node *logv1.Node, vm *logv1.VM, reportedIndex uint64) {
	// A lower index is the report of an earlier restore.
	restore := vm.Restore
	if restore == nil || reportedIndex < restore.Index {
		mark.ReachIf(restore != nil && reportedIndex != 0, "snapshots: an earlier revert is reported during a later one")
		return
	}

	vm.DesiredContainers = tx.assignedContainers(vm)
	vm.Restore = nil
	tx.addEvent(vocab.EventVMRestored, vm.Name, node.Name, text.FromSnapshot.With(restore.Name))
}

// checkNoSnapshots refuses the removal of a host that still has snapshots.
func (s *State) checkNoSnapshots(node *logv1.Node) *logv1.Response {
	var names []string
	for _, snapshot := range s.snapshotsAt(node.Id) {
		state := snapshot.State
		isGivenUp := state == logv1.SnapshotState_SNAPSHOT_STATE_FAILED || state == logv1.SnapshotState_SNAPSHOT_STATE_DELETING
		mayHaveFiles := !isGivenUp || snapshot.DiskMib > 0
		if mayHaveFiles {
			names = append(names, snapshot.Name)
		}
	}

	if len(names) == 0 {
		return nil
	}
	return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.NodeHasSnapshots, node.Name, record.DescribeNames(names))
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
