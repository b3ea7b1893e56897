package kernel

import (
	"net"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/network/links"
	"github.com/blixard/blixard/vmm/network/netplan"
	"github.com/blixard/blixard/vmm/network/router"
)

// This file has the words in which rules.go writes its rules. Their names follow nft(8).

// term is a part of a rule: a condition or an action.
type term []expr.Any

// field is a value of a packet.
type field struct {
	kind nftables.SetDatatype
	load func(register uint32) expr.Any
}

func meta(kind nftables.SetDatatype, key expr.MetaKey) field {
	return field{kind, func(r uint32) expr.Any { return &expr.Meta{Key: key, Register: r} }}
}

func payload(kind nftables.SetDatatype, base expr.PayloadBase, offset uint32) field {
	return field{kind, func(r uint32) expr.Any {
		return &expr.Payload{DestRegister: r, Base: base, Offset: offset, Len: kind.Bytes}
	}}
}

// conntrack reads the original direction of a connection. The library encodes a direction in four bytes instead of one, so Linux
// logs "attribute type 3 has an invalid length", and would read any direction as 0.
func conntrack(kind nftables.SetDatatype, key expr.CtKey) field {
	return field{kind, func(r uint32) expr.Any { return &expr.Ct{Key: key, Register: r} }}
}

func fib(kind nftables.SetDatatype, lookup expr.Fib) field {
	return field{kind, func(r uint32) expr.Any {
		e := lookup
		e.Register = r
		return &e
	}}
}

var (
	iifname    = meta(nftables.TypeIFName, expr.MetaKeyIIFNAME)
	iifgroup   = meta(nftables.TypeDevGroup, expr.MetaKeyIIFGROUP)
	oifname    = meta(nftables.TypeIFName, expr.MetaKeyOIFNAME)
	nfproto    = meta(nftables.TypeNFProto, expr.MetaKeyNFPROTO)
	l4proto    = meta(nftables.TypeInetProto, expr.MetaKeyL4PROTO)
	etherSaddr = payload(nftables.TypeEtherAddr, expr.PayloadBaseLLHeader, 6)
	sport      = payload(nftables.TypeInetService, expr.PayloadBaseTransportHeader, 0)
	dport      = payload(nftables.TypeInetService, expr.PayloadBaseTransportHeader, 2)
	icmpType   = payload(nftables.TypeICMPType, expr.PayloadBaseTransportHeader, 0)
	tcpFlags   = payload(nftables.TypeTCPFlag, expr.PayloadBaseTransportHeader, 13)
	ctState    = conntrack(nftables.TypeCTState, expr.CtKeySTATE)
	ctStatus   = conntrack(nftables.TypeCTStatus, expr.CtKeySTATUS)
)

// family is IPv4 or IPv6.
type family struct {
	term         // matches its packets
	number       byte
	saddr, daddr field
	icmp         netplan.Protocol
}

// The offsets of the addresses in the IP headers, in bytes.
const (
	ipSaddrOffset  = 12
	ip6SaddrOffset = 8
	ip6DaddrOffset = 24
)

var (
	ip  = newFamily(unix.NFPROTO_IPV4, nftables.TypeIPAddr, ipSaddrOffset, unix.IPPROTO_ICMP)
	ip6 = newFamily(unix.NFPROTO_IPV6, nftables.TypeIP6Addr, ip6SaddrOffset, unix.IPPROTO_ICMPV6)

	families = []*family{ip, ip6}
)

func newFamily(number byte, address nftables.SetDatatype, saddrOffset uint32, icmp netplan.Protocol) *family {
	return &family{
		term:   nfproto.is(number),
		number: number,
		icmp:   icmp,
		saddr:  payload(address, expr.PayloadBaseNetworkHeader, saddrOffset),
		daddr:  payload(address, expr.PayloadBaseNetworkHeader, saddrOffset+address.Bytes),
	}
}

func familyOf(a netip.Addr) *family {
	if a.Is4() {
		return ip
	}
	return ip6
}

func (f field) compare(op expr.CmpOp, value []byte) term {
	return term{f.load(1), &expr.Cmp{Op: op, Register: 1, Data: value}}
}

// is matches a field that begins with the given bytes.
func (f field) is(value ...byte) term    { return f.compare(expr.CmpOpEq, value) }
func (f field) isNot(value ...byte) term { return f.compare(expr.CmpOpNeq, value) }

