package refusals

import (
	"cmp"
	"slices"
	"strings"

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

func (p *prediction) nodeOp(op proto.Message) {
	switch op := op.(type) {
	case *logv1.CordonOp:
		p.node(op.Name)
	case *logv1.DrainOp:
		p.must(text.DrainNotHost, p.node(op.Name).GetHost() == nil)
	case *logv1.ConfirmOffOp:
		n := p.node(op.Name)
		p.must(text.NeverRanVMs, n.GetHost().GetEpoch() == 0)
		p.must(text.HostReturned, differs(op.Epoch, n.GetHost().GetEpoch()))
		p.must(text.StillResponds, responds(n))
	case *logv1.ReviewAccessOp:
		p.must(text.NothingToReview, p.Meta().Recovery == nil || p.Meta().Recovery.Reviewed)
	case *logv1.ConfirmOldOffOp:
		isUnlisted := func(n *logv1.Node) bool { return !slices.Contains(op.NodeIds, n.Id) }
		p.must(text.NothingToConfirm, !p.isUnconfirmed())
		p.must(text.MachineNotListed, slices.ContainsFunc(p.Meta().Recovery.GetOldMachines(), isUnlisted))
	case *logv1.AcceptVolumesOp:
		p.acceptance(op)
	case *logv1.AddNodeOp:
		p.newNode(op)
	case *logv1.ReadmitOp:
		p.readmission(op)
	case *logv1.RemoveNodeOp:
		if n := p.node(op.Name); n != nil {
			p.removal(op, n)
			p.must(text.NodeHasFoundFiles, !op.Lost && p.mayHaveSearchedFile(n))
		}
	case *logv1.SetVoteOp:
		if n := p.node(op.Name); n != nil {
			p.vote(op, n)
		}
	}
}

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

// responds also holds for a host whose lease has lapsed, and for an evicted one.
func responds(n *logv1.Node) bool {
	return hasLease(n) || n.GetHost().GetLapsed() || n.GetLost() && n.Host.GetEpoch() != 0 && !n.Host.Suspect
}

func (p *prediction) newNode(op *logv1.AddNodeOp) {
	key := cmp.Or(p.cmd.Credential.GetKey(), op.Key)
	p.may(text.KeyInUse, newest.Any(p.Records, func(n *logv1.Node) bool { return n.Key == key }))
	p.must(text.NodeExists, !op.AnyName && p.NodeByName(op.Name) != nil && p.NodeByName(op.Name).Key != key)
	p.may(text.TooManyServers, op.Server && newest.Count(p.Records, isServer) >= maxServers)
	p.may(text.InvitedAsHost, !op.Host)
	p.join(op)
}

func (p *prediction) readmission(op *logv1.ReadmitOp) {
	meta := p.Meta()
	p.must(text.RejoinMember, op.Generation >= meta.Generation)
	if n := p.Node(op.NodeId); n != nil {
		p.must(text.RejoinUnknown, !p.isOld(n) || n.Lost)
		p.must(text.RejoinAsHost, op.Node.Server && n.Server == 0 && newest.Count(p.Records, isServer) >= maxServers)
		p.join(op.Node)
		return
	}

	joinedLater := op.NodeId < meta.Restored && op.NodeId > meta.Known[len(meta.Known)-1].Revision
	wasOnlyServer := !op.Node.Host && slices.ContainsFunc(meta.Recovery.GetOldMachines(), func(n *logv1.Node) bool { return n.Id == op.NodeId })
	p.must(text.RejoinUnknown, !joinedLater && !wasOnlyServer)
	p.newNode(op.Node)
}

func (p *prediction) join(op *logv1.AddNodeOp) {
	p.must(text.LevelTooLow, op.Level < p.Meta().Settings.Level)
	p.may(text.NodeAddressInUse, newest.Any(p.Records, func(n *logv1.Node) bool { return n.Address == op.Address }))
	p.may(text.FloatingOfMachine, newest.Any(p.Records, func(f *logv1.FloatingAddress) bool { return slices.Contains(op.Routes, f.Address+"/32") }))
	p.may(text.FloatingAdvertised, newest.Any(p.Records, func(f *logv1.FloatingAddress) bool { return strings.Contains(op.Address, f.Address) }))
	p.may(text.RouteOverlaps, slices.ContainsFunc(op.Routes, p.overlapsNetwork))
}

func (p *prediction) removal(op *logv1.RemoveNodeOp, n *logv1.Node) {
	p.must(text.NodeReplaced, differs(op.NodeId, n.Id))
	p.must(text.LastServer, isServer(n) && newest.Count(p.Records, isServer) == 1)
	p.must(text.OnlyVoter, slices.Equal(p.Meta().Voters, []uint64{n.Id}))
	p.may(text.OnlyVoter, isServer(n) && !newest.Any(p.Records, func(o *logv1.Node) bool { return o != n && isServer(o) && !o.Demoted }))
	if op.Lost {
		p.must(text.StillResponds, responds(n) && (!op.Evict || op.Off))
		return
	}
	p.must(text.NodeHasVMs, newest.Any(p.Records, func(vm *logv1.VM) bool {
		return vm.Placement.GetNodeId() == n.Id || vm.Migration.GetOther().GetNodeId() == n.Id
	}))
	p.must(text.NodeHasVolumes, newest.Any(p.Records, func(v *logv1.ClusterVolume) bool { return v.NodeId == n.Id && v.Owner == "" }))
	p.must(text.NodeHasCopies, newest.Any(p.Records, func(v *logv1.ClusterVolume) bool {
		isPlainDisk := v.Owner != "" && v.Replication == nil
		return copies.On(v, n.Id) != nil && !isPlainDisk
	}))
	p.may(text.NodeHasReplica, newest.Any(p.Records, func(v *logv1.ClusterVolume) bool {
		return v.Replication != nil && (v.NodeId == n.Id || copies.On(v, n.Id) != nil)
	}))
	p.ownDisksOn(n)
	p.must(text.NodeHasSnapshots, newest.Any(p.Records, func(s *logv1.VMSnapshot) bool { return s.NodeId == n.Id && s.DiskMib > 0 }))
}

func (p *prediction) vote(op *logv1.SetVoteOp, n *logv1.Node) {
	isHost := n.Server == 0
	p.must(text.VoteOfRemoved, n.Lost || !isHost && !isServer(n))
	if op.Vote {
		p.must(text.PromoteSilent, isHost && !hasLease(n))
		p.may(text.PromoteSilent, n.Server != voter && n.Absence != nil)
		p.must(text.PromoteHostOnly, isHost && n.Host.GetFacts().GetHostOnly())
		p.must(text.PromoteBeyondLimit, isHost && newest.Count(p.Records, isServer) >= maxServers)
		return
	}
	votes := func(o *logv1.Node) bool { return o != n && o.Server == voter && !o.Demoted }
	others := newest.Count(p.Records, votes)
	absent := newest.Count(p.Records, func(o *logv1.Node) bool { return votes(o) && o.Absence != nil })
	p.must(text.DemoteHost, isHost)
	p.must(text.OnlyVoter, !n.Demoted && others == 0)
	p.must(text.DemoteLosesQuorum, !n.Demoted && n.Server == voter && 2*absent >= others)
}

// ownDisksOn has the refusals for the removal of a host with a disk that a VM may need again.
func (p *prediction) ownDisksOn(n *logv1.Node) {
	for _, v := range newest.Select(p.Records, func(v *logv1.ClusterVolume) bool { return v.NodeId == n.Id && v.Owner != "" }) {
		p.must(text.NodeHasVolumes, v.Replication != nil)

		vm := newest.Find(p.Records, func(vm *logv1.VM) bool { return vm.Uid == v.Owner })
		isObsolete := v.Deleting || v.Replaced || isLost(v)
		if isObsolete || allowsNewDisks(vm) {
			continue
		}

		p.must(text.NodeHasDisks, newest.Holds(vm, v))
		p.must(text.NodeHasDroppedDisk, !newest.Holds(vm, v))
	}
}
