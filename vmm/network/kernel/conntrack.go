package kernel

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/network/netplan"
	"github.com/blixard/blixard/vmm/network/router"
)

// This file reads and writes the entries of conntrack that a live move takes along: see router.Translator.

var _ router.Translator = (*Backend)(nil)

// tcpState returns conntrack's state of a flow, or 0 for another protocol.
func tcpState(flow *netlink.ConntrackFlow) uint8 {
	if tcp, ok := flow.ProtoInfo.(*netlink.ProtoInfoTCP); ok {
		return tcp.State
	}
	return 0
}

// Flows returns the open TCP connections to services, and those of outside clients whose addresses guests see.
func (b *Backend) Flows(t *netplan.Table) (list []router.Flow, err error) {
	all, err := listTCPFlows()
	for _, f := range all {
		if _, toService := t.ServiceAt(f.Service.Addr()); toService && isOpen(f) {
			list = append(list, f)
		}
	}
	return append(list, b.outsideFlows(t, all)...), err
}

// listTCPFlows returns conntrack's entries for TCP, whatever their ends are.
func listTCPFlows() (list []router.Flow, err error) {
	all, err := netlink.ConntrackTableList(netlink.ConntrackTable, unix.AF_UNSPEC)
	for _, flow := range all {
		f := router.Flow{State: tcpState(flow), Seconds: flow.TimeOut}
		f.Client, f.Service = endsOf(flow.Forward)
		f.Replica, f.Source = endsOf(flow.Reverse)
		if f.State != 0 {
			list = append(list, f)
		}
	}
	if err != nil {
		return list, fmt.Errorf("list the connections of conntrack: %w", err)
	}
	return list, nil
}

func isOpen(f router.Flow) bool { return f.State < nl.TCP_CONNTRACK_TIME_WAIT }

func endsOf(t netlink.IPTuple) (from, to netip.AddrPort) {
	return netip.AddrPortFrom(addressOf(t.SrcIP), t.SrcPort), netip.AddrPortFrom(addressOf(t.DstIP), t.DstPort)
}

// ReplaceFlows changes conntrack's entries for the flows of guests that have left, and of those that have arrived.
func (b *Backend) ReplaceFlows(old, added []router.Flow) error {
	b.cleaning.Lock() // a filter from before the move would delete the new flows
	defer b.cleaning.Unlock()

	var errs []error
	for _, f := range old {
		if b.isOwnDetour(f) {
			errs = append(errs, replaceFlow(f, startOfDetour(f)))
		} else {
			deleteFlow(f)
		}
	}

	var returned []router.Flow
	for _, f := range added {
		switch {
		case b.isOwnDetour(f):
			returned = append(returned, f)
		case f.Detour.IsValid():
			errs = append(errs, replaceFlow(startOfDetour(f), endOfDetour(f)))
		default:
			deleteFlow(f)
			errs = append(errs, createFlow(f))
		}
	}
	errs = append(errs, removeDetours(returned))

	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("add connections to conntrack: %w", err)
	}
	return nil
}

// replaceFlow enters a flow in place of another one with the same client.
func replaceFlow(old, next router.Flow) error {
	deleteFlow(next)
	deleteFlow(old)
	return createFlow(next)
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

// maxFlowSeconds is the kernel's default timeout for an idle connection.
const maxFlowSeconds = 5 * 24 * 60 * 60

// createFlow enters an open TCP connection with its translations.
func createFlow(f router.Flow) error {
	// A handshake needs sequence numbers, so a flow that is still in one is entered as established.
	state := max(f.State, nl.TCP_CONNTRACK_ESTABLISHED)
	flagsAndMask := []byte{tcpIgnoreWindows, tcpIgnoreWindows}
	info := nl.NewRtAttr(unix.NLA_F_NESTED|nl.CTA_PROTOINFO, nil)
	tcp := info.AddRtAttr(unix.NLA_F_NESTED|nl.CTA_PROTOINFO_TCP, nil)
	tcp.AddRtAttr(nl.CTA_PROTOINFO_TCP_STATE, []byte{state})
	tcp.AddRtAttr(nl.CTA_PROTOINFO_TCP_FLAGS_ORIGINAL, flagsAndMask)
	tcp.AddRtAttr(nl.CTA_PROTOINFO_TCP_FLAGS_REPLY, flagsAndMask)

	return askConntrack(nl.IPCTNL_MSG_CT_NEW, unix.NLM_F_CREATE|unix.NLM_F_EXCL, f,
		tuple(nl.CTA_TUPLE_ORIG, f.Client, f.Service),
		tuple(nl.CTA_TUPLE_REPLY, f.Service, f.Client),
		translation(ctaNATDestination, f.Replica),
		translation(ctaNATSource, f.Source),
		info,
		nl.NewRtAttr(nl.CTA_STATUS, binary.BigEndian.AppendUint32(nil, statusRepliedAssuredAndConfirmed)),
		nl.NewRtAttr(nl.CTA_TIMEOUT, binary.BigEndian.AppendUint32(nil, min(f.Seconds, maxFlowSeconds))),
	)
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