func (f field) between(first, last []byte) term {
	return append(f.compare(expr.CmpOpGte, first), &expr.Cmp{Op: expr.CmpOpLte, Register: 1, Data: last})
}

func (f field) masked(mask []byte, op expr.CmpOp, value []byte) term {
	and := &expr.Bitwise{
		SourceRegister: 1,
		DestRegister:   1,
		Len:            uint32(len(mask)),
		Mask:           mask,
		Xor:            make([]byte, len(mask)),
	}
	return term{f.load(1), and, &expr.Cmp{Op: op, Register: 1, Data: value}}
}

// hasAny matches a field of flags in the machine's byte order.
func (f field) hasAny(bits uint32) term { return f.masked(native(bits), expr.CmpOpNeq, native(0)) }

func (f field) within(p netip.Prefix) term {
	inFamily := familyOf(p.Addr()).term
	if p.IsSingleIP() {
		return slices.Concat(inFamily, f.is(p.Addr().AsSlice()...))
	}
	mask := net.CIDRMask(p.Bits(), p.Addr().BitLen())
	network := p.Masked().Addr().AsSlice()
	return slices.Concat(inFamily, f.masked(mask, expr.CmpOpEq, network))
}

func from(p netip.Prefix) term { return familyOf(p.Addr()).saddr.within(p) }
func to(p netip.Prefix) term   { return familyOf(p.Addr()).daddr.within(p) }

func only(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }

func protocol(p netplan.Protocol) term { return l4proto.is(byte(p)) }

func (f field) inPorts(r netplan.Ports) term {
	if r.First == r.Last {
		return slices.Concat(protocol(r.Protocol), f.is(portBytes(r.First)...))
	}
	return slices.Concat(protocol(r.Protocol), f.between(portBytes(r.First), portBytes(r.Last)))
}

func fromPorts(r netplan.Ports) term { return sport.inPorts(r) }
func toPorts(r netplan.Ports) term   { return dport.inPorts(r) }

func toPort(p netplan.Protocol, port uint16) term {
	return toPorts(netplan.Ports{Protocol: p, First: port, Last: port})
}

func native(n uint32) []byte       { return binaryutil.NativeEndian.PutUint32(n) }
func portBytes(port uint16) []byte { return binaryutil.BigEndian.PutUint16(port) }

// nameBytes returns the complete name of an interface. Without the padding, a name matches as a prefix.
func nameBytes(name string) []byte {
	return append([]byte(name), make([]byte, unix.IFNAMSIZ-len(name))...)
}

// The bits of ct status: see nf_conntrack_common.h.
const statusDNAT = 1 << 5

const tcpFlagSYN = 1 << 1

// icmpEchoRequest is the type of an ICMP message (RFC 792).
const icmpEchoRequest = 8

