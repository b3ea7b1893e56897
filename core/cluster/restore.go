package cluster

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/member"
	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A restore starts the cluster's next generation from a backup. All changes after the backup are
// unknown, so any VM may still run on any old host, under a lease from the old leader. Old VMs are
// therefore not placed or restarted until the cluster has settled (settle.go). New VMs start
// immediately, unless they have an address on a bridge, which an unknown VM may hold.
//
// The old servers lose their role. The old hosts remain as unresponsive nodes with their placements.
// They are fenced as usual, and return through a ReadmitOp.

// RestoreGap is added to the revision of a backup, to exceed every revision that the old generation
// can have reached.
const RestoreGap = 1 << 32

// nextGeneration returns the number of the generation that a restore begins: the second in
// which it happens. Two restores from the same backup must not give out the same uids: hosts
// would take the disks of one VM for those of another.
func (tx *tx) nextGeneration() uint64 {
	return max(tx.meta.Generation+1, uint64(max(tx.cmd.GetWallTime(), 0))/1e9)
}

// earlierGeneration returns the generation from whose backup this one was restored.
func (s *State) earlierGeneration() uint64 {
	if n := len(s.meta.GetKnown()); n > 0 {
		return s.meta.Known[n-1].Generation
	}
	return 0
}

func (tx *tx) restoreCluster(op *logv1.RestoreOp) *logv1.Response {
	tx.meta.Known = append(slices.Clone(tx.meta.Known), &logv1.KnownHistory{Generation: tx.meta.Generation, Revision: tx.index - RestoreGap})
	tx.meta.Generation = tx.nextGeneration()
	tx.meta.Restored, tx.meta.Unsettled = tx.index, !op.HostsOff
	tx.meta.OldOff, tx.meta.SettlesAbout = false, 0
	tx.recordOldLeases()
	tx.meta.Voters, tx.meta.Learners, tx.meta.OpenVotes = nil, nil, 0
	// Watchers and hosts may have seen changes that are now lost, so they must start over.
	tx.meta.RemovedFloor, tx.meta.EventFloor, tx.meta.NetworkRevision = tx.index, tx.index, tx.index
	if len(tx.Authority().GetSecretId()) > 0 {
		tx.putRecord(caKey, member.RestoreAuthority(tx.Authority()))
	}
	// An invitation may have been spent since the backup.
	tx.deleteTokens(func(t *logv1.Token) bool {
		return t.Kind != logv1.TokenKind_TOKEN_KIND_API
	})
	for _, n := range slices.Collect(tx.Nodes) {
		if n.Host == nil && n.Id != op.NodeId {
			tx.deleteNodeRecord(n.Id)
			continue
		}
		n = clone(n)
		n.Server, n.Start, n.Absence, n.Revision = logv1.ServerState_SERVER_STATE_UNSPECIFIED, 0, nil, tx.index
		if n.Host == nil {
			tx.putRecord(nodeKey(n.Id), n)
			continue
		}
		n.Host.SnapshotRevision = tx.index
		n.Host.Unsearched, n.Host.Shutdown = true, nil
		if n.Host.Epoch != 0 { // the state of its VMs is unknown
			n.Host.Suspect, n.Host.Off, n.Host.SilentSince, n.Host.HeardRevision = true, false, tx.wallTime(), tx.index
			n.Host.Lapsed, n.Host.SilentEarlier, n.Host.WindowStart = false, false, nil
			member.ForgetRefusal(n.Host)
		}
		if tx.meta.Unsettled { // the machine may have been switched on since the backup
			n.Host.EpochState = min(n.Host.EpochState, logv1.EpochState_EPOCH_STATE_FENCED_LONG)
		}
		n.Host.PrepareRevision = tx.index                     // the host's list may be newer than the backup
		if n.Name == op.Node.GetName() && n.Id != op.NodeId { // the same machine restores the cluster as a new node
			n.Name = tx.freeName(n.Name, fmt.Sprintf("-gen%d", tx.earlierGeneration()))
			tx.propagateNodeName(n)
		}
		tx.putRecord(nodeKey(n.Id), n)
	}
	for _, a := range slices.Collect(tx.Artifacts) { // each server announces the files that it still has
		a = clone(a)
		a.Nodes = nil
		tx.putRecord(artifactKey(a.Digest), a)
	}
	tx.editReplicated(tx.idx.Replicated.Keys(), (*copies.Edit).StartSearch)
	tx.resetVMsAfterRestore()
	defer tx.endSearch() // there may be no host to wait for
	tx.addEvent("ClusterRestored", "", op.Node.GetName(), text.ClusterRestored.With(tx.meta.Generation, tx.index-RestoreGap))
	if op.NodeId == 0 {
		return tx.trustFounder(tx.addNode(op.Node))
	}
	return tx.trustFounder(tx.readmitNode(&logv1.ReadmitOp{NodeId: op.NodeId, Generation: tx.earlierGeneration(), Node: op.Node}))
}

