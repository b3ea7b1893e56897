package kernel

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/network/netplan"
	"github.com/blixard/blixard/vmm/network/router"
)

// The host of a client chooses the replica. The choices of a front are elements of a map, whose keys end with a slot.
// Each number of choices has its own range of slots, and one rule that draws a slot from that range. So the number of
// rules does not depend on the number of services.

func firstSlot(count int) uint32 { return uint32(count * (count - 1) / 2) }

func randomSlot(count int) field {
	return field{nftables.TypeMark, func(r uint32) expr.Any {
		return &expr.Numgen{Register: r, Type: unix.NFT_NG_RANDOM, Modulus: uint32(count), Offset: firstSlot(count)}
	}}
}

func withSlot(key func(*family) []field) func(*family) []field {
	return func(f *family) []field { return append(key(f), randomSlot(1)) }
}

func byBothAddresses(f *family) []field { return []field{f.saddr, f.daddr} }

var (
	// services has the addresses of Plan.Services, and waiting those with Waits.
	services = newSetPair("services", false, byAddress)
	waiting  = newSetPair("waiting", false, byAddress)
	// choices, sharedPorts and sharedPortsAt have Plan.Choices.
	choices       = newSetPair("choices", true, withSlot(byAddress)).withoutPorts()
	sharedPorts   = newSetPair("shared_ports", true, withSlot(byPort))
	sharedPortsAt = newSetPair("shared_ports_at", true, withSlot(byAddressAndPort))
	// unchosen has the replicas of this host that reach only themselves, each with its service.
	unchosen = newSetPair("unchosen", false, byBothAddresses)
	// loops leads from a replica of this host that has reached itself to its service.
	loops    = newSetPair("loops", true, byBothAddresses).withoutPorts()
	replicas = newSetPair("replicas", false, byAddress)
)

func (p setPair) withoutPorts() setPair {
	p[ip].hasNoPorts = true
	p[ip6].hasNoPorts = true
	return p
}

// serviceContents returns the elements for services, and the sorted values of Choice.Count.
func serviceContents(plan *netplan.Plan) (contents, []int) {
	c := newContents(services, waiting, choices, sharedPorts, sharedPortsAt, unchosen, loops, replicas)
	for s := range plan.Services.All() {
		c.addAddress(services, s.Address)
		if s.Waits {
			c.addAddress(waiting, s.Address)
		}
	}

	counts := map[int]bool{}
	for x := range plan.Choices.All() {
		at := x.At.Addr()
		slot := native(firstSlot(x.Count) + uint32(x.Index))
		counts[x.Count] = true
		isServiceAddress := x.Protocol == 0
		if isServiceAddress {
			c[choices.of(at)][element(at.AsSlice(), slot)] = element(x.To.Addr().AsSlice())
		} else {
			s, key := portKey(sharedPorts, sharedPortsAt, at, x.Protocol, x.At.Port())
			c[s][key+element(slot)] = targetValue(x.To)
		}
	}

	for r := range plan.Replicas.All() {
		c.addAddress(replicas, r.Address)
		if !r.Local {
			continue
		}
		own := r.Address.AsSlice()
		c[loops.of(r.Address)][element(own, own)] = element(r.Service.AsSlice())
		if !r.Chosen {
			c[unchosen.of(r.Address)][element(own, r.Service.AsSlice())] = ""
		}
	}
	return c, slices.Sorted(maps.Keys(counts))
}

// addChoices adds the rules that translate the destination by a map with slots.
func (p policy) addChoices(c *chain, s *set) {
	for _, count := range p.choiceCounts {
		key := slices.Clone(s.key)
		key[len(key)-1] = randomSlot(count)
		c.add(s.nat(expr.NATTypeDestNAT, key))
	}
}

// serviceChain leads a guest to the services of its network.
func (p policy) serviceChain() *chain {
	c := regularChain("dnat_service")
	for _, f := range families {
		c.add(unchosen[f].has(), f.dnatToSource())
		p.addChoices(c, choices[f])
	}
	return c
}

// addServiceSources adds the rules for the source of a connection to a replica. A guest of its network keeps its address,
// unless it has reached itself.
func (p policy) addServiceSources(c *chain, asHost string) {
	for _, f := range families {
		c.add(loops[f].nat(expr.NATTypeSourceNAT, loops[f].key))
	}
	for _, n := range p.networks {
		c.add(fromInside, from(n.Prefix), to(n.Prefix), replicas[ip].has(), accept)
		c.add(fromInside, from(n.Prefix6), to(n.Prefix6), replicas[ip6].has(), accept)
	}
	for _, f := range families {
		if p.hasPeers { // a connection with the address of an outside client would end with a live move
			c.add(isTranslated, replicas[f].has(), goTo(asHost))
		}
	}
}

var _ router.Translator = (*Backend)(nil)

// tcpState returns conntrack's state of a flow, or 0 for another protocol.
func tcpState(flow *netlink.ConntrackFlow) uint8 {
	if tcp, ok := flow.ProtoInfo.(*netlink.ProtoInfoTCP); ok {
		return tcp.State
	}
	return 0
}

// Flows returns the open TCP connections to services from the kernel's conntrack table.
func (b *Backend) Flows(t *netplan.Table) (list []router.Flow, err error) {
	all, err := netlink.ConntrackTableList(netlink.ConntrackTable, unix.AF_UNSPEC)
	for _, flow := range all {
		f := router.Flow{State: tcpState(flow), Seconds: flow.TimeOut}
		f.Client, f.Service = endsOf(flow.Forward)
		f.Replica, f.Source = endsOf(flow.Reverse)
		_, toService := t.ServiceAt(f.Service.Addr())
		isOpenTCP := f.State != 0 && f.State < nl.TCP_CONNTRACK_TIME_WAIT
		if toService && isOpenTCP {
			list = append(list, f)
		}
	}
	if err != nil {
		return list, fmt.Errorf("list the connections of conntrack: %w", err)
	}
	return list, nil
}