// Conditions. "Inside" is a tap or the tunnel.
var (
	fromInside   = iifname.is([]byte(links.Prefix)...)
	fromOutside  = iifname.isNot([]byte(links.Prefix)...)
	fromTunnel   = iifname.is(nameBytes(tunnelName)...)
	fromTap      = slices.Concat(fromInside, iifgroup.isNot(native(0)...)) // see groupOf
	fromLoopback = iifname.is(nameBytes("lo")...)
	toInside     = oifname.is([]byte(links.Prefix)...)
	toOutside    = oifname.isNot([]byte(links.Prefix)...)
	toTunnel     = oifname.is(nameBytes(tunnelName)...)

	fromThisHost = fib(nftables.TypeFIBAddr, expr.Fib{FlagSADDR: true, ResultADDRTYPE: true}).is(native(unix.RTN_LOCAL)...)
	toThisHost   = fib(nftables.TypeFIBAddr, expr.Fib{FlagDADDR: true, ResultADDRTYPE: true}).is(native(unix.RTN_LOCAL)...)
	// hasInsideSource matches a source address that is routed to a tap or into the tunnel.
	hasInsideSource = fib(nftables.TypeIFName, expr.Fib{FlagSADDR: true, ResultOIFNAME: true}).is([]byte(links.Prefix)...)
	// hasSocket matches a packet that a socket of the host would get.
	hasSocket = term{&expr.Socket{Key: expr.SocketKeyWildcard, Register: 1}, &expr.Cmp{Op: expr.CmpOpLte, Register: 1, Data: []byte{1}}}

	isEthernet     = meta(nftables.TypeARPHRD, expr.MetaKeyIIFTYPE).is(binaryutil.NativeEndian.PutUint16(unix.ARPHRD_ETHER)...)
	isSentByRoot   = meta(nftables.TypeUID, expr.MetaKeySKUID).is(native(0)...)
	isSentByRouter = meta(nftables.TypeUID, expr.MetaKeySKUID).is(native(router.UserID)...)
	isSentByUser   = meta(nftables.TypeUID, expr.MetaKeySKUID).isNot(native(0)...)
	isEstablished  = ctState.hasAny(expr.CtStateBitESTABLISHED | expr.CtStateBitRELATED)
	isRelated      = ctState.hasAny(expr.CtStateBitRELATED)
	isOriginal     = conntrack(nftables.TypeCTDir, expr.CtKeyDIRECTION).is(0)
	isReply        = conntrack(nftables.TypeCTDir, expr.CtKeyDIRECTION).is(1)
	isNew          = ctState.hasAny(expr.CtStateBitNEW)
	isInvalid      = ctState.hasAny(expr.CtStateBitINVALID)
	isTranslated   = ctStatus.hasAny(statusDNAT)
	isSYN          = slices.Concat(protocol(netplan.TCP), tcpFlags.masked([]byte{tcpFlagSYN}, expr.CmpOpNeq, []byte{0}))
	lacksSYN       = slices.Concat(protocol(netplan.TCP), tcpFlags.masked([]byte{tcpFlagSYN}, expr.CmpOpEq, []byte{0}))
	isPing         = slices.Concat(ip.term, protocol(ip.icmp), icmpType.is(icmpEchoRequest))
)

// Actions.
var (
	accept     = term{&expr.Verdict{Kind: expr.VerdictAccept}}
	drop       = term{&expr.Verdict{Kind: expr.VerdictDrop}}
	goBack     = term{&expr.Verdict{Kind: expr.VerdictReturn}}
	masquerade = term{&expr.Masq{}}
	reject     = term{&expr.Reject{Type: unix.NFT_REJECT_ICMPX_UNREACH, Code: unix.NFT_REJECT_ICMPX_ADMIN_PROHIBITED}}
	resetTCP   = term{&expr.Reject{Type: unix.NFT_REJECT_TCP_RST}}
	refuse     = term{&expr.Reject{Type: unix.NFT_REJECT_ICMPX_UNREACH, Code: unix.NFT_REJECT_ICMPX_PORT_UNREACH}}
	// clampMSS lowers the segment size that a SYN offers to the MTU of its route.
	clampMSS = term{
		&expr.Rt{Register: 1, Key: expr.RtTCPMSS},
		&expr.Byteorder{SourceRegister: 1, DestRegister: 1, Op: expr.ByteorderHton, Len: 2, Size: 2},
		&expr.Exthdr{SourceRegister: 1, Op: expr.ExthdrOpTcpopt, Type: unix.TCP_MAXSEG, Offset: 2, Len: 2},
	}
)

func jump(chain string) term { return term{&expr.Verdict{Kind: expr.VerdictJump, Chain: chain}} }
func goTo(chain string) term { return term{&expr.Verdict{Kind: expr.VerdictGoto, Chain: chain}} }

// nat translates an address, and the port unless that is 0.
func nat(kind expr.NATType, a netip.Addr, port uint16) term {
	t := term{&expr.Immediate{Register: 1, Data: a.AsSlice()}}
	action := &expr.NAT{Type: kind, Family: uint32(familyOf(a).number), RegAddrMin: 1}
	if port != 0 {
		t = append(t, &expr.Immediate{Register: 2, Data: portBytes(port)})
		action.RegProtoMin = 2
	}
	return append(t, action)
}

func dnat(a netip.Addr, port uint16) term { return nat(expr.NATTypeDestNAT, a, port) }
func snat(a netip.Addr) term              { return nat(expr.NATTypeSourceNAT, a, 0) }

func (f *family) dnatToSource() term {
	return term{f.saddr.load(1), &expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(f.number), RegAddrMin: 1}}
}

