package network

import (
	"cmp"
	"net/netip"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
)

// A rank orders hosts as holders of an address, worst first.
type rank int

const (
	unfit        rank = iota
	unresponsive      // keeps an address that no other host can take, and gets none
	shuttingDown
	drained
	ready
	// An address that follows a service leaves a drained host together with the replica. With a stop on the way, it would
	// move twice, and only the connections of the last holder continue.
	drainedWithReplica
	readyWithReplica
)

// standing returns the rank of a node for the addresses in its subnets. The node may be nil.
func standing(node *logv1.Node) rank {
	host := node.GetHost()
	if host.GetNetwork().GetMode() != logv1.NetworkMode_NETWORK_MODE_ROOT || node.Lost {
		return unfit
	}

	isSuspected := host.Suspect
	isActive := host.EpochState == logv1.EpochState_EPOCH_STATE_ACTIVE
	switch {
	case isSuspected, !isActive, host.Shutdown.GetComplete():
		return unresponsive
	case host.Shutdown != nil:
		return shuttingDown
	case node.Drain != nil:
		return drained
	}
	return ready
}

// rankOf returns the rank of a node, which may be nil, as the holder of an address.
func rankOf(node *logv1.Node, address netip.Addr) rank {
	nodeRank := standing(node)
	if nodeRank == unfit {
		return unfit
	}
	if _, inSubnet := hostSubnetOf(node, address); !inSubnet || hasAddress(node, address) {
		return unfit
	}
	return nodeRank
}

// ranking ranks the hosts for one address.
type ranking struct {
	floatingPorts
	// replicaHosts have a healthy replica of the service that the address follows. The ids are sorted.
	replicaHosts []uint64
}

func (s FloatingView) rankingFor(floating *logv1.FloatingAddress) ranking {
	r := ranking{floatingPorts: floatingPorts{address: netip.MustParseAddr(floating.Address)}}
	for _, replica := range s.Replicas(FollowedService(floating)) {
		r.ofService = append(r.ofService, PublicPorts(replica)...)
		if replicaStateOf(replica) == serving && len(replica.Attachments) > 0 {
			r.replicaHosts = append(r.replicaHosts, replica.Placement.NodeId)
		}
	}
	slices.Sort(r.replicaHosts)
	return r
}

// of returns the rank of a node, which may be nil.
func (r ranking) of(node *logv1.Node) rank {
	nodeRank := rankOf(node, r.address)
	_, hasReplica := slices.BinarySearch(r.replicaHosts, node.GetId())
	switch {
	case hasReplica && nodeRank == ready:
		return readyWithReplica
	case hasReplica && nodeRank == drained:
		return drainedWithReplica
	}
	return nodeRank
}

// highest returns a rank that no host exceeds.
func (r ranking) highest() rank {
	if len(r.replicaHosts) > 0 {
		return readyWithReplica
	}
	return ready
}

// WhyApart returns why the holder of an address has no healthy replica of the service that it follows, or "".
func (s FloatingView) WhyApart(floating *logv1.FloatingAddress) string {
	hosts := s.rankingFor(floating).replicaHosts
	switch {
	case floating.Service == "" || slices.Contains(hosts, floating.NodeId):
		return ""
	case len(s.Replicas(floating.Service)) == 0:
		return "no VM has the service " + floating.Service
	case len(hosts) == 0:
		return floating.Service + " has no healthy replica"
	}
	return "no host with a healthy replica of " + floating.Service + " can hold the address and admit its ports"
}

// AffectsHolders reports whether the result of Place can depend on the change of a record. Either version may be nil.
// Nearly every entry of the log stores a node, so reports are compared by their pointers.
// now must have its RowRevision.
func AffectsHolders(old, now proto.Message) bool {
	if vm, isVM := now.(*logv1.VM); isVM {
		previous, _ := old.(*logv1.VM)
		isReplica := func(vm *logv1.VM) bool { return len(vmspec.Services(vm.GetSpec())) > 0 }
		hasNewRow := vm.EndpointRevision != previous.GetEndpointRevision()
		return hasNewRow && (isReplica(vm) || isReplica(previous))
	}

	before, _ := old.(*logv1.Node)
	after, _ := now.(*logv1.Node)
	return standing(before) != standing(after) || before.GetHost().GetNetwork() != after.GetHost().GetNetwork()
}

