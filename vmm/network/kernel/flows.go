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
		f.guests[g.Address] = true
		f.guests[g.Address6] = true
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
	proto := netplan.Protocol(flow.Forward.Protocol)
	client := addressOf(flow.Forward.SrcIP)
	asked := netip.AddrPortFrom(addressOf(flow.Forward.DstIP), flow.Forward.DstPort)
	server := netip.AddrPortFrom(addressOf(flow.Reverse.SrcIP), flow.Reverse.SrcPort)
	keepsClient := client == addressOf(flow.Reverse.DstIP) // the source is not translated

	// The next VM with the address of a guest that has left must not get the replies.
	if f.isVM(client) && !f.guests[client] && !keepsClient {
		return true
	}

	target, isPublished := f.find(ports, portsAt, asked, proto)
	_, usedByProgram := f.find(busy, busyAt, asked, proto)
	isBusy := usedByProgram && !f.contents.hasAddress(floating, asked.Addr())
	isShared := slices.ContainsFunc(f.counts, func(count int) bool {
		_, found := f.find(sharedPorts, sharedPortsAt, asked, proto, native(firstSlot(count))...)
		return found
	})

	// Datagrams that began before their port was offered would never reach the VM.
	if server == asked {
		isOffered := (isPublished || isShared) && !isBusy
		toNode := f.contents.hasAddress(nodes, asked.Addr()) || asked.Addr().IsLoopback()
		return proto == netplan.UDP && isOffered && toNode
	}

	if replica, isReplica := f.replicas[server.Addr()]; isReplica {
		// Replies to the client's own address must pass this host, which reverses the translation.
		repliesPassHere := f.guests[client] || (replica.Local && !f.isVM(client))
		if keepsClient && !repliesPassHere {
			return true
		}
		if proto == netplan.TCP { // any other replica may complete the handshake before the deletion
			return tcpState(flow) == nl.TCP_CONNTRACK_SYN_SENT && replica.Suspect && !replica.Chosen
		}
		if !replica.Chosen && client != replica.Address { // such a replica gets only its own flows
			return true
		}
		toPublishedPort := asked.Addr() != replica.Service
		return toPublishedPort && (isBusy || !isShared)
	}

	if !f.isVM(server.Addr()) { // not the translation of a published port
		return false
	}
	if target != targetValue(server) { // the port is gone, or leads elsewhere
		return true
	}
	if keepsClient && !f.guests[server.Addr()] { // the VM has left, so its replies bypass this host
		return true
	}
	return isBusy && proto == netplan.UDP
}

func (f *flowFilter) isVM(a netip.Addr) bool {
	isHost := f.contents.hasAddress(hosts, a)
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
		value, found = f.contents[s][key+string(slot)]
		if found {
			break
		}
	}
	return value, found
}
