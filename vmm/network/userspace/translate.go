package userspace

import (
	"encoding/binary"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/checksum"
	"gvisor.dev/gvisor/pkg/tcpip/header"

	"github.com/blixard/blixard/vmm/network/netplan"
	"github.com/blixard/blixard/vmm/network/router"
)

// translations leads the connections of this host's guests from the addresses of services to replicas. Only addresses
// change, and the stack takes no part. So the connections can move to another host with their guest.
type translations struct {
	mu        sync.Mutex
	flows     map[flowKey]*flow // each by its request and by its reply
	counts    map[netip.Addr]int
	fragments map[ends]ends // the translation of the last packet between two addresses, if that had more fragments
}

// The limits are those of a host with root.
const (
	maxTranslations = 16384 // for one address of a guest
	openTimeout     = 5 * 24 * time.Hour
	closedTimeout   = 10 * time.Second
)

type ends struct{ from, to netip.Addr }

// flowKey identifies one direction of a flow. An echo has its identifier as the client's port.
type flowKey struct {
	protocol tcpip.TransportProtocolNumber
	from, to netip.AddrPort
}

type flow struct {
	request, reply flowKey
	usedAt         time.Time
	replied        bool
	closed         [2]bool // by clientSide and replicaSide
}

const (
	clientSide = iota
	replicaSide
)

func (f *flow) isClosed() bool { return f.closed[clientSide] && f.closed[replicaSide] }

// record notes a packet from one side of the flow.
func (f *flow) record(p *packet, side int) {
	f.usedAt = time.Now()
	if side == replicaSide {
		f.replied = true
	}
	if p.protocol != header.TCPProtocolNumber {
		return
	}

	flags := header.TCP(p.payload).Flags()
	if flags.Contains(header.TCPFlagFin) {
		f.closed[side] = true
	}
	if flags.Contains(header.TCPFlagRst) {
		f.closed[clientSide] = true
		f.closed[replicaSide] = true
	}
}

// timeout returns how long the flow may be idle.
func (f *flow) timeout() time.Duration {
	if f.isClosed() {
		return closedTimeout
	}
	if f.request.protocol == header.TCPProtocolNumber && f.replied {
		return openTimeout
	}
	return udpStreamTimeout
}

func newTranslations() *translations {
	return &translations{flows: map[flowKey]*flow{}, counts: map[netip.Addr]int{}, fragments: map[ends]ends{}}
}

// key returns the flow of a packet, and the offset of the checksum in its payload. The offset is 0 if the packet has no flow.
func (p packet) key() (_ flowKey, checksumAt int) {
	const (
		udpChecksumOffset  = 6
		icmpChecksumOffset = 2
		echoIDOffset       = 4
	)
	uint16At := func(offset int) uint16 { return binary.BigEndian.Uint16(p.payload[offset:]) }

	var fromPort, toPort uint16
	switch {
	case p.laterFragment:
	// Only the first fragment has the ports.
	case p.protocol == header.TCPProtocolNumber && len(p.payload) >= header.TCPMinimumSize:
		fromPort = uint16At(sourcePort)
		toPort = uint16At(destinationPort)
		checksumAt = header.TCPChecksumOffset
	case p.protocol == header.UDPProtocolNumber && len(p.payload) >= header.UDPMinimumSize:
		fromPort = uint16At(sourcePort)
		toPort = uint16At(destinationPort)
		checksumAt = udpChecksumOffset
	case p.isEchoRequest():
		fromPort = uint16At(echoIDOffset)
		checksumAt = icmpChecksumOffset
	case p.isEchoReply():
		toPort = uint16At(echoIDOffset)
		checksumAt = icmpChecksumOffset
	}

	key := flowKey{
		protocol: p.protocol,
		from:     netip.AddrPortFrom(p.from, fromPort),
		to:       netip.AddrPortFrom(p.to, toPort),
	}
	return key, checksumAt
}

// mayBeginFlow reports whether a packet that has a flow can be its first one.
func (p packet) mayBeginFlow() bool {
	if p.protocol != header.TCPProtocolNumber {
		return true
	}
	flags := header.TCP(p.payload).Flags()
	return flags.Contains(header.TCPFlagSyn) && !flags.Contains(header.TCPFlagAck)
}

// toReplica translates a packet for a service, and reports whether it could. A new flow gets one of the replicas.
func (t *translations) toReplica(p *packet, replicas []netip.AddrPort) bool {
	t.mu.Lock()
	defer t.mu.Unlock()

	key, checksumAt := p.key()
	if checksumAt == 0 { // the packet begins no flow, but may be a later fragment of one
		return t.translate(p)
	}

	// A client that uses its ports again must not stay with a closed flow, or with a replica that gets no new ones.
	old := t.flows[key]
	reusesPorts := old != nil && old.request == key && p.mayBeginFlow()
	if reusesPorts {
		replica := netip.AddrPortFrom(old.reply.from.Addr(), 0)
		if old.isClosed() || !slices.Contains(replicas, replica) {
			t.delete(key)
		}
	}

	mayAdd := len(replicas) > 0 && t.counts[p.from] < maxTranslations
	if mayAdd && t.flows[key] == nil {
		replica := replicas[rand.N(len(replicas))]
		t.add(newFlow(key, replica.Addr()))
	}
	return t.translate(p)
}

// newFlow returns the flow that leads a request for a service to a replica.
func newFlow(request flowKey, replica netip.Addr) *flow {
	reply := flowKey{
		protocol: request.protocol,
		from:     netip.AddrPortFrom(replica, request.to.Port()),
		to:       request.from,
	}
	// A guest drops a packet from its own address, so a replica that reaches itself sees the service as the source.
	if replica == request.from.Addr() {
		reply.to = netip.AddrPortFrom(request.to.Addr(), request.from.Port())
	}
	return &flow{request: request, reply: reply}
}

