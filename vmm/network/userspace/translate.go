package userspace

import (
	"cmp"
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

func newTranslations() *translations {
	return &translations{flows: map[flowKey]*flow{}, counts: map[netip.Addr]int{}, fragments: map[ends]ends{}}
}

// key returns the flow of a packet, and the offset of the checksum in its payload. The offset is 0 if the packet has no flow.
func (p packet) key() (_ flowKey, checksumAt int) {
	const udpChecksumOffset = 6
	const icmpChecksumOffset = 2

	var from, to uint16
	word := binary.BigEndian.Uint16
	switch {
	case p.laterFragment: // only the first fragment has the ports
	case p.protocol == header.TCPProtocolNumber && len(p.payload) >= header.TCPMinimumSize:
		from = word(p.payload)
		to = word(p.payload[2:])
		checksumAt = header.TCPChecksumOffset
	case p.protocol == header.UDPProtocolNumber && len(p.payload) >= header.UDPMinimumSize:
		from = word(p.payload)
		to = word(p.payload[2:])
		checksumAt = udpChecksumOffset
	case p.isEchoRequest():
		from = word(p.payload[4:])
		checksumAt = icmpChecksumOffset
	case p.isEchoReply():
		to = word(p.payload[4:])
		checksumAt = icmpChecksumOffset
	}
	return flowKey{p.protocol, netip.AddrPortFrom(p.from, from), netip.AddrPortFrom(p.to, to)}, checksumAt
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
	if checksumAt == 0 {
		return t.translate(p)
	}

	// A client that uses its ports again must not stay with a closed flow, or with a replica that gets no new ones.
	if f := t.flows[key]; f != nil && f.request == key && p.mayBeginFlow() {
		replica := netip.AddrPortFrom(f.reply.from.Addr(), 0)
		if f.isClosed() || !slices.Contains(replicas, replica) {
			t.delete(key)
		}
	}

	if t.flows[key] == nil && len(replicas) > 0 && t.counts[p.from] < maxTranslations {
		replica := replicas[rand.N(len(replicas))].Addr()
		reply := flowKey{protocol: p.protocol, from: netip.AddrPortFrom(replica, key.to.Port()), to: key.from}
		if reply.from.Addr() == p.from { // a guest drops a packet from its own address
			reply.to = netip.AddrPortFrom(p.to, key.from.Port())
		}
		t.add(&flow{request: key, reply: reply})
	}
	return t.translate(p)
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
		t.delete(flowKey{key.protocol, key.to, key.from})
	}
}

// translate rewrites a packet of a known flow in either direction, and reports whether it did. The caller holds mu.
func (t *translations) translate(p *packet) bool {
	key, checksumAt := p.key()
	was := ends{p.from, p.to}
	f := t.flows[key]

	// A later fragment has no ports, so it follows the first fragment between the same addresses.
	if now, found := t.fragments[was]; found && p.laterFragment {
		p.setEnds(now, 0)
		return true
	}
	if p.firstFragment {
		delete(t.fragments, was)
	}
	if f == nil || checksumAt == 0 {
		return false
	}

	opposite := f.reply
	side := clientSide
	if key != f.request {
		opposite = f.request
		side = replicaSide
		f.replied = true
	}
	f.usedAt = time.Now()
	if p.protocol == header.TCPProtocolNumber {
		flags := header.TCP(p.payload).Flags()
		if flags.Contains(header.TCPFlagFin) {
			f.closed[side] = true
		}
		if flags.Contains(header.TCPFlagRst) {
			f.closed = [2]bool{true, true}
		}
	}

	p.setEnds(ends{from: opposite.to.Addr(), to: opposite.from.Addr()}, checksumAt)
	if p.firstFragment {
		t.fragments[was] = ends{p.from, p.to}
	}
	return true
}

// setEnds replaces the addresses of a packet, and updates its checksums as in RFC 1624.
func (p *packet) setEnds(e ends, checksumAt int) {
	addresses := p.data[8:]
	if p.to.Is4() {
		addresses = p.data[12:]
	}

	now := append(e.from.AsSlice(), e.to.AsSlice()...)
	change := checksum.Checksum(now, ^checksum.Checksum(addresses[:len(now)], 0))
	update := func(field []byte) {
		sum := ^checksum.Combine(^binary.BigEndian.Uint16(field), change)
		binary.BigEndian.PutUint16(field, cmp.Or(sum, 0xffff)) // in UDP, 0 stands for no checksum
	}

	copy(addresses, now)
	if p.to.Is4() {
		update(p.data[10:]) // the checksum of the IP header
	}
	if checksumAt != 0 && p.checksumCoversAddresses() {
		update(p.payload[checksumAt:])
	}
	p.from = e.from
	p.to = e.to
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
		timeout := udpStreamTimeout
		if f.isClosed() {
			timeout = closedTimeout
		} else if key.protocol == header.TCPProtocolNumber && f.replied {
			timeout = openTimeout
		}

		isIdle := time.Since(f.usedAt) > timeout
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
		if key == f.request && key.protocol == header.TCPProtocolNumber && !f.isClosed() {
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
		t.add(&flow{request: flowKey{tcp, f.Client, f.Service}, reply: flowKey{tcp, f.Replica, f.Source}, usedAt: time.Now(), replied: true})
	}
	return nil
}
