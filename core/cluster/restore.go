package cluster

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/member"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
)

// # Restores
//
// A backup can't show what has happened since it was taken. So a restore relies on nothing that may have changed, and
// overwrites no file. docs/spec/restore.md and docs/spec/backup.md have the commands and the rare cases.
//
// # The restore of a cluster
//
// The restore starts the cluster's next generation from a saved state. The cluster keeps what its users have requested,
// and forgets where things are:
//
//	VMs       lose their hosts, and wait for an operator's confirmation (recovery.go)
//	volumes   lose their files, and are unlocated until one is chosen (locate.go), or a backup is (populate.go)
//	nodes     lose their votes and epochs, and rejoin without instances (readmit.go)
//	users     wait for a review, because some may have been revoked since (review.go)
//
// Suppose that the state is saved at 02:00, while db runs on n2 with copies of its disk on n2 and n3. At 09:00 db moves to
// n3, and at 10:00 all servers are lost. At 11:00 an operator restores the state on n4. That state places db on n2, but
// starting it there could run it twice, and on an outdated disk. No wait would help, because even the length of leases may
// have changed since 02:00. So db has no host, and its volume is unlocated.
//
// At 11:05 n2 and n3 rejoin. Each ends its guests first, and then reports its files. At 11:10 the operator confirms that
// the other old machines are off, and that none has joined after the backup. The labels of the files show that n3 has
// written last, so that file becomes the volume, and db can start. If n3 had not returned, the volume would wait until the
// operator accepts the file on n2, a backup, or an empty disk.
//
// # The restore of data
//
// VMs and volumes return from a backup in two steps, so that a restore which fails leaves their data as they were
// (backup_restore.go):
//
//	StageVolumesOp ──► a server populates the staged volumes ──► RestoreBackupOp
//	                      │                                         gives them their names, and orphans the old volumes
//	                      └──► the session ends, and they are deleted, or kept for the next attempt
//
// Suppose that a user restores db, which runs on n2, at 14:00. The server n1 stages a volume with a new uid on n2, and fills it
// while db keeps running. At 14:20 n1 stops db, and waits until n2 has confirmed that. One entry then gives the staged volume
// the name of the disk, and db the spec of the backup. n1 starts db again, and n2 keeps the old file as an orphaned disk. If
// n1 had failed at 14:10, db would still run with its old data.
//
// # Invariants
//
//  1. A restored cluster begins with a higher generation, in which no VM or volume has a host, and no epoch is active. Only
//     the deletion of a volume continues. Asserted by RestoredStateViolation, and a violation refuses the restore.
//  2. No VM of the backup is placed before an operator has confirmed that each old machine has rejoined or stays off, and
//     no VM is placed with a volume that is unlocated or unpopulated. Asserted by restoreViolation and earlyPlacementViolation.
//  3. An unlocated volume gets a file only after that confirmation, and by itself only if no machine's report is missing.
//     Only an operator gives its files up. Asserted by locatingViolation.
//  4. A machine ends its instances before it restores or rejoins, and takes no message of another generation. The file that
//     is chosen without an operator is the newest that exists. This spans machines, so only the simulator sees a violation
//     (checkers "instances" and "volumes").
//  5. A staged volume gets its name only when its host has reported all its data. Asserted by stagingViolation.
//  6. No volume is exchanged under a guest that may run. Asserted by exchangeViolation.
//  7. The files of a replaced volume stay on their hosts. The state has no record of them, so only the simulator sees a
//     violation (checker "volumes").

// RestoreGap is added to the revision of a backup, to exceed every revision that the old generation
// can have reached.
const RestoreGap = 1 << 32

// NextGeneration returns the number of the generation that a restore begins: the second in
// which it happens. Two restores from the same backup must not give out the same uids: hosts
// would take the disks of one VM for those of another.
func (s *State) NextGeneration(wallTime int64) uint64 {
	wallSeconds := uint64(max(wallTime, 0)) / record.Second
	return max(s.meta.Generation+1, wallSeconds) // the number rises even if the clock is wrong
}

// earlierGeneration returns the generation from whose backup this one was restored.
func (s *State) earlierGeneration() uint64 {
	if n := len(s.meta.GetKnown()); n > 0 {
		return s.meta.Known[n-1].Generation
	}
	return 0
}