// HolderChange is a new version of an address, and the event that describes it.
type HolderChange struct {
	Address *logv1.FloatingAddress
	// Type, Node and Message are those of the event.
	Type          vocab.EventType
	Node, Message string
}

// Place returns the changes that the hosts' probes and ranks call for. The addresses of s are updated in place,
// without modifying their records.
func (s FloatingView) Place(now *timestamppb.Timestamp) (changes []HolderChange) {
	for i := range s.Addresses {
		if change, ok := s.recordProbe(s.Addresses[i]); ok {
			s.replace(i, change.Address, now)
			changes = append(changes, change)
		}
		if change, ok := s.move(s.Addresses[i]); ok {
			s.replace(i, change.Address, now)
			changes = append(changes, change)
		}
	}
	return changes
}

// replace stores next as the new version of address i. If the host differs, replace notes the move in next.
func (s FloatingView) replace(i int, next *logv1.FloatingAddress, now *timestamppb.Timestamp) {
	old := s.Addresses[i]
	if next.NodeId != old.NodeId {
		next.MoveTime = now
		next.PreviousNodeId = 0
		if old.Verified && standing(s.Node(old.NodeId)) > unresponsive {
			next.PreviousNodeId = old.NodeId
		}
	}
	s.Addresses[i] = next
}

// floatingReportOf returns what the host of an address has reported about it, or nil. The host may be nil.
func floatingReportOf(f *logv1.FloatingAddress, host *logv1.Node) *logv1.FloatingReport {
	for _, report := range host.GetHost().GetNetwork().GetFloating() {
		if report.Uid == f.Uid {
			return report
		}
	}
	return nil
}

// IsHeld reports whether the host of an address responds, and has reported that it answers at the address.
func IsHeld(f *logv1.FloatingAddress, host *logv1.Node) bool {
	return f.Verified && standing(host) > unresponsive && floatingReportOf(f, host).GetHeld()
}

// WhyNotHeld returns why an address is neither held nor in use. The result may be a marker of package text.
func WhyNotHeld(f *logv1.FloatingAddress, host *logv1.Node) string {
	if host == nil {
		return text.FloatingUnassigned.With(f.Address)
	}
	if standing(host) <= unresponsive {
		return host.Name + " has no lease, and no other host can take the address now"
	}

	why := host.Name + " has not reported yet that it holds the address"
	if !f.Verified {
		why = host.Name + " checks whether another machine has the address"
	}

	// If the host has failed to probe or to take the address, the detail is that error.
	if detail := host.GetHost().GetNetwork().GetDetail(); detail != "" {
		why += "; its network reports: " + detail
	}
	return why
}

// recordProbe returns the change after the host of an unverified address has reported the result of its probe.
func (s FloatingView) recordProbe(floating *logv1.FloatingAddress) (HolderChange, bool) {
	host := s.Node(floating.NodeId)
	report := floatingReportOf(floating, host)
	if floating.Verified || report == nil {
		return HolderChange{}, false
	}
	if report.UsedBy != "" {
		return markInUse(floating, report.UsedBy, host), true
	}

	// A node may have reported the address since CheckAdd, and have missed the probe.
	address := netip.MustParseAddr(floating.Address)
	for _, node := range s.nodesNear(address) {
		if ownsAddress(node, address) {
			return markInUse(floating, node.Name, node), true
		}
	}

	next := proto.CloneOf(floating)
	next.Verified = true
	return HolderChange{
		Address: next,
		Type:    vocab.EventAddressVerified,
		Node:    host.Name,
		Message: text.FloatingVerified.With(next.Address),
	}, true
}

