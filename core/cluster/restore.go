package cluster

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A restore starts the cluster's next generation from a backup. All changes after the backup are
// unknown, so any VM may still run on any old host, under a lease from the old leader. Old VMs are
// therefore not placed or restarted until the cluster has settled (settle.go). New VMs start
// immediately, unless they have a network address, which an unknown VM may hold.
//
// The old servers lose their role. The old hosts remain as unresponsive nodes with their placements.
// They are fenced as usual, and return through a ReadmitOp.

// RestoreGap is added to the revision of a backup, to exceed every revision that the old generation
// can have reached.
const RestoreGap = 1 << 32

// nextGeneration returns the number of the generation that a restore begins: the second in
// which it happens. Two restores from the same backup must not give out the same uids: hosts
// would take the disks of one VM for those of another.
func (s *State) nextGeneration(e *entry) uint64 {
	return max(s.meta.Generation+1, uint64(max(e.cmd.GetWallTime(), 0))/1e9)
}

// earlierGeneration returns the generation from whose backup this one was restored.
func (s *State) earlierGeneration() uint64 {
	if n := len(s.meta.GetKnown()); n > 0 {
		return s.meta.Known[n-1].Generation
	}
	return 0
}

func (s *State) restoreCluster(e *entry, op *logv1.RestoreOp) *logv1.Response {
	s.meta.Known = append(slices.Clone(s.meta.Known), &logv1.KnownHistory{Generation: s.meta.Generation, Revision: e.index - RestoreGap})
	s.meta.Generation = s.nextGeneration(e)
	s.meta.Restored, s.meta.Unsettled = e.index, !op.HostsOff
	s.meta.OldOff, s.meta.SettlesAbout = false, 0
	s.recordOldLeases()
	s.meta.Voters, s.meta.Learners = nil, nil
	// Watchers may have seen changes that are now lost, so they must start over.
	s.meta.RemovedFloor, s.meta.EventFloor = e.index, e.index
	// An invitation may have been spent since the backup.
	s.deleteTokens(func(t *logv1.Token) bool { return t.Kind != logv1.TokenKind_TOKEN_KIND_API })
	var nodes []*logv1.Node
	s.Nodes(func(n *logv1.Node) bool {
		nodes = append(nodes, n)
		return true
	})
	for _, n := range nodes {
		if n.Host == nil && n.Id != op.NodeId {
			s.deleteNodeRecord(e, n.Id)
			continue
		}
		n = clone(n)
		n.Server, n.Start, n.Revision = logv1.ServerState_SERVER_STATE_UNSPECIFIED, 0, e.index
		if n.Host == nil {
			s.putRecord(nodeKey(n.Id), n)
			continue
		}
		n.Host.SnapshotRevision = e.index
		n.Host.Unsearched = true
		if n.Host.Epoch != 0 { // the state of its VMs is unknown
			n.Host.Suspect, n.Host.Off, n.Host.SilentSince, n.Host.HeardRevision = true, false, e.wallTime(), e.index
			n.Host.RefusedBoot, n.Host.RefusedMachineIds = "", nil
		}
		n.Host.PrepareRevision = e.index                      // the host's list may be newer than the backup
		if n.Name == op.Node.GetName() && n.Id != op.NodeId { // the same machine restores the cluster as a new node
			n.Name = freeName(s, n.Name, fmt.Sprintf("-gen%d", s.earlierGeneration()))
			s.propagateNodeName(n)
		}
		s.putRecord(nodeKey(n.Id), n)
	}
	s.resetVMsAfterRestore(e)
	defer s.endSearch(e) // there may be no host to wait for
	s.addEvent(e, "ClusterRestored", "", op.Node.GetName(), text.ClusterRestored.With(s.meta.Generation, e.index-RestoreGap))
	if op.NodeId == 0 {
		return s.trustFounder(e, s.addNode(e, op.Node))
	}
	return s.trustFounder(e, s.readmitNode(e, &logv1.ReadmitOp{NodeId: op.NodeId, Generation: s.earlierGeneration(), Node: op.Node}))
}

// generationGap exceeds the number of starts and updates that a VM can have had since the backup.
const generationGap = 10_000

// resetVMsAfterRestore cancels migrations, starts the search for disks, and advances each VM's run
// and spec generations by generationGap. Hosts then can't mistake a new start or spec for an old
// one. As a side effect, VMs that exited by themselves start again.
func (s *State) resetVMsAfterRestore(e *entry) {
	var all []*logv1.VM
	s.VMs("", func(vm *logv1.VM) bool {
		all = append(all, vm)
		return true
	})
	for _, vm := range all {
		vm = copyVM(vm)
		vm.RunGeneration += generationGap
		vm.SpecGeneration += generationGap
		if isMovingLive(vm) {
			s.abortMigration(e, vm, nil, text.ClusterWasRestored.With())
			vm.Migration.OutcomeUnknown = true
		}
		if vm.Placement != nil { // the VM may have written disks there since the backup
			vm.Placement.HasDisks = true
		}
		if vm.Placement.GetUnlessRun() {
			withdrawUnlessRun(vm)
		}
		startDiskSearch(vm)
		s.putRecord(vmKey(vm.Name), vm)
	}
}

// propagateNodeName copies a node's new name into its placements, volumes and snapshots.
func (s *State) propagateNodeName(n *logv1.Node) {
	for _, vm := range s.placedOn(n.Id) {
		vm = clone(vm)
		placementOn(vm, n.Id).Node = n.Name
		s.putRecord(vmKey(vm.Name), vm)
	}
	for _, v := range s.volumesOf(n.Id) {
		v = clone(v)
		v.Node = n.Name
		s.putRecord(volumeKey(v.Name), v)
	}
	for _, p := range s.snapshotsAt(n.Id) {
		p = clone(p)
		p.Node = n.Name
		s.putRecord(snapshotKey(p.Name), p)
	}
}

// readmitNode admits a node of an earlier generation. A server joins as a learner, because its log
// has diverged. A host keeps its placements, and gets its next epoch as after an outage.
func (s *State) readmitNode(e *entry, op *logv1.ReadmitOp) *logv1.Response {
	old := s.Node(op.NodeId)
	switch {
	case old == nil || old.Lost || old.Id >= s.meta.Restored:
		return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.RejoinUnknown, op.NodeId, op.Generation)
	case op.Generation >= s.meta.Generation:
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.RejoinMember, op.Generation)
	case op.Node.GetLevel() < s.meta.Settings.GetLevel():
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.LevelTooLow, s.meta.Settings.GetLevel(), op.Node.GetLevel())
	case op.Node.GetServer() && old.Server == logv1.ServerState_SERVER_STATE_UNSPECIFIED && s.countServers() >= MaxServers:
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.RejoinAsHost, MaxServers)
	}
	if n := s.NodeAt(op.Node.GetAddress()); n != nil && n.Address != old.Address && e.cmd.Credential != nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.NodeAddressInUse, n.Name, n.Address)
	}
	n := clone(old)
	n.Address, n.Level, n.Revision = op.Node.GetAddress(), op.Node.GetLevel(), e.index
	if op.Node.GetServer() && n.Server == logv1.ServerState_SERVER_STATE_UNSPECIFIED {
		n.Server, n.ServerSince = logv1.ServerState_SERVER_STATE_JOINING, e.index
	}
	s.putRecord(nodeKey(n.Id), n)
	s.raiseLevel(e)
	s.addEvent(e, "NodeReadmitted", "", n.Name, text.NodeReadmitted.With(op.Generation, n.Address))
	if n.Address != old.Address {
		s.resendAddresses(e)
	}
	return nodeResponse(s.Node(n.Id))
}
