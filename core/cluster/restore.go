package cluster

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/member"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// A restore starts the cluster's next generation from a backup. Anything may have moved since the backup, so the
// cluster keeps what its users have ordered, and forgets where things are:
//
//	VMs       lose their hosts, and wait for an operator's confirmation (recovery.go)
//	volumes   lose their files, and are searched (search.go)
//	nodes     lose their votes and epochs, and return without instances (readmit.go)

// RestoreGap is added to the revision of a backup, to exceed every revision that the old generation
// can have reached.
const RestoreGap = 1 << 32

// NextGeneration returns the number of the generation that a restore begins: the second in
// which it happens. Two restores from the same backup must not give out the same uids: hosts
// would take the disks of one VM for those of another.
func (s *State) NextGeneration(wallTime int64) uint64 {
	return max(s.meta.Generation+1, uint64(max(wallTime, 0))/record.Second)
}

// earlierGeneration returns the generation from whose backup this one was restored.
func (s *State) earlierGeneration() uint64 {
	if n := len(s.meta.GetKnown()); n > 0 {
		return s.meta.Known[n-1].Generation
	}
	return 0
}

func (tx *tx) restoreCluster(op *logv1.RestoreOp) *logv1.Response {
	tx.beginGeneration()
	if len(tx.Authority().GetSecretId()) > 0 {
		tx.putRecord(caKey, member.RestoreAuthority(tx.Authority()))
	}

	// An invitation may have been spent since the backup.
	tx.deleteTokens(func(t *logv1.Token) bool {
		return t.Kind != logv1.TokenKind_TOKEN_KIND_API
	})

	// Each server announces the files that it still has.
	for _, a := range slices.Collect(tx.Artifacts) {
		a = clone(a)
		a.Nodes = nil
		tx.putRecord(artifactKey(a.Digest), a)
	}

	// The volumes come first, so that the end of a VM's deletion orders no host to delete a file.
	for _, v := range slices.Collect(tx.Volumes) {
		tx.resetVolume(v)
	}
	tx.orphanTemporaryVolumes()

	allVMs := func(yield func(*logv1.VM) bool) { tx.VMs("", yield) }
	for _, vm := range slices.Collect(allVMs) {
		tx.resetVM(copyVM(vm))
	}
	for _, n := range slices.Collect(tx.Nodes) {
		tx.resetNode(clone(tx.Node(n.Id)), op)
	}

	tx.addEvent(vocab.EventClusterRestored, "", op.Node.GetName(), text.ClusterRestored.With(tx.meta.Generation, tx.index-RestoreGap))
	resp := tx.admitRestorer(op)
	if resp.Error == nil {
		tx.suspendAccess(op)
	}
	return resp
}

// admitRestorer makes the node that restores the cluster its first server.
func (tx *tx) admitRestorer(op *logv1.RestoreOp) *logv1.Response {
	if op.NodeId == 0 {
		return tx.trustFounder(tx.addNode(op.Node))
	}
	return tx.trustFounder(tx.readmitNode(&logv1.ReadmitOp{NodeId: op.NodeId, Generation: tx.earlierGeneration(), Node: op.Node}))
}

// beginGeneration changes Meta for a restore.
func (tx *tx) beginGeneration() {
	meta := tx.meta
	meta.Known = append(slices.Clone(meta.Known), &logv1.KnownHistory{Generation: meta.Generation, Revision: tx.index - RestoreGap})
	meta.Generation = tx.NextGeneration(tx.cmd.GetWallTime())
	meta.Restored = tx.index
	meta.Recovery = tx.newRecovery()

	meta.Voters = nil
	meta.Learners = nil
	meta.OpenVotes = 0

	// Watchers and hosts may have seen changes that are now lost, so they must start over.
	meta.RemovedFloor = tx.index
	meta.EventFloor = tx.index
	meta.NetworkRevision = tx.index
}