// move returns the change that gives an address to a better host, or takes it from a host that can't keep it.
func (s FloatingView) move(floating *logv1.FloatingAddress) (HolderChange, bool) {
	ranks := s.rankingFor(floating)
	holder := s.Node(floating.NodeId)
	holderRank := ranks.of(holder)
	isIdeal := holderRank == ranks.highest() && len(ranks.missedOn(holder)) == 0
	if floating.UsedBy != "" || isIdeal {
		return HolderChange{}, false
	}

	// A host that is held back still serves the VMs from before the restore, and a new host can't reach them.
	canKeep := holderRank > unfit
	if canKeep && floating.Verified && s.IsBlockedByRestore(holder) {
		mark.Reach("networks: a floating address stays on a host from before a restore")
		return HolderChange{}, false
	}

	if best := s.bestHost(ranks, holder); best != nil {
		next := proto.CloneOf(floating)
		next.NodeId = best.Id
		return HolderChange{
			Address: next,
			Type:    vocab.EventAddressAssigned,
			Node:    best.Name,
			Message: text.FloatingAssigned.With(next.Address, best.Name),
		}, true
	}

	if holderRank >= ready {
		return HolderChange{}, false
	}

	// A node may have the address as its own, and have been off during the probe.
	for _, node := range s.nodesNear(ranks.address) {
		if standing(node) == ready && hasAddress(node, ranks.address) {
			return markInUse(floating, node.Name, node), true
		}
	}

	if canKeep || floating.NodeId == 0 {
		return HolderChange{}, false
	}
	next := proto.CloneOf(floating)
	next.NodeId = 0
	return HolderChange{
		Address: next,
		Type:    vocab.EventAddressUnassigned,
		Node:    holder.GetName(),
		Message: text.FloatingUnassigned.With(next.Address),
	}, true
}

// markInUse returns the change for an address that the machine usedBy has. The event names the reporter.
func markInUse(floating *logv1.FloatingAddress, usedBy string, reporter *logv1.Node) HolderChange {
	next := proto.CloneOf(floating)
	next.UsedBy = usedBy
	next.NodeId = 0
	return HolderChange{
		Address: next,
		Type:    vocab.EventAddressInUse,
		Node:    reporter.Name,
		Message: text.FloatingInUse.With(next.Address, usedBy),
	}
}

// isImprovement reports whether a host is better for the address than its holder, which may be nil.
func (r ranking) isImprovement(holder, host *logv1.Node) bool {
	// Among hosts that stay up, the firewalls count before the ranks, because a blocked port is an outage.
	if r.of(holder) >= drained && r.of(host) >= drained {
		if r.moveMayClose(holder, host) {
			return false
		}
		if standing(host) == ready && r.moveOpens(holder, host) {
			return true
		}
	}
	return r.of(host) > max(r.of(holder), unresponsive) // an unresponsive host gets no address
}

// bestHost returns the best of the hosts that are an improvement on the holder, or nil. The holder may be nil.
func (s FloatingView) bestHost(ranks ranking, holder *logv1.Node) *logv1.Node {
	candidates := s.nodesNear(ranks.address)
	for _, id := range ranks.replicaHosts {
		candidates = append(candidates, s.Node(id))
	}
	candidates = slices.DeleteFunc(candidates, func(host *logv1.Node) bool { return !ranks.isImprovement(holder, host) })
	if len(candidates) == 0 {
		return nil
	}

	held := map[uint64]int{} // by node
	for _, floating := range s.Addresses {
		held[floating.NodeId]++
	}

	// The first drawback that differs decides.
	drawbacks := func(host *logv1.Node) []int {
		return []int{
			int(drained - min(ranks.of(host), drained)), // the host shuts down
			len(ranks.closedByMove(holder, host)),
			len(ranks.closedOn(host)),
			int(ranks.highest() - ranks.of(host)),
			len(host.Host.Network.UnreachablePeers),
			held[host.Id],
		}
	}
	best := slices.MinFunc(candidates, func(a, b *logv1.Node) int { return slices.Compare(drawbacks(a), drawbacks(b)) })

	// A host whose report is incomplete may improve on the best one, although not on the holder. Each such step
	// has fewer closed ports or a higher rank, so the search ends.
	return cmp.Or(s.bestHost(ranks, best), best)
}
