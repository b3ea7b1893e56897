package kernel

import (
	"errors"
	"net/netip"
	"slices"
	"strconv"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"

	"github.com/blixard/blixard/vmm/network/listeners"
	"github.com/blixard/blixard/vmm/network/netplan"
)

// connectionLimit returns the share of conntrack's table for one VM: a sixteenth, up to 16,384.
// The kernel's time for counting grows with the number.
func connectionLimit() uint32 {
	const most = 16384
	size, _ := strconv.ParseUint(sysctl("netfilter/nf_conntrack_max").get(), 10, 32) // missing until the module is loaded
	share := uint32(size / 16)
	if share == 0 {
		return most
	}
	return min(share, most)
}

// flowFilter selects the entries of conntrack that the rules would no longer create. The kernel translates only the
// first packet of a flow, and a UDP client that keeps sending would keep an outdated translation permanently.
type flowFilter struct {
	contents  contents
	networks  []netip.Prefix
	guests    map[netip.Addr]bool // of this host
	replicas  map[netip.Addr]netplan.Replica
	counts    []int // policy.choiceCounts
	listeners []listeners.Listener
}

func (b *Backend) newFlowFilter(plan *netplan.Plan) *flowFilter {
	f := &flowFilter{
		contents: b.firewall.contents(),
		guests:   map[netip.Addr]bool{},
		replicas: map[netip.Addr]netplan.Replica{},
		counts:   b.choiceCounts,
	}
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
	var listErr error
	f.listeners, listErr = listeners.List()

	errs := []error{listErr}
	for _, family := range routeFamilies() {
		_, err := netlink.ConntrackDeleteFilters(netlink.ConntrackTable, netlink.InetFamily(family), f)
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// trackedFlow is an entry of conntrack.
type trackedFlow struct {
	proto    netplan.Protocol
	tcpState uint8
	client   netip.Addr
	// asked is where the client has sent its packets, and server is where they go after the translation.
	asked, server netip.AddrPort
	// keepsClient is set if the source is not translated.
	keepsClient bool
}

// MatchConntrackFlow reports whether a flow is outdated.
func (f *flowFilter) MatchConntrackFlow(entry *netlink.ConntrackFlow) bool {
	client, asked := endsOf(entry.Forward)
	server, source := endsOf(entry.Reverse)
	flow := trackedFlow{
		proto:       netplan.Protocol(entry.Forward.Protocol),
		tcpState:    tcpState(entry),
		client:      client.Addr(),
		asked:       asked,
		server:      server,
		keepsClient: client.Addr() == source.Addr(),
	}

	// The next VM with the address of a guest that has left must not get the replies.
	clientIsElsewhere := f.isVM(flow.client) && !f.guests[flow.client]
	if clientIsElsewhere && !flow.keepsClient {
		return true
	}

	// Neither must it get the client of a detour.
	isEndOfDetour := server == asked && !flow.keepsClient && f.contents.hasAddress(hosts, flow.client)
	if isEndOfDetour && f.isVM(server.Addr()) {
		return !f.guests[server.Addr()]
	}

	if server == asked {
		return f.missesPublishedPort(flow) || f.missesMasquerade(flow) || f.isReversed(flow, client.Port())
	}
	if replica, isReplica := f.replicas[server.Addr()]; isReplica {
		return f.isOutdatedForReplica(flow, replica)
	}
	if f.isVM(server.Addr()) {
		return f.isOutdatedForVM(flow)
	}
	return false // not the translation of a published port
}

// missesMasquerade reports whether datagrams leave the host with a guest's address, because their flow began while the
// table was missing. They would never get a reply.
func (f *flowFilter) missesMasquerade(flow trackedFlow) bool {
	to := flow.asked.Addr()
	staysInCluster := f.isVM(to) || f.contents.hasAddress(hosts, to) || f.contents.hasAddress(nodes, to)
	return flow.proto == netplan.UDP && f.guests[flow.client] && flow.keepsClient && !staysInCluster
}

// isReversed reports whether a server of the host counts as the client of a guest. That happens if the guest has
// connected while the table was missing, and conntrack has first seen an answer. The guest's packets would pass as replies.
func (f *flowFilter) isReversed(flow trackedFlow, clientPort uint16) bool {
	if !f.isVM(flow.asked.Addr()) || f.isVM(flow.client) {
		return false
	}
	hasPort := func(l listeners.Listener) bool { return l.Protocol == flow.proto && l.Address.Port() == clientPort }
	return slices.ContainsFunc(f.listeners, hasPort) && isOwnAddress(flow.client)
}

// missesPublishedPort reports whether a flow without a translation needs one. Datagrams that began before their port
// was offered would never reach the VM.
func (f *flowFilter) missesPublishedPort(flow trackedFlow) bool {
	if flow.proto != netplan.UDP {
		return false
	}

	_, isPublished := f.find(ports, portsAt, flow.asked, flow.proto)
	isOffered := (isPublished || f.asksSharedPort(flow)) && !f.asksBusyPort(flow)
	toNode := f.contents.hasAddress(nodes, flow.asked.Addr()) || flow.asked.Addr().IsLoopback()
	return isOffered && toNode
}

// isOutdatedForReplica reports whether a flow must leave the replica that it is translated to.
func (f *flowFilter) isOutdatedForReplica(flow trackedFlow, replica netplan.Replica) bool {
	// Replies to the client's own address must pass this host, which reverses the translation.
	repliesPassHere := f.guests[flow.client] || (replica.Local && !f.isVM(flow.client))
	if flow.keepsClient && !repliesPassHere {
		return true
	}

	// A connection ends only while it waits for a suspect replica. Any other replica may complete the handshake
	// before the deletion.
	if flow.proto == netplan.TCP {
		isConnecting := flow.tcpState == nl.TCP_CONNTRACK_SYN_SENT
		return isConnecting && replica.Suspect && !replica.Chosen
	}

	// A replica that is not chosen gets only its own flows.
	if !replica.Chosen && flow.client != replica.Address {
		return true
	}

	if flow.asked.Addr() == replica.Service {
		return false
	}
	return f.asksBusyPort(flow) || !f.asksSharedPort(flow) // the published port is no longer offered
}

// isOutdatedForVM reports whether the translation of a published port to a VM is outdated.
func (f *flowFilter) isOutdatedForVM(flow trackedFlow) bool {
	target, _ := f.find(ports, portsAt, flow.asked, flow.proto)
	if target != targetValue(flow.server) { // the port is gone, or leads elsewhere
		return true
	}
	if flow.keepsClient && !f.guests[flow.server.Addr()] { // the VM has left, so its replies bypass this host
		return true
	}
	return flow.proto == netplan.UDP && f.asksBusyPort(flow)
}

// asksBusyPort reports whether a program of the host keeps the port. No program keeps one at a floating address.
func (f *flowFilter) asksBusyPort(flow trackedFlow) bool {
	_, usedByProgram := f.find(busy, busyAt, flow.asked, flow.proto)
	return usedByProgram && !f.contents.hasAddress(floating, flow.asked.Addr())
}

// asksSharedPort reports whether the replicas of a service share the port.
func (f *flowFilter) asksSharedPort(flow trackedFlow) bool {
	for _, count := range f.counts {
		slot := native(firstSlot(count))
		if _, found := f.find(sharedPorts, sharedPortsAt, flow.asked, flow.proto, slot...); found {
			return true
		}
	}
	return false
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
