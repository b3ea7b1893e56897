package network

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// A rank orders hosts as holders of an address, worst first.
type rank int

const (
	unfit        rank = iota
	unresponsive      // keeps an address that no other host can take, and gets none
	shuttingDown
	drained
	ready
)

// standing returns the rank of a node for the addresses in its subnets. The node may be nil.
func standing(n *logv1.Node) rank {
	switch h := n.GetHost(); {
	case h.GetNetwork().GetMode() != logv1.NetworkMode_NETWORK_MODE_ROOT || n.Lost:
		return unfit
	case h.Suspect || h.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE || h.Shutdown.GetComplete():
		return unresponsive
	case h.Shutdown != nil:
		return shuttingDown
	case n.Drain != nil:
		return drained
	}
	return ready
}

func rankOf(n *logv1.Node, a netip.Addr) rank {
	r := standing(n)
	if r == unfit {
		return unfit
	}
	if _, ok := hostSubnetOf(n, a); !ok || hasAddress(n, a) {
		return unfit
	}
	return r
}

// AffectsHolders reports whether the result of Place can depend on the change of a record. Either version may be nil.
// Nearly every entry of the log stores a node, so reports are compared by their pointers.
func AffectsHolders(old, now proto.Message) bool {
	was, _ := old.(*logv1.Node)
	is, _ := now.(*logv1.Node)
	return standing(was) != standing(is) || was.GetHost().GetNetwork() != is.GetHost().GetNetwork()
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
func (s FloatingSite) Place(now *timestamppb.Timestamp) (changes []HolderChange) {
	for i := range s.Addresses {
		for _, decide := range []func(*logv1.FloatingAddress) (HolderChange, bool){s.recordProbe, s.move} {
			if c, ok := decide(s.Addresses[i]); ok {
				if c.Address.NodeId != s.Addresses[i].NodeId {
					c.Address.MoveTime = now
					c.Address.PreviousNodeId = 0
					if old := s.Addresses[i]; old.Verified && standing(s.Node(old.NodeId)) > unresponsive {
						c.Address.PreviousNodeId = old.NodeId
					}
				}
				s.Addresses[i] = c.Address
				changes = append(changes, c)
			}
		}
	}
	return changes
}

// floatingReportOf returns what the host of an address has reported about it, or nil. The host may be nil.
func floatingReportOf(f *logv1.FloatingAddress, host *logv1.Node) *logv1.FloatingReport {
	reports := host.GetHost().GetNetwork().GetFloating()
	if i := slices.IndexFunc(reports, func(r *logv1.FloatingReport) bool { return r.Uid == f.Uid }); i >= 0 {
		return reports[i]
	}
	return nil
}

// IsHeld reports whether the host of an address responds, and has reported that it answers at the address.
func IsHeld(f *logv1.FloatingAddress, host *logv1.Node) bool {
	return f.Verified && standing(host) > unresponsive && floatingReportOf(f, host).GetHeld()
}

// WhyNotHeld returns why an address is neither held nor in use. The result may be a marker of package text.
func WhyNotHeld(f *logv1.FloatingAddress, host *logv1.Node) string {
	switch detail := host.GetHost().GetNetwork().GetDetail(); {
	case host == nil:
		return text.FloatingUnassigned.With(f.Address)
	case standing(host) <= unresponsive:
		return host.Name + " has no lease, and no other host can take the address now"
	case strings.Contains(detail, f.Address+":"):
		return fmt.Sprintf("%s reports: %s", host.Name, detail)
	case !f.Verified:
		return host.Name + " checks whether another machine has the address"
	}
	return host.Name + " has not reported yet that it holds the address"
}

func (s FloatingSite) recordProbe(f *logv1.FloatingAddress) (HolderChange, bool) {
	host := s.Node(f.NodeId)
	r := floatingReportOf(f, host)
	if f.Verified || r == nil {
		return HolderChange{}, false
	}
	f = logv1.Clone(f)
	if r.UsedBy != "" {
		f.UsedBy = r.UsedBy
		f.NodeId = 0
		return HolderChange{f, vocab.EventAddressInUse, host.Name, text.FloatingInUse.With(f.Address, f.UsedBy)}, true
	}
	f.Verified = true
	return HolderChange{f, vocab.EventAddressVerified, host.Name, text.FloatingVerified.With(f.Address)}, true
}

func (s FloatingSite) move(f *logv1.FloatingAddress) (HolderChange, bool) {
	a := netip.MustParseAddr(f.Address)
	old := s.Node(f.NodeId)
	has := rankOf(old, a)
	// A host that is held back still serves the VMs from before the restore, and a new host can't reach them.
	if f.UsedBy != "" || has == ready || has > unfit && f.Verified && s.IsHeldBack(old) {
		return HolderChange{}, false
	}
	best := s.bestHost(a, max(has, unresponsive))
	if best == nil {
		for _, n := range s.nodesNear(a) { // the owner may have been off during the probe
			if standing(n) == ready && hasAddress(n, a) {
				f = logv1.Clone(f)
				f.UsedBy = n.Name
				f.NodeId = 0
				return HolderChange{f, vocab.EventAddressInUse, n.Name, text.FloatingInUse.With(f.Address, f.UsedBy)}, true
			}
		}
	}
	if best == nil && (has > unfit || f.NodeId == 0) {
		return HolderChange{}, false
	}
	f = logv1.Clone(f)
	f.NodeId = best.GetId()
	if best == nil {
		return HolderChange{f, vocab.EventAddressUnassigned, old.GetName(), text.FloatingUnassigned.With(f.Address)}, true
	}
	return HolderChange{f, vocab.EventAddressAssigned, best.Name, text.FloatingAssigned.With(f.Address, best.Name)}, true
}

// bestHost returns the host with the highest rank above a rank, or nil. Among equal hosts, it prefers the one that
// reaches most others, and then the one with the fewest addresses.
func (s FloatingSite) bestHost(a netip.Addr, above rank) (best *logv1.Node) {
	holds := map[uint64]int{}
	for _, f := range s.Addresses {
		holds[f.NodeId]++
	}
	misses := func(n *logv1.Node) int { return len(n.Host.Network.UnreachablePeers) }
	for _, n := range s.nodesNear(a) {
		if r := rankOf(n, a); r > above || r == above && best != nil && cmp.Or(misses(n)-misses(best), holds[n.Id]-holds[best.Id]) < 0 {
			best = n
			above = r
		}
	}
	return best
}
