package refusals

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world/newest"
)

const (
	maxServers = 7
	voter      = logv1.ServerState_SERVER_STATE_VOTER
)

// nodeOp has the refusals for the operations on nodes, and for the steps after a restore.
func (p *prediction) nodeOp(op proto.Message) {
	switch op := op.(type) {
	case *logv1.CordonOp:
		p.node(op.Name)
	case *logv1.AcceptAddressesOp:
		reported := p.node(op.Name).GetHost().GetNetwork().GetAddresses()
		isMissing := func(address string) bool { return !slices.Contains(reported, address) }
		p.must(text.NodeLacksAddress, slices.ContainsFunc(op.Addresses, isMissing))
	case *logv1.DrainOp:
		p.must(text.DrainNotHost, p.node(op.Name).GetHost() == nil)
	case *logv1.ConfirmOffOp:
		node := p.node(op.Name)
		p.must(text.NeverRanVMs, node.GetHost().GetEpoch() == 0)
		p.must(text.HostReturned, differs(op.Epoch, node.GetHost().GetEpoch()))
		p.must(text.StillResponds, responds(node))
	case *logv1.ReviewAccessOp:
		p.must(text.NothingToReview, p.Meta().Recovery == nil || p.Meta().Recovery.Reviewed)
	case *logv1.ConfirmOldOffOp:
		isUnlisted := func(node *logv1.Node) bool { return !slices.Contains(op.NodeIds, node.Id) }
		p.must(text.NothingToConfirm, !p.isUnconfirmed())
		p.must(text.MachineNotListed, slices.ContainsFunc(p.Meta().Recovery.GetOldMachines(), isUnlisted))
	case *logv1.AcceptVolumesOp:
		p.acceptance(op)
	case *logv1.PopulateVolumeOp:
		p.populateVolume(op)
	case *logv1.AddNodeOp:
		p.newNode(op)
	case *logv1.ReadmitOp:
		p.readmission(op)
	case *logv1.RemoveNodeOp:
		p.must(text.OffNeedsLost, op.Off && !op.Lost)
		if node := p.node(op.Name); node != nil {
			p.removal(op, node)
			p.must(text.NodeHasFoundFiles, !op.Lost && p.mayHoldUnlocatedVolume(node))
		}
	case *logv1.SetVoterOp:
		if node := p.node(op.Name); node != nil {
			p.vote(op, node)
		}
	}
}

// node returns the node with a name, or nil, and has the refusal for an unknown one.
func (p *prediction) node(name string) *logv1.Node {
	n := p.NodeByName(name)
	p.must(text.NodeNotFound, n == nil)
	return n
}

// isOld reports whether a node is from before the last restore.
func (p *prediction) isOld(n *logv1.Node) bool { return n != nil && n.Id < p.Meta().Restored }

func isServer(n *logv1.Node) bool {
	return n.Server != 0 && n.Server != logv1.ServerState_SERVER_STATE_LEAVING
}

func hasLease(n *logv1.Node) bool {
	return n.GetHost().GetEpochState() == logv1.EpochState_EPOCH_STATE_ACTIVE && !n.Host.Suspect
}

func takesVMs(n *logv1.Node) bool { return hasLease(n) && !n.Cordoned && n.Host.Shutdown == nil }

// responds reports whether the leader still hears a host. That includes one whose lease has lapsed, and an evicted one.
func responds(n *logv1.Node) bool {
	isEvicted := n.GetLost() && n.Host.GetEpoch() != 0 && !n.Host.Suspect
	return hasLease(n) || n.GetHost().GetLapsed() || isEvicted
}

func (p *prediction) hasMaxServers() bool { return newest.Count(p.Records, isServer) >= maxServers }

func (p *prediction) newNode(op *logv1.AddNodeOp) {
	key := cmp.Or(p.cmd.Credential.GetKey(), op.Key)

	namesake := p.NodeByName(op.Name)
	isNameTaken := namesake != nil && namesake.Key != key
	p.must(text.NodeExists, isNameTaken && !op.AnyName)
	p.join(op)
}

// readmission has the refusals for a node of the lost cluster that joins the restored one.
func (p *prediction) readmission(op *logv1.ReadmitOp) {
	meta := p.Meta()
	p.must(text.RejoinMember, op.Generation >= meta.Generation)
	if node := p.Node(op.NodeId); node != nil {
		becomesServer := op.Node.Server && node.Server == 0
		p.must(text.RejoinUnknown, !p.isOld(node) || node.Lost)
		p.must(text.RejoinAsHost, becomesServer && p.hasMaxServers())
		p.join(op.Node)
		return
	}

	// A node without a record may have joined after the backup, or the restore has dropped it with the old servers.
	joinedLater := op.NodeId < meta.Restored && op.NodeId > meta.Known[len(meta.Known)-1].Revision
	isOldMachine := slices.ContainsFunc(meta.Recovery.GetOldMachines(), func(n *logv1.Node) bool { return n.Id == op.NodeId })
	wasOnlyServer := !op.Node.Host && isOldMachine
	p.must(text.RejoinUnknown, !joinedLater && !wasOnlyServer)
	p.newNode(op.Node)
}