// newRecovery returns the steps after a restore of this state, which may itself be in the middle of a restore.
func (s *State) newRecovery() *logv1.Recovery {
	earlier := s.meta.Recovery
	recovery := &logv1.Recovery{LacksReports: earlier.GetLacksReports() && s.HasSearchedVolumes()}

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

// resetVolume starts the search for a volume. A deletion continues instead, because nothing can have undone it.
func (tx *tx) resetVolume(v *logv1.ClusterVolume) {
	if v.Deleting {
		return
	}

	edit := tx.copySite().Edit(v)
	edit.StartSearch(tx.earlierGeneration())
	tx.storeEdit(edit)

	if v.Replaced { // no VM will use it again, so its file becomes an orphan
		tx.forgetVolume(edit.Volume)
	}
}

// orphanTemporaryVolumes drops the searched volumes of sessions. A VM may have made such a volume permanent since
// the backup, so the end of its session must not delete the file.
func (tx *tx) orphanTemporaryVolumes() {
	for _, session := range slices.Collect(tx.Sessions) {
		for _, item := range session.Items {
			if item.Volume != "" {
				tx.removeItem(session.Id, item)
			}
		}
	}
}

// resetVM takes a VM off its hosts, and ends all that was under way there. The copy vm is modified, and then stored or deleted.
func (tx *tx) resetVM(vm *logv1.VM) {
	for _, side := range sidesOf(vm) {
		if side.p != nil {
			host := copyNode(tx.Node(side.p.NodeId))
			record.Release(host, side.p)
			tx.failPendingSnapshots(host, vm)
			tx.putRecord(nodeKey(host.Id), host)
		}
	}
	if vm.Deleting {
		tx.dropVM(vm)
		return
	}

	vm.Placement = nil
	vm.Migration = nil
	vm.CopyNodes = nil
	vm.HostLoss = nil
	vm.RestartMark = nil
	vm.Deallocated = !record.NeedsHost(vm)
	dropOldHolds(vm)

	// A revert may have happened since, and must not happen twice. A clone may have nothing else to start from.
	if !vm.Restore.GetClone() {
		vm.Restore = nil
	}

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

// resetNode ends the vote and the epoch of a node. The copy n is modified, and then stored or deleted.
func (tx *tx) resetNode(n *logv1.Node, op *logv1.RestoreOp) {
	if n.Host == nil && n.Id != op.NodeId {
		tx.deleteNodeRecord(n.Id)
		return
	}

	n.Server = logv1.ServerState_SERVER_STATE_UNSPECIFIED
	n.Start = 0
	n.Absence = nil
	if n.Lost { // the record has only waited for its VMs
		tx.releaseLost(n)
		return
	}
	if n.Host != nil {
		tx.resetHost(n.Host)
	}

	// The same machine may restore the cluster as a new node.
	if n.Name == op.Node.GetName() && n.Id != op.NodeId {
		n.Name = tx.freeName(n.Name, fmt.Sprintf("-gen%d", tx.earlierGeneration()))
		tx.propagateNodeName(n)
	}
	tx.putRecord(nodeKey(n.Id), n)
}

func (tx *tx) resetHost(host *logv1.HostState) {
	host.Unsearched = true
	host.OrphanVolumes = nil
	host.Shutdown = nil

	// The host's lists may be newer than the backup.
	host.Revision = tx.index
	host.WithdrawnRevision = tx.index
	host.SnapshotRevision = tx.index
	host.PrepareRevision = tx.index
	if host.Epoch == 0 {
		return
	}

	// The epoch has no placements for a fence to wait for, so the next one can begin at once.
	host.EpochState = logv1.EpochState_EPOCH_STATE_FENCED_LONG
	host.Suspect = true
	host.Off = false
	host.Lapsed = false
	host.SilentSince = tx.wallTime()
	host.SilentEarlier = false
	host.WindowStart = nil
	host.HeardRevision = tx.index
	member.ForgetRefusal(host)
}

// propagateNodeName copies a node's new name into its placements, volumes and snapshots.
func (tx *tx) propagateNodeName(n *logv1.Node) {
	for _, vm := range tx.placedOn(n.Id) {
		vm = clone(vm)
		record.PlacementOn(vm, n.Id).Node = n.Name
		tx.putRecord(vmKey(vm.Name), vm)
	}
	for _, v := range tx.volumesOf(n.Id) {
		v = clone(v)
		v.Node = n.Name
		tx.putRecord(volumeKey(v.Name), v)
	}
	for _, p := range tx.snapshotsAt(n.Id) {
		p = clone(p)
		p.Node = n.Name
		tx.putRecord(snapshotKey(p.Name), p)
	}
}