// setDaddr6 overwrites the destination of an IPv6 packet. Checksums and conntrack's entry are not changed.
func setDaddr6(a netip.Addr) term {
	return term{
		&expr.Immediate{Register: 1, Data: a.AsSlice()},
		&expr.Payload{
			OperationType:  expr.PayloadWrite,
			SourceRegister: 1,
			Base:           expr.PayloadBaseNetworkHeader,
			Offset:         ip6DaddrOffset,
			Len:            net.IPv6len,
		},
	}
}

// set is a named set of the table. The key is the concatenation of some fields.
type set struct {
	name   string
	family *family // nil: the key has no address
	key    []field
	// isMap is set if each element has an address and a port as its value.
	isMap bool
	// hasNoPorts is set if the values are only addresses.
	hasNoPorts bool
	// isDynamic is set if rules add the elements.
	isDynamic bool
}

// words returns the number of 32-bit registers for a value.
func words(bytes uint32) uint32 { return (bytes + 3) / 4 }

// loadKey loads fields in place of the set's key.
func (s *set) loadKey(fields []field) (t term) {
	if s.family != nil {
		t = slices.Clone(s.family.term)
	}
	register := uint32(unix.NFT_REG32_00)
	for _, f := range fields {
		t = append(t, f.load(register))
		register += words(f.kind.Bytes)
	}
	return t
}

// has matches if the set has the packet's key, or the given fields in its place.
func (s *set) has(fields ...field) term {
	if fields == nil {
		fields = s.key
	}
	return append(s.loadKey(fields), &expr.Lookup{SourceRegister: unix.NFT_REG32_00, SetName: s.name})
}

func (s *set) dnat() term { return s.nat(expr.NATTypeDestNAT, s.key) }

// nat translates an address to the value of a key, if the map has that.
func (s *set) nat(kind expr.NATType, key []field) term {
	action := &expr.NAT{Type: kind, Family: uint32(s.family.number), RegAddrMin: unix.NFT_REG32_00}
	if !s.hasNoPorts {
		action.RegProtoMin = unix.NFT_REG32_00 + words(s.family.daddr.kind.Bytes)
	}
	lookup := &expr.Lookup{
		SetName:        s.name,
		SourceRegister: unix.NFT_REG32_00,
		DestRegister:   unix.NFT_REG32_00,
		IsDestRegSet:   true,
	}
	return append(s.loadKey(key), lookup, action)
}

// countsOver adds the packet's connection to those of its key, and matches if they are more than limit.
func (s *set) countsOver(limit uint32) term {
	count := &expr.Connlimit{Count: limit, Flags: expr.NFT_CONNLIMIT_F_INV}
	add := &expr.Dynset{
		SetName:   s.name,
		SrcRegKey: unix.NFT_REG32_00,
		Operation: unix.NFT_DYNSET_OP_ADD,
		Exprs:     []expr.Any{count},
	}
	return append(s.loadKey(s.key), add)
}

// declaration returns the set as package nftables describes it.
func (s *set) declaration(table *nftables.Table) *nftables.Set {
	d := &nftables.Set{
		Table:         table,
		Name:          s.name,
		KeyType:       s.key[0].kind,
		IsMap:         s.isMap,
		Dynamic:       s.isDynamic,
		Concatenation: len(s.key) > 1,
	}

	if d.Concatenation {
		var kinds []nftables.SetDatatype
		for _, f := range s.key {
			kinds = append(kinds, f.kind)
		}
		d.KeyType = nftables.MustConcatSetType(kinds...)
	} else if d.KeyType == nftables.TypeIFName || d.KeyType == nftables.TypeDevGroup {
		d.KeyByteOrder = binaryutil.NativeEndian
	}

	if s.hasNoPorts {
		d.DataType = s.family.daddr.kind
	} else if s.isMap {
		d.DataType = nftables.MustConcatSetType(s.family.daddr.kind, nftables.TypeInetService)
	}
	return d
}

// element returns the key or the value of an element. Each part is padded to whole registers.
func element(parts ...[]byte) string {
	var b []byte
	for _, part := range parts {
		padding := 4*int(words(uint32(len(part)))) - len(part)
		b = append(b, part...)
		b = append(b, make([]byte, padding)...)
	}
	return string(b)
}