// toClient translates a packet for a guest, if that is the reply of a replica.
func (t *translations) toClient(p *packet) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.counts[p.to] > 0 {
		t.translate(p)
	}
}

// bypass forgets the flow whose ports a guest uses again for the replica's own address.
func (t *translations) bypass(p packet) {
	if key, checksumAt := p.key(); checksumAt != 0 && p.mayBeginFlow() {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.delete(flowKey{protocol: key.protocol, from: key.to, to: key.from})
	}
}

// translate rewrites a packet of a known flow in either direction, and reports whether it did. The caller holds mu.
func (t *translations) translate(p *packet) bool {
	original := ends{p.from, p.to}

	// A later fragment has no ports, so it follows the first fragment between the same addresses.
	if translated, found := t.fragments[original]; found && p.laterFragment {
		const noChecksum = 0
		p.setEnds(translated, noChecksum)
		return true
	}
	if p.firstFragment {
		delete(t.fragments, original)
	}

	key, checksumAt := p.key()
	f := t.flows[key]
	if f == nil || checksumAt == 0 {
		return false
	}

	// The packet gets the addresses of the opposite direction, swapped.
	side := clientSide
	opposite := f.reply
	if key != f.request {
		side = replicaSide
		opposite = f.request
	}
	f.record(p, side)
	translated := ends{from: opposite.to.Addr(), to: opposite.from.Addr()}
	p.setEnds(translated, checksumAt)

	if p.firstFragment {
		t.fragments[original] = translated
	}
	return true
}

// setEnds replaces the addresses of a packet, and updates its checksums as in RFC 1624. checksumAt is the offset of
// the checksum in the payload, or 0 if that has none.
func (p *packet) setEnds(e ends, checksumAt int) {
	// The offsets in the IP headers. The destination address follows the source.
	const (
		ipv4ChecksumOffset = 10
		ipv4SourceOffset   = 12
		ipv6SourceOffset   = 8
	)
	addresses := p.data[ipv6SourceOffset:]
	if p.to.Is4() {
		addresses = p.data[ipv4SourceOffset:]
	}

	replacement := append(e.from.AsSlice(), e.to.AsSlice()...)
	oldSum := checksum.Checksum(addresses[:len(replacement)], 0)
	change := checksum.Checksum(replacement, ^oldSum)
	copy(addresses, replacement)

	if p.to.Is4() {
		adjustChecksum(p.data[ipv4ChecksumOffset:], change)
	}
	if checksumAt != 0 && p.checksumCoversAddresses() {
		adjustChecksum(p.payload[checksumAt:], change)
	}
	p.from = e.from
	p.to = e.to
}

// adjustChecksum updates the checksum at the start of field, after the sum of its data has grown by change.
func adjustChecksum(field []byte, change uint16) {
	old := binary.BigEndian.Uint16(field)
	sum := ^checksum.Combine(^old, change)
	if sum == 0 { // in UDP, 0 stands for no checksum
		sum = 0xffff
	}
	binary.BigEndian.PutUint16(field, sum)
}

// checksumCoversAddresses requires a packet that has a flow.
func (p *packet) checksumCoversAddresses() bool {
	if p.protocol == header.UDPProtocolNumber {
		return header.UDP(p.payload).Checksum() != 0
	}
	return p.protocol != header.ICMPv4ProtocolNumber
}

func (t *translations) add(f *flow) {
	t.delete(f.request)
	t.delete(f.reply)
	t.flows[f.request] = f
	t.flows[f.reply] = f
	t.counts[f.request.from.Addr()]++
}

func (t *translations) delete(key flowKey) {
	if f := t.flows[key]; f != nil {
		delete(t.flows, f.request)
		delete(t.flows, f.reply)
		t.counts[f.request.from.Addr()]--
	}
}

// expire forgets the flows that are idle, and those whose guest or replica is gone.
func (t *translations) expire(table *netplan.Table, view *localView) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for key, f := range t.flows {
		isIdle := time.Since(f.usedAt) > f.timeout()
		guestIsGone := view.guests[f.request.from.Addr()] == nil
		replicaIsGone := table.ReplicaAt(f.reply.from.Addr()).Service != f.request.to.Addr()
		if isIdle || guestIsGone || replicaIsGone {
			t.delete(key)
			delete(t.fragments, ends{f.request.from.Addr(), f.request.to.Addr()})
			delete(t.fragments, ends{f.reply.from.Addr(), f.reply.to.Addr()})
		}
	}
}

var _ router.Translator = (*Backend)(nil)

// Flows returns the open TCP connections to services that the userspace network translates.
func (b *Backend) Flows(*netplan.Table) (list []router.Flow, _ error) {
	t := b.translations
	t.mu.Lock()
	defer t.mu.Unlock()
	for key, f := range t.flows {
		isOpenTCP := key.protocol == header.TCPProtocolNumber && !f.isClosed()
		if isOpenTCP && key == f.request { // the map has each flow twice
			list = append(list, router.Flow{Client: key.from, Service: key.to, Replica: f.reply.from, Source: f.reply.to})
		}
	}
	return list, nil
}

// ReplaceFlows adds connections to services to the translations of the userspace network. The old flows match
// no packet, and expire.
func (b *Backend) ReplaceFlows(_, added []router.Flow) error {
	const tcp = header.TCPProtocolNumber
	t := b.translations
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, f := range added {
		t.add(&flow{
			request: flowKey{protocol: tcp, from: f.Client, to: f.Service},
			reply:   flowKey{protocol: tcp, from: f.Replica, to: f.Source},
			usedAt:  time.Now(),
			replied: true,
		})
	}
	return nil
}