// join has the refusals that new and returning nodes share.
func (p *prediction) join(op *logv1.AddNodeOp) {
	p.must(text.ClusterVersionTooLow, op.MaxClusterVersion < p.Meta().Settings.ClusterVersion)
}

func (p *prediction) removal(op *logv1.RemoveNodeOp, node *logv1.Node) {
	p.must(text.NodeReplaced, differs(op.NodeId, node.Id))
	p.must(text.LastServer, isServer(node) && newest.Count(p.Records, isServer) == 1)

	p.must(text.OnlyVoter, slices.Equal(p.Meta().Voters, []uint64{node.Id}))

	if op.Lost {
		// Only an eviction removes a host that responds, and such a host is not off.
		mayRespond := op.Evict && !op.Off
		p.must(text.StillResponds, responds(node) && !mayRespond)
		return
	}
	p.leftOnNode(node)
}

// leftOnNode has the refusals for the removal of a node that still has VMs or data.
func (p *prediction) leftOnNode(node *logv1.Node) {
	isPlacedThere := func(vm *logv1.VM) bool {
		return vm.Placement.GetNodeId() == node.Id || vm.Migration.GetOther().GetNodeId() == node.Id
	}
	p.must(text.NodeHasVMs, p.anyVM(isPlacedThere))

	isNamedVolumeThere := func(volume *logv1.ClusterVolume) bool { return volume.NodeId == node.Id && volume.Owner == "" }
	p.must(text.NodeHasVolumes, p.anyVolume(isNamedVolumeThere))

	hasCopyThere := func(volume *logv1.ClusterVolume) bool {
		isPlainDisk := volume.Owner != "" && volume.Replication == nil
		return copies.On(volume, node.Id) != nil && !isPlainDisk
	}
	p.must(text.NodeHasCopies, p.anyVolume(hasCopyThere))

	p.ownDisksOn(node)

	isSnapshotThere := func(s *logv1.VMSnapshot) bool { return s.NodeId == node.Id && s.DiskMib > 0 }
	p.must(text.NodeHasSnapshots, newest.Any(p.Records, isSnapshotThere))
}

// ownDisksOn has the refusals for the removal of a host with a disk that a VM may need again.
func (p *prediction) ownDisksOn(node *logv1.Node) {
	disks := newest.Select(p.Records, func(volume *logv1.ClusterVolume) bool { return volume.NodeId == node.Id && volume.Owner != "" })
	for _, disk := range disks {
		p.must(text.NodeHasVolumes, disk.Replication != nil)

		owner := newest.Find(p.Records, func(vm *logv1.VM) bool { return vm.Uid == disk.Owner })
		isObsolete := disk.IsDeleting() || disk.IsReplaced() || isLost(disk)
		if isObsolete || allowsNewDisks(owner) {
			continue
		}

		p.must(text.NodeHasDisks, newest.Holds(owner, disk))
		p.must(text.NodeHasDroppedDisk, !newest.Holds(owner, disk))
	}
}

func (p *prediction) vote(op *logv1.SetVoterOp, node *logv1.Node) {
	isOnlyHost := node.Server == 0
	isLeaving := node.Server == logv1.ServerState_SERVER_STATE_LEAVING
	p.must(text.VoteOfRemoved, node.Lost || isLeaving)

	if op.Vote {
		p.must(text.PromoteSilent, isOnlyHost && !hasLease(node))
		p.must(text.PromoteHostOnly, isOnlyHost && node.Host.GetFacts().GetHostOnly())
		p.must(text.PromoteBeyondLimit, isOnlyHost && p.hasMaxServers())
		return
	}

	keepsVote := func(other *logv1.Node) bool { return other != node && other.Server == voter && !other.Demoted }
	others := newest.Count(p.Records, keepsVote)
	absent := newest.Count(p.Records, func(other *logv1.Node) bool { return keepsVote(other) && other.Absence != nil })
	othersHaveQuorum := 2*absent < others

	p.must(text.DemoteHost, isOnlyHost)
	p.must(text.OnlyVoter, !node.Demoted && others == 0)
	p.must(text.DemoteLosesQuorum, !node.Demoted && node.Server == voter && !othersHaveQuorum)
}