// generationGap exceeds the number of starts and updates that a VM can have had since the backup.
const generationGap = 10_000

// resetVMsAfterRestore cancels migrations, starts the search for disks, and advances each VM's run
// and spec generations by generationGap. Hosts then can't mistake a new start or spec for an old
// one. A VM that has finished stays so, because other VMs may use its resources.
func (tx *tx) resetVMsAfterRestore() {
	var all []*logv1.VM
	tx.VMs("", func(vm *logv1.VM) bool {
		all = append(all, vm)
		return true
	})
	for _, vm := range all {
		vm = copyVM(vm)
		if record.HasFinished(vm) {
			vm.FinishedRun += generationGap
		}
		vm.RunGeneration += generationGap
		vm.SpecGeneration += generationGap
		if record.IsMigrating(vm) {
			tx.abortMigration(vm, nil, text.ClusterWasRestored.With())
			vm.Migration.OutcomeUnknown = true
		}
		if vm.Placement != nil { // the VM may have written disks there since the backup
			vm.Placement.HasDisks = true
		}
		if vm.Placement.GetUnlessRun() {
			withdrawUnlessRun(vm)
		}
		startDiskSearch(vm)
		tx.putRecord(vmKey(vm.Name), vm)
	}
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

// readmitNode admits a node of an earlier generation. A server joins as a learner, because its log
// has diverged. A host keeps its placements, and gets its next epoch as after an outage.
func (tx *tx) readmitNode(op *logv1.ReadmitOp) *logv1.Response {
	old := tx.Node(op.NodeId)
	switch {
	case old == nil || old.Lost || old.Id >= tx.meta.Restored:
		return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.RejoinUnknown, op.NodeId, op.Generation)
	case op.Generation >= tx.meta.Generation:
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.RejoinMember, op.Generation)
	case op.Node.GetLevel() < tx.meta.Settings.GetLevel():
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.LevelTooLow, tx.meta.Settings.GetLevel(), op.Node.GetLevel())
	case op.Node.GetServer() && old.Server == logv1.ServerState_SERVER_STATE_UNSPECIFIED && tx.Voting().IsFull():
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.RejoinAsHost, member.MaxServers)
	}
	if n := tx.NodeAt(op.Node.GetAddress()); n != nil && n.Address != old.Address && tx.cmd.Credential != nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.NodeAddressInUse, n.Name, n.Address)
	}
	if err := tx.addresses.CheckRoutes(old.Name, network.JoiningRanges(op.Node)); err != nil {
		return &logv1.Response{Error: err}
	}
	n := clone(old)
	n.Address, n.Level, n.Revision = op.Node.GetAddress(), op.Node.GetLevel(), tx.index
	if op.Node.GetServer() && n.Server == logv1.ServerState_SERVER_STATE_UNSPECIFIED {
		tx.editVoting().Readmit(n, tx.index)
	}
	tx.putRecord(nodeKey(n.Id), n)
	tx.raiseLevel()
	tx.addEvent("NodeReadmitted", "", n.Name, text.NodeReadmitted.With(op.Generation, text.NodeAddress(n.Address)))
	if n.Address != old.Address {
		tx.resendAddress(n)
	}
	return nodeResponse(tx.Node(n.Id))
}