// restoreCluster turns the state of a backup into the first state of the next generation.
func (tx *tx) restoreCluster(op *logv1.RestoreOp) *logv1.Response {
	tx.beginGeneration()

	// A real restore must succeed despite a known bug, so its tasks stay set aside. A trial must keep no old node.
	if retirement := tx.setAsideBy(task{kind: RetirementTask}); retirement != nil && op.Trial != nil {
		tx.deleteRecord(bugKey(retirement))
	}
	if len(tx.Authority().GetSecretId()) > 0 {
		tx.putRecord(caKey, member.RestoreAuthority(tx.Authority()))
	}

	// An invitation may have been spent since the backup.
	tx.deleteTokens(func(t *logv1.Token) bool {
		return t.Kind != logv1.TokenKind_TOKEN_KIND_API
	})

	// Each server announces the files that it still has.
	for _, artifact := range slices.Collect(tx.Artifacts) {
		artifact = clone(artifact)
		artifact.Nodes = nil
		tx.putRecord(artifactKey(artifact.Digest), artifact)
	}

	// The volumes come first, so that the end of a VM's deletion tells no host to delete a file.
	for _, volume := range slices.Collect(tx.Volumes) {
		tx.resetVolume(volume)
	}
	tx.orphanTemporaryVolumes()

	allVMs := func(yield func(*logv1.VM) bool) { tx.VMs("", yield) }
	for _, vm := range slices.Collect(allVMs) {
		tx.resetVM(copyVM(vm))
	}
	for _, listed := range slices.Collect(tx.Nodes) {
		newest := tx.Node(listed.Id) // the loop may have stored a newer record
		tx.resetNode(clone(newest), op)
	}

	backupRevision := tx.index - RestoreGap
	tx.addEvent(vocab.EventClusterRestored, "", op.Node.GetName(), text.ClusterRestored.With(tx.meta.Generation, backupRevision))

	resp := tx.admitRestorer(op)
	if resp.Error != nil {
		return resp
	}
	if op.Trial != nil {
		return cmp.Or(tx.beginTrial(op.Trial, resp.GetNode()), resp)
	}
	tx.suspendAccess(op)
	return resp
}

// admitRestorer makes the node that restores the cluster its first server.
func (tx *tx) admitRestorer(op *logv1.RestoreOp) *logv1.Response {
	if op.NodeId == 0 {
		return tx.trustFounder(tx.addNode(op.Node))
	}

	readmit := &logv1.ReadmitOp{NodeId: op.NodeId, Generation: tx.earlierGeneration(), Node: op.Node}
	return tx.trustFounder(tx.readmitNode(readmit))
}

// beginGeneration changes Meta for a restore.
func (tx *tx) beginGeneration() {
	meta := tx.meta
	backup := &logv1.KnownHistory{Generation: meta.Generation, Revision: tx.index - RestoreGap}
	meta.Known = append(slices.Clone(meta.Known), backup)
	meta.Generation = tx.NextGeneration(tx.cmd.GetWallTime())
	meta.Restored = tx.index
	meta.Recovery = tx.newRecovery()

	meta.Voters = nil
	meta.Learners = nil
	meta.VoterVacancies = 0

	// Watchers and hosts may have seen changes that are now lost, so they must start over.
	meta.RemovedFloor = tx.index
	meta.EventFloor = tx.index
	meta.NetworkRevision = tx.index
}

// newRecovery returns the steps after a restore of this state, which may itself be in the middle of a restore.
func (s *State) newRecovery() *logv1.Recovery {
	mark.ReachIf(s.AwaitsConfirmation(), "restores: a state is restored that is itself in the middle of a restore")
	earlier := s.meta.Recovery
	recovery := &logv1.Recovery{LacksReports: earlier.GetLacksReports() && s.HasUnlocatedVolumes()}

	// A machine that has not rejoined since the earlier restore may still run VMs, even if it has no record.
	for _, n := range earlier.GetOldMachines() {
		if s.Node(n.Id) == nil {
			recovery.OldMachines = append(recovery.OldMachines, n)
		}
	}

	for n := range s.Nodes {
		machine := &logv1.Node{Id: n.Id, Name: n.Name, Address: n.Address, Key: n.Key, Server: n.Server}
		recovery.OldMachines = append(recovery.OldMachines, machine)
	}
	return recovery
}

// resetVolume starts locating a volume. A deletion continues instead, because nothing can have undone it.
func (tx *tx) resetVolume(v *logv1.ClusterVolume) {
	if v.IsDeleting() {
		mark.Reach("restores: the state was saved during the deletion of a volume")
		return
	}

	edit := tx.copyView().Edit(v)
	edit.StartLocating(tx.earlierGeneration())
	tx.storeEdit(edit)

	if v.IsReplaced() { // no VM will use it again, so its file becomes an orphan
		tx.forgetVolume(edit.Volume)
	}
}

// orphanTemporaryVolumes drops the unlocated volumes of sessions. A VM may have made such a volume permanent since
// the backup, so the end of its session must not delete the file. The session also forgets the volume, because
// an operator may accept that file, with its uid, as the disk of another record.
func (tx *tx) orphanTemporaryVolumes() {
	isVolume := func(item *logv1.SessionItem) bool { return item.Volume != "" }
	for _, old := range slices.Collect(tx.Sessions) {
		if !slices.ContainsFunc(old.Items, isVolume) {
			continue
		}

		session := clone(old)
		session.Items = nil
		for _, item := range old.Items {
			if isVolume(item) {
				tx.removeItem(item)
			}
			isDropped := isVolume(item) && tx.VolumeByUID(item.Uid) == nil // a temporary VM may still hold it
			if !isDropped {
				session.Items = append(session.Items, item)
			}
		}
		tx.putRecord(sessionKey(session.Id), session)
	}
}

