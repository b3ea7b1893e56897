package ruleset

import (
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// Packet is the first packet of a connection. A field with its zero value is unknown.
type Packet struct {
	// Hook is unix.NF_INET_LOCAL_IN or unix.NF_INET_FORWARD.
	Hook uint32
	IPv6 bool
	// Protocol is unix.IPPROTO_TCP or unix.IPPROTO_UDP.
	Protocol byte
	// In and Out are the names of interfaces. A name that ends with * stands for all that begin so.
	In, Out string
	InIndex int
	// IsTranslated is set if the destination has been translated.
	IsTranslated bool
	// Asked is where the client has sent the packet, and To is the destination after the translation.
	Asked, To netip.AddrPort
	// FromStranger is set if no rule names the client's address or port. Otherwise the client may be anyone.
	FromStranger bool
}

// The bits of nf_conntrack_common.h, and the flag of the first packet of TCP.
const (
	stateNew   = 1 << 3
	statusDNAT = 1 << 5
	flagSYN    = 1 << 1
)

// The keys of linux/netfilter/nf_tables.h for a destination in one family.
const (
	conntrackDestination4 = 20
	conntrackDestination6 = 22
)

func (p Packet) family() byte {
	if p.IPv6 {
		return unix.NFPROTO_IPV6
	}
	return unix.NFPROTO_IPV4
}

func (p Packet) protocol() value {
	if p.Protocol == 0 {
		return value{unknown}
	}
	return known(p.Protocol)
}

// client returns the client's address or port, which has a size in bytes.
func (p Packet) client(size int) value {
	if p.FromStranger {
		return repeated(unnamed, size)
	}
	return repeated(unknown, size)
}

func portOf(a netip.AddrPort) value {
	if a.Port() == 0 {
		return repeated(unknown, 2)
	}
	return known(portBytes(a.Port())...)
}

func addressOf(a netip.AddrPort) value { return known(a.Addr().AsSlice()...) }

func interfaceName(name string) value {
	prefix, isPattern := strings.CutSuffix(name, "*")
	if isPattern || name == "" {
		return known([]byte(prefix)...).part(0, unix.IFNAMSIZ)
	}

	padded := make([]byte, unix.IFNAMSIZ)
	copy(padded, name)
	return known(padded...)
}

// header returns the beginning of a header such as NFT_PAYLOAD_NETWORK_HEADER.
func (p Packet) header(base uint32) value {
	skip := func(size int) value { return repeated(unknown, size) }
	switch {
	case base == unix.NFT_PAYLOAD_NETWORK_HEADER && p.IPv6:
		return slices.Concat(skip(6), p.protocol(), skip(1), p.client(16), addressOf(p.To))
	case base == unix.NFT_PAYLOAD_NETWORK_HEADER:
		return slices.Concat(skip(9), p.protocol(), skip(2), p.client(4), addressOf(p.To))
	case base == unix.NFT_PAYLOAD_TRANSPORT_HEADER && p.Protocol == unix.IPPROTO_TCP:
		return slices.Concat(p.client(2), portOf(p.To), skip(9), known(flagSYN))
	case base == unix.NFT_PAYLOAD_TRANSPORT_HEADER:
		return slices.Concat(p.client(2), portOf(p.To))
	}
	return nil
}

// meta returns the value for a key such as NFT_META_IIFNAME, or nil.
func (p Packet) meta(key uint32) value {
	switch key {
	case unix.NFT_META_NFPROTO:
		return known(p.family())
	case unix.NFT_META_L4PROTO:
		return p.protocol()
	case unix.NFT_META_PKTTYPE:
		return known(unix.PACKET_HOST)
	case unix.NFT_META_IIFNAME:
		return interfaceName(p.In)
	case unix.NFT_META_OIFNAME:
		return interfaceName(p.Out)
	case unix.NFT_META_OIF: // the interfaces of guests come and go, so rules can't have their indexes
		return repeated(unnamed, 4)
	case unix.NFT_META_IIF:
		if p.InIndex != 0 {
			return native(uint32(p.InIndex))
		}
	}
	return nil
}

// conntrack returns the value that an expression ct loads, or nil.
func (p Packet) conntrack(e expression) value {
	const original = 0
	if direction := e.bytes(unix.NFTA_CT_DIRECTION); len(direction) > 0 && direction[0] != original {
		return nil
	}

	switch e.number(unix.NFTA_CT_KEY) {
	case unix.NFT_CT_STATE:
		return native(stateNew)
	case unix.NFT_CT_DIRECTION:
		return known(original)
	case unix.NFT_CT_STATUS:
		if p.IsTranslated {
			return native(statusDNAT)
		}
		return native(0)
	case unix.NFT_CT_PROTOCOL:
		return p.protocol()
	case unix.NFT_CT_PROTO_DST:
		return portOf(p.Asked)
	case conntrackDestination4, conntrackDestination6:
		return addressOf(p.Asked)
	}
	return nil
}
