package kernel

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"

	"github.com/blixard/blixard/vmm/network/gateway"
)

// This file probes for an address on an Ethernet link, and announces it. IPv4 uses ARP (RFC 5227), and
// IPv6 neighbour discovery (RFC 4861 and 4862).

// neighborConn is a packet socket for one address on one link. The host's firewall does not affect it.
type neighborConn struct {
	// Link is the interface as it was when the connection was opened.
	Link    net.Interface
	address netip.Addr
	socket  *os.File
}

// openNeighborConn requires CAP_NET_RAW.
func openNeighborConn(link net.Interface, address netip.Addr) (*neighborConn, error) {
	if len(link.HardwareAddr) != header.EthernetAddressSize {
		return nil, fmt.Errorf("%s is not an Ethernet interface", link.Name)
	}

	c := &neighborConn{Link: link, address: address}
	program, err := bpf.Assemble(c.answerFilter())
	if err != nil {
		return nil, err
	}
	var filter []unix.SockFilter
	for _, i := range program {
		filter = append(filter, unix.SockFilter{Code: i.Op, Jt: i.Jt, Jf: i.Jf, K: i.K})
	}

	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0) // receives nothing until it is bound
	if err != nil {
		return nil, fmt.Errorf("open a packet socket: %w", err)
	}
	c.socket = os.NewFile(uintptr(fd), "packet socket")

	filterProgram := &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	at := &unix.SockaddrLinklayer{Protocol: binary.NativeEndian.Uint16(c.etherType()), Ifindex: link.Index}
	err = errors.Join(
		unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, filterProgram),
		unix.Bind(fd, at),
	)
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// isOn reports whether the socket was opened on a link, and the link still has the same MAC address.
func (c *neighborConn) isOn(link *net.Interface) bool {
	return c.Link.Index == link.Index && bytes.Equal(c.Link.HardwareAddr, link.HardwareAddr)
}

// Close also ends ReadAnswer.
func (c *neighborConn) Close() error { return c.socket.Close() }

// Probe asks the machine that has the address for an answer. The packet has no source address, so no cache changes.
func (c *neighborConn) Probe() error {
	if c.address.Is4() {
		return c.sendARP(netip.IPv4Unspecified())
	}
	group := header.SolicitedNodeAddr(c.address)
	reserved := make([]byte, 4)
	body := slices.Concat(reserved, c.address.AsSlice())
	return c.sendICMP(netip.IPv6Unspecified(), group, header.ICMPv6NeighborSolicit, body)
}

// Announce makes all neighbours send the packets for the address to this link's MAC address.
func (c *neighborConn) Announce() error {
	if c.address.Is4() {
		return c.sendARP(c.address)
	}

	const (
		override               = 0x20
		targetLinkLayerAddress = 2
	)
	flags := []byte{override, 0, 0, 0}
	optionHeader := []byte{targetLinkLayerAddress, 1} // the length is in units of 8 bytes
	body := slices.Concat(flags, c.address.AsSlice(), optionHeader, c.Link.HardwareAddr)
	return c.sendICMP(c.address, header.IPv6AllNodesMulticastAddress, header.ICMPv6NeighborAdvert, body)
}

// ReadAnswer waits for a packet whose sender states that it has the address, and returns the sender's MAC address.
// The sender can be another interface of this machine.
func (c *neighborConn) ReadAnswer() (net.HardwareAddr, error) {
	frame := make(header.Ethernet, header.EthernetMinimumSize)
	for {
		_, err := c.socket.Read(frame)
		if errors.Is(err, unix.ENETDOWN) { // the socket works again when the link is up
			continue
		}
		return net.HardwareAddr(frame.SourceAddress()), err
	}
}

func (c *neighborConn) sendARP(sender netip.Addr) error {
	request := make(header.ARP, header.ARPSize)
	request.SetIPv4OverEthernet()
	request.SetOp(header.ARPRequest)
	copy(request.HardwareAddressSender(), c.Link.HardwareAddr)
	copy(request.ProtocolAddressSender(), sender.AsSlice())
	copy(request.ProtocolAddressTarget(), c.address.AsSlice())
	return c.send(header.EthernetBroadcastAddress, request)
}

func (c *neighborConn) sendICMP(from, group netip.Addr, kind header.ICMPv6Type, body []byte) error {
	packet := gateway.ICMPPacket(from, group, byte(kind), body)
	return c.send(header.EthernetAddressFromMulticastIPv6Address(group), packet)
}

func (c *neighborConn) send(to tcpip.LinkAddress, packet []byte) error {
	_, err := c.socket.Write(slices.Concat([]byte(to), c.Link.HardwareAddr, c.etherType(), packet))
	return err
}

// etherType returns the protocol of the socket's frames, in network byte order.
func (c *neighborConn) etherType() []byte {
	if c.address.Is4() {
		return binary.BigEndian.AppendUint16(nil, unix.ETH_P_ARP)
	}
	return binary.BigEndian.AppendUint16(nil, unix.ETH_P_IPV6)
}

// answerFilter passes the Ethernet header of an ARP packet from the address, or of an advertisement for it. A frame
// for another host is dropped, because that includes the frames of VLANs that this machine is not in.
func (c *neighborConn) answerFilter() (program []bpf.Instruction) {
	// The offsets in a frame, in bytes.
	const (
		arpSenderAt  = header.EthernetMinimumSize + 14
		nextHeaderAt = header.EthernetMinimumSize + header.IPv6NextHeaderOffset
		hopLimitAt   = header.EthernetMinimumSize + 7
		icmpTypeAt   = header.EthernetMinimumSize + header.IPv6MinimumSize
		ndpTargetAt  = icmpTypeAt + 8
	)

	const drop = 0
	require := func(load bpf.Instruction, test bpf.JumpTest, value uint32) {
		program = append(program, load, bpf.JumpIf{Cond: test, Val: value, SkipTrue: 1}, bpf.RetConstant{Val: drop})
	}
	requireByte := func(offset, value uint32) {
		require(bpf.LoadAbsolute{Off: offset, Size: 1}, bpf.JumpEqual, value)
	}

	require(bpf.LoadExtension{Num: bpf.ExtType}, bpf.JumpNotEqual, unix.PACKET_OTHERHOST)
	addressAt := uint32(arpSenderAt)
	if c.address.Is6() {
		requireByte(nextHeaderAt, unix.IPPROTO_ICMPV6)
		requireByte(hopLimitAt, header.NDPHopLimit) // no router has forwarded it
		requireByte(icmpTypeAt, uint32(header.ICMPv6NeighborAdvert))
		addressAt = ndpTargetAt
	}

	for word := range slices.Chunk(c.address.AsSlice(), 4) {
		require(bpf.LoadAbsolute{Off: addressAt, Size: 4}, bpf.JumpEqual, binary.BigEndian.Uint32(word))
		addressAt += 4
	}
	return append(program, bpf.RetConstant{Val: header.EthernetMinimumSize})
}