// resetVM takes a VM off its hosts, and ends all that was under way there. The copy vm is modified, and then stored or deleted.
func (tx *tx) resetVM(vm *logv1.VM) {
	mark.ReachIf(record.IsMigrating(vm), "restores: the state was saved while a VM moved")
	for _, side := range sidesOf(vm) {
		if side.p == nil {
			continue
		}
		host := copyNode(tx.Node(side.p.NodeId))
		record.Release(host, side.p)
		tx.failPendingSnapshots(host, vm)
		tx.putRecord(nodeKey(host.Id), host)
	}

	vm.Migration = nil

	// A one-off may have begun since the state was saved, even if it had no host then.
	if tx.interruptOneOff(vm, text.ClusterWasRestored.With()) {
		tx.deleteAfterEnd(vm)
	}
	if vm.Deleting {
		tx.dropVM(vm)
		return
	}

	vm.Placement = nil
	vm.CopyNodes = nil
	vm.HostLoss = nil
	vm.RestartMark = nil
	vm.AwaitsRestoredDisks = true
	vm.Deallocated = !record.NeedsHost(vm)
	dropOldHolds(vm)

	// The VM may have run and moved since, so its originals count as outdated, and locating its disks decides about its host.
	if len(vm.Importing) > 0 {
		tx.completeImports(vm)
		tx.recordShares(vm)
	}
	if vm.TakeOver != "" && len(tx.OwnVolumes(vm)) > 0 {
		vm.TakeOver = ""
		tx.recordShares(vm)
	}

	// A revert may have happened since, and must not happen twice. A clone may have nothing else to start from.
	if !vm.Restore.GetClone() {
		mark.ReachIf(vm.Restore != nil, "restores: the state was saved during a revert")
		vm.Restore = nil
	}
	tx.withdrawKernel(vm)

	switch {
	case record.NeedsHost(vm):
		vm.Status = nil
		tx.setPhase(vm, logv1.Phase_PHASE_PENDING, vocab.RestoreUnconfirmed, text.RestoreUnconfirmed.With())
	case !vm.Run:
		vm.Status = nil
		tx.setPhase(vm, logv1.Phase_PHASE_STOPPED, vocab.Released, text.ClusterWasRestored.With())
	}
	tx.putRecord(vmKey(vm.Name), vm)
}

// resetNode ends the vote and the epoch of a node. node must be a copy, and is stored or deleted.
func (tx *tx) resetNode(node *logv1.Node, op *logv1.RestoreOp) {
	// Only hosts, which may have disks, and the node that restores the cluster keep their records.
	isRestorer := node.Id == op.NodeId
	if node.Host == nil && !isRestorer {
		tx.deleteNodeRecord(node.Id)
		return
	}

	node.Server = logv1.ServerState_SERVER_STATE_UNSPECIFIED
	node.Start = 0
	node.Absence = nil
	if node.Lost { // the record has only waited for its VMs
		tx.releaseLost(node)
		return
	}
	if node.Host != nil {
		tx.resetHost(node.Host)
	}

	// The same machine may restore the cluster as a new node.
	if node.Name == op.Node.GetName() && !isRestorer {
		node.Name = tx.freeName(node.Name, fmt.Sprintf("-gen%d", tx.earlierGeneration()))
		tx.propagateNodeName(node)
	}
	tx.putRecord(nodeKey(node.Id), node)
}

// resetHost marks a host as unresponsive and its inventory as pending, and ends its epoch.
func (tx *tx) resetHost(host *logv1.HostState) {
	host.InventoryPending = true
	host.OrphanVolumes = nil
	host.Shutdown = nil

	// The host's lists may be newer than the backup.
	host.Revision = tx.index
	host.WithdrawnRevision = tx.index
	host.SnapshotRevision = tx.index
	host.RootRevision = tx.index

	if host.Epoch == 0 {
		return
	}

	// The epoch has no placements for a fence to wait for, so the next one can begin at once.
	host.EpochState = logv1.EpochState_EPOCH_STATE_FENCED_LONG
	host.Suspect = true
	host.Off = false
	host.Lapsed = false
	host.FenceGraceUntil = 0
	host.SilentSince = tx.wallTime()
	host.SilentEarlier = false
	host.WindowStart = nil
	host.LivenessRevision = tx.index
	member.ForgetRefusal(host)
}

// propagateNodeName copies a node's new name into its placements, volumes and snapshots.
func (tx *tx) propagateNodeName(node *logv1.Node) {
	for _, vm := range tx.placedOn(node.Id) {
		vm = clone(vm)
		record.PlacementOn(vm, node.Id).Node = node.Name
		tx.putRecord(vmKey(vm.Name), vm)
	}

	for _, volume := range tx.volumesOf(node.Id) {
		volume = clone(volume)
		volume.Node = node.Name
		tx.putRecord(volumeKey(volume.Name), volume)
	}

	for _, snapshot := range tx.snapshotsAt(node.Id) {
		snapshot = clone(snapshot)
		snapshot.Node = node.Name
		tx.putRecord(snapshotKey(snapshot.Name), snapshot)
	}
}
