package cluster

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A restore begins the cluster's next generation from the state of a backup. What
// happened between the backup and the loss nobody knows any more: any VM may live
// on any host of the earlier generation, under a lease that the last leader of
// that generation granted. So nothing that the earlier generation made is started
// until a leader has led for the long window: neither placed, nor started again on
// the host that it has. What is created from now on is another matter, unless it has an address, which another may have been given.
//
// Servers of the earlier generation are none in this. Its hosts remain, silent,
// with whatever is placed on them; they are fenced like any other, and come back
// by Readmit.

// RestoreGap is how far the revisions of a generation are from those of a backup:
// further than the generation before can have come since.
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

func (s *State) restore(e *entry, op *logv1.RestoreOp) *logv1.Response {
	s.meta.Known = append(slices.Clone(s.meta.Known), &logv1.KnownHistory{Generation: s.meta.Generation, Revision: e.index - RestoreGap})
	s.meta.Generation = s.nextGeneration(e)
	s.meta.Restored, s.meta.Unsettled = e.index, !op.HostsOff
	s.meta.OldOff, s.meta.SettlesAbout = false, 0
	s.meta.Voters, s.meta.Learners = nil, nil
	// Whoever watched has seen another future.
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
			s.removed(e, n.Id)
			continue
		}
		n = clone(n)
		n.Server, n.Revision = logv1.ServerState_SERVER_STATE_UNSPECIFIED, e.index
		if n.Host == nil {
			s.put(nodeKey(n.Id), n)
			continue
		}
		n.Host.SnapshotRevision = e.index
		n.Host.Unsearched = true
		if n.Host.Epoch != 0 { // what its VMs do now is not known
			n.Host.Suspect, n.Host.Off, n.Host.SilentSince, n.Host.HeardRevision = true, false, e.time(), e.index
			n.Host.RefusedBoot, n.Host.RefusedMachineIds = "", nil
		}
		n.Host.PrepareRevision = e.index                      // what it holds ready may be of the time since
		if n.Name == op.Node.GetName() && n.Id != op.NodeId { // its machine founds the generation, as another node
			n.Name = freeName(s, n.Name, fmt.Sprintf("-gen%d", s.earlierGeneration()))
			s.renamed(n)
		}
		s.put(nodeKey(n.Id), n)
	}
	s.leap(e)
	defer s.endSearch(e) // there may be no host that has anything
	s.event(e, "ClusterRestored", "", op.Node.GetName(), text.ClusterRestored.With(s.meta.Generation, e.index-RestoreGap))
	if op.NodeId == 0 {
		return s.trustFounder(e, s.addNode(e, op.Node))
	}
	return s.trustFounder(e, s.readmit(e, &logv1.ReadmitOp{NodeId: op.NodeId, Generation: s.meta.Generation - 1, Node: op.Node}))
}

// leapBy is more runs, and more specs, than a VM was given between the backup and
// the loss.
const leapBy = 10_000

// leap takes every VM's counters beyond what its host may have seen of them: a
// start, or a spec, that is asked for from now on is none that it knows. So what
// should run and has ended by itself is started again.
func (s *State) leap(e *entry) {
	var all []*logv1.VM
	s.VMs("", func(vm *logv1.VM) bool {
		all = append(all, vm)
		return true
	})
	for _, vm := range all {
		vm = copyVM(vm)
		vm.RunGeneration += leapBy
		vm.SpecGeneration += leapBy
		if moving(vm) { // how it ended nobody knows
			s.abandon(e, vm, nil, text.ClusterWasRestored.With())
		}
		if vm.Placement != nil { // the VM may have written disks there since the backup
			vm.Placement.HasDisks = true
		}
		searchFor(vm)
		s.put(vmKey(vm.Name), vm)
	}
}

// renamed writes a node's name into what is placed there.
func (s *State) renamed(n *logv1.Node) {
	for _, vm := range s.placedOn(n.Id) {
		vm = clone(vm)
		at(vm, n.Id).Node = n.Name
		s.put(vmKey(vm.Name), vm)
	}
	for _, v := range s.volumesOf(n.Id) {
		v = clone(v)
		v.Node = n.Name
		s.put(volumeKey(v.Name), v)
	}
	for _, p := range s.snapshotsAt(n.Id) {
		p = clone(p)
		p.Node = n.Name
		s.put(snapshotKey(p.Name), p)
	}
}

// readmit takes a node of an earlier generation in again. Its log is of another
// cluster by now, so a server begins as a learner; a host keeps what is placed on
// it, and gets its next epoch as after a silence.
func (s *State) readmit(e *entry, op *logv1.ReadmitOp) *logv1.Response {
	old := s.Node(op.NodeId)
	switch {
	case old == nil || old.Lost || old.Id >= s.meta.Restored:
		return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.RejoinUnknown, op.NodeId, op.Generation)
	case op.Generation >= s.meta.Generation:
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.RejoinMember, op.Generation)
	case op.Node.GetLevel() < s.meta.Settings.GetLevel():
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.LevelTooLow, s.meta.Settings.GetLevel(), op.Node.GetLevel())
	case op.Node.GetServer() && old.Server == logv1.ServerState_SERVER_STATE_UNSPECIFIED && s.servers() >= MaxServers:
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
	s.put(nodeKey(n.Id), n)
	s.raise(e)
	s.event(e, "NodeReadmitted", "", n.Name, text.NodeReadmitted.With(op.Generation, n.Address))
	return nodeResponse(n)
}