func endsOf(t netlink.IPTuple) (from, to netip.AddrPort) {
	return netip.AddrPortFrom(addressOf(t.SrcIP), t.SrcPort), netip.AddrPortFrom(addressOf(t.DstIP), t.DstPort)
}

// ReplaceFlows deletes the old connections to services from the kernel's conntrack table, and enters the added ones.
func (b *Backend) ReplaceFlows(old, added []router.Flow) (err error) {
	b.cleaning.Lock() // a filter from before the move would delete the new flows
	defer b.cleaning.Unlock()
	for _, f := range old {
		deleteFlow(f)
	}
	for _, f := range added {
		deleteFlow(f)
		err = errors.Join(err, createFlow(f))
	}
	if err != nil {
		return fmt.Errorf("add connections to conntrack: %w", err)
	}
	return nil
}

// deleteFlow deletes any entry for the replica's packets. The host of the replica has one without a translation.
func deleteFlow(f router.Flow) {
	_ = askConntrack(nl.IPCTNL_MSG_CT_DELETE, 0, f, tuple(nl.CTA_TUPLE_ORIG, f.Replica, f.Source)) // the entry need not exist
}

// The values of nfnetlink_conntrack.h and nf_conntrack_tcp.h that package nl lacks.
const (
	ctaNATSource                          = 6
	ctaNATDestination                     = 13
	ctaNATAddress4                        = 1
	ctaNATAddress6                        = 4
	ctaNATProtocol                        = 3
	ctaNATPort                            = 1
	statusRepliedAssuredAndConfirmed      = 0b1110
	tcpIgnoreWindows                 byte = 0x08
)

func createFlow(f router.Flow) error {
	info := nl.NewRtAttr(unix.NLA_F_NESTED|nl.CTA_PROTOINFO, nil)
	tcp := info.AddRtAttr(unix.NLA_F_NESTED|nl.CTA_PROTOINFO_TCP, nil)
	tcp.AddRtAttr(nl.CTA_PROTOINFO_TCP_STATE, []byte{max(f.State, nl.TCP_CONNTRACK_ESTABLISHED)}) // a handshake needs sequence numbers
	tcp.AddRtAttr(nl.CTA_PROTOINFO_TCP_FLAGS_ORIGINAL, []byte{tcpIgnoreWindows, tcpIgnoreWindows})
	tcp.AddRtAttr(nl.CTA_PROTOINFO_TCP_FLAGS_REPLY, []byte{tcpIgnoreWindows, tcpIgnoreWindows})

	return askConntrack(nl.IPCTNL_MSG_CT_NEW, unix.NLM_F_CREATE|unix.NLM_F_EXCL, f,
		tuple(nl.CTA_TUPLE_ORIG, f.Client, f.Service), tuple(nl.CTA_TUPLE_REPLY, f.Service, f.Client),
		translation(ctaNATDestination, f.Replica), translation(ctaNATSource, f.Source), info,
		nl.NewRtAttr(nl.CTA_STATUS, binary.BigEndian.AppendUint32(nil, statusRepliedAssuredAndConfirmed)),
		nl.NewRtAttr(nl.CTA_TIMEOUT, binary.BigEndian.AppendUint32(nil, f.Seconds)))
}

func askConntrack(message, flags int, f router.Flow, attributes ...*nl.RtAttr) error {
	request := nl.NewNetlinkRequest(unix.NFNL_SUBSYS_CTNETLINK<<8|message, unix.NLM_F_ACK|flags)
	request.AddData(&nl.Nfgenmsg{NfgenFamily: familyOf(f.Client.Addr()).number})
	for _, a := range attributes {
		request.AddData(a)
	}
	_, err := request.Execute(unix.NETLINK_NETFILTER, 0)
	return err
}

func tuple(kind int, from, to netip.AddrPort) *nl.RtAttr {
	a := nl.NewRtAttr(unix.NLA_F_NESTED|kind, nil)
	source := nl.CTA_IP_V6_SRC
	destination := nl.CTA_IP_V6_DST
	if from.Addr().Is4() {
		source = nl.CTA_IP_V4_SRC
		destination = nl.CTA_IP_V4_DST
	}

	addresses := a.AddRtAttr(unix.NLA_F_NESTED|nl.CTA_TUPLE_IP, nil)
	ports := a.AddRtAttr(unix.NLA_F_NESTED|nl.CTA_TUPLE_PROTO, nil)
	addresses.AddRtAttr(source, from.Addr().AsSlice())
	addresses.AddRtAttr(destination, to.Addr().AsSlice())
	ports.AddRtAttr(nl.CTA_PROTO_NUM, []byte{byte(netplan.TCP)})
	ports.AddRtAttr(nl.CTA_PROTO_SRC_PORT, portBytes(from.Port()))
	ports.AddRtAttr(nl.CTA_PROTO_DST_PORT, portBytes(to.Port()))
	return a
}

func translation(kind int, to netip.AddrPort) *nl.RtAttr {
	a := nl.NewRtAttr(unix.NLA_F_NESTED|kind, nil)
	address := ctaNATAddress6
	if to.Addr().Is4() {
		address = ctaNATAddress4
	}
	a.AddRtAttr(address, to.Addr().AsSlice())
	a.AddRtAttr(unix.NLA_F_NESTED|ctaNATProtocol, nil).AddRtAttr(ctaNATPort, portBytes(to.Port()))
	return a
}
