package kernel

import (
	"cmp"
	"errors"
	"net/netip"
	"slices"
	"strconv"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"

	"github.com/blixard/blixard/vmm/network/netplan"
)

// connectionLimit returns the share of conntrack's table for one address of a VM: a sixteenth, up to 16,384.
// The kernel's time for counting grows with the number.
func connectionLimit() uint32 {
	const most = 16384
	size, _ := strconv.ParseUint(sysctl("netfilter/nf_conntrack_max").get(), 10, 32) // missing until the module is loaded
	return min(cmp.Or(uint32(size/16), most), most)
}

// flowFilter selects the entries of conntrack that the rules would no longer create. The kernel translates only the
// first packet of a flow, and a UDP client that keeps sending would keep an outdated translation permanently.
type flowFilter struct {
	contents contents
	networks []netip.Prefix
	guests   map[netip.Addr]bool // of this host
	replicas map[netip.Addr]netplan.Replica
	counts   []int // policy.choiceCounts
}

func (b *Backend) newFlowFilter(plan *netplan.Plan) *flowFilter {
	f := &flowFilter{contents: b.firewall.contents(), guests: map[netip.Addr]bool{}, replicas: map[netip.Addr]netplan.Replica{}, counts: b.choiceCounts}
	for r := range plan.Replicas.All() {
		f.replicas[r.Address] = r
	}
	for n := range plan.Networks.All() {
		f.networks = append(f.networks, n.Prefix, n.Prefix6)
	}
	for _, g := range b.guests() {
		f.guests[g.Address], f.guests[g.Address6] = true, true
	}
	return f
}

// deleteFlows reads all flows of the host, which can take seconds.
func (f *flowFilter) deleteFlows() error {
	var errs []error
	for _, family := range routeFamilies() {
		_, err := netlink.ConntrackDeleteFilters(netlink.ConntrackTable, netlink.InetFamily(family), f)
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// MatchConntrackFlow reports whether a flow is outdated.
func (f *flowFilter) MatchConntrackFlow(flow *netlink.ConntrackFlow) bool {
	client, asked := addressOf(flow.Forward.SrcIP), netip.AddrPortFrom(addressOf(flow.Forward.DstIP), flow.Forward.DstPort)
	server := netip.AddrPortFrom(addressOf(flow.Reverse.SrcIP), flow.Reverse.SrcPort)
	proto, keepsClient := netplan.Protocol(flow.Forward.Protocol), client == addressOf(flow.Reverse.DstIP)
	target, isPublished := f.find(ports, portsAt, asked, proto)
	_, isBusy := f.find(busy, busyAt, asked, proto)
	_, isFloating := f.contents[floating.of(asked.Addr())][element(asked.Addr().AsSlice())]
	isBusy = isBusy && !isFloating
	isShared := slices.ContainsFunc(f.counts, func(count int) bool {
		_, found := f.find(sharedPorts, sharedPortsAt, asked, proto, native(firstSlot(count))...)
		return found
	})
	replica, isReplica := f.replicas[server.Addr()]
	switch {
	case f.isVM(client) && !f.guests[client] && !keepsClient: // the next VM with that address must not get the replies
		return true
	case server != asked && isReplica:
		toService := asked.Addr() == replica.Service
		if keepsClient && !f.guests[client] && (f.isVM(client) || !replica.Local) {
			return true
		}
		if proto == netplan.TCP { // any other replica may complete the handshake before the deletion
			return tcpState(flow) == nl.TCP_CONNTRACK_SYN_SENT && replica.Suspect && !replica.Chosen
		}
		return !replica.Chosen && client != replica.Address || !toService && (isBusy || !isShared)
	case server != asked && f.isVM(server.Addr()):
		return target != targetValue(server) || keepsClient && !f.guests[server.Addr()] || isBusy && proto == netplan.UDP
	}
	_, toNode := f.contents[nodes.of(asked.Addr())][element(asked.Addr().AsSlice())]
	return server == asked && proto == netplan.UDP && (isPublished || isShared) && !isBusy && (toNode || asked.Addr().IsLoopback())
}

func (f *flowFilter) isVM(a netip.Addr) bool {
	_, isHost := f.contents[hosts.of(a)][element(a.AsSlice())]
	return !isHost && slices.ContainsFunc(f.networks, func(p netip.Prefix) bool { return p.Contains(a) })
}

// find looks up a port in the set for one address, and then in that for all.
func (f *flowFilter) find(all, at setPair, to netip.AddrPort, p netplan.Protocol, slot ...byte) (value string, found bool) {
	everywhere := netip.IPv6Unspecified()
	if to.Addr().Is4() {
		everywhere = netip.IPv4Unspecified()
	}
	for _, a := range []netip.Addr{to.Addr(), everywhere} {
		s, key := portKey(all, at, a, p, to.Port())
		if value, found = f.contents[s][key+string(slot)]; found {
			break
		}
	}
	return value, found
}
