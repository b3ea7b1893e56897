package tunnel

import (
	"cmp"
	"net/netip"
	"slices"
	"sync"

	"gvisor.dev/gvisor/pkg/tcpip/header"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/network/netplan"
)

// The limits of a Prober, in rounds.
const (
	// A peer that answers is probed every minInterval rounds, or less often if that needs more than probesPerRound.
	minInterval    = 5
	probesPerRound = 50
	// maxMisses is longer than two retries of a lost handshake, which WireGuard repeats after 5 s.
	maxMisses = 12
)

// maxReported is the limit of HostNetwork.unreachable_peers and of narrow_paths.
const maxReported = 64

// smallProbe is the size of an echo request without data, in bytes.
const smallProbe = header.IPv4MinimumSize + header.ICMPv4MinimumSize

// Prober finds the peers that don't answer through the tunnel, and those to which large packets are lost. The probes also
// start the handshakes, so that the first packet of a guest does not wait for one. The zero value is ready, and is safe
// for concurrent use.
type Prober struct {
	mu      sync.Mutex
	round   uint64
	paths   map[netip.Addr]*path // by the tunnel address of a peer
	reached []uint64
}

// path is what the probes have shown about one peer.
type path struct {
	misses    int  // the rounds with probes since the last answer
	isReached bool // the peer has answered, and has not been unreachable since
	arrived   int  // the size of the largest probe that was answered since the last round
	mtu       mtuSearch
}

// Round is the work and the result of one second.
type Round struct {
	// Probes must be sent in this order, without fragments, also if they exceed MTU.
	Probes []Probe
	// MTU is the largest packet that the host may send into the tunnel, from 1280 bytes to the ceiling.
	MTU int
	// Unreachable and Narrow are for the host's report, and are sorted by node id.
	Unreachable []uint64
	Narrow      []*logv1.NarrowPath
}

// Probe is an IPv4 packet of a size in bytes, with an echo request for a peer.
type Probe struct {
	To   netip.Addr
	Size int
}

// Message returns the ICMP message. Its identifier is the size, because the reply may arrive in fragments.
func (p Probe) Message() []byte {
	message := make(header.ICMPv4, p.Size-header.IPv4MinimumSize)
	message.SetType(header.ICMPv4Echo)
	message.SetIdent(uint16(p.Size))
	message.SetChecksum(header.ICMPv4Checksum(message, 0))
	return message
}

// NextRound must be called each second. ceiling is at most the result of RouteMTU.
func (p *Prober) NextRound(plan *netplan.Plan, ceiling int) Round {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.round++
	interval := uint64(max(minInterval, plan.Peers.Len()/probesPerRound))
	round := Round{MTU: ceiling}

	// The map is built again, so that peers which have left the plan are forgotten.
	old := p.paths
	p.paths = make(map[netip.Addr]*path, plan.Peers.Len())
	p.reached = nil

	for peer := range plan.Peers.All() {
		state, known := old[peer.Address]
		if !known {
			state = &path{}
		}
		p.paths[peer.Address] = state

		state.finishRound(ceiling)
		round.addResult(peer, state)
		if state.isReached {
			p.reached = append(p.reached, peer.Node)
		}

		// A peer in doubt is probed in each round. The node id spreads the other probes over the interval.
		hasTurn := (p.round+peer.Node)%interval == 0
		if !known || state.isInDoubt() || hasTurn {
			state.misses++
			for _, size := range state.mtu.sizes(ceiling) {
				round.Probes = append(round.Probes, Probe{To: peer.Address, Size: size})
			}
		}
	}

	slices.Sort(round.Unreachable)
	slices.SortFunc(round.Narrow, func(a, b *logv1.NarrowPath) int { return cmp.Compare(a.NodeId, b.NodeId) })
	round.Unreachable = round.Unreachable[:min(len(round.Unreachable), maxReported)]
	round.Narrow = round.Narrow[:min(len(round.Narrow), maxReported)]
	return round
}

// finishRound evaluates the answers since the last round.
func (s *path) finishRound(ceiling int) {
	if s.arrived != 0 {
		s.mtu.record(s.arrived, ceiling)
		s.arrived = 0
		s.misses = 0
		s.isReached = true
	}
	if s.misses >= maxMisses { // a lost peer must not keep the packets to all others small
		*s = path{misses: s.misses}
	}
}

func (s *path) isInDoubt() bool { return s.mtu.rounds > 0 || (s.misses > 0 && s.misses < maxMisses) }

func (r *Round) addResult(peer netplan.Peer, s *path) {
	if s.misses >= maxMisses {
		r.Unreachable = append(r.Unreachable, peer.Node)
	}
	if s.mtu.limit == 0 {
		return
	}

	narrow := &logv1.NarrowPath{NodeId: peer.Node}
	if s.mtu.limit >= minMTU {
		narrow.Mtu = uint32(s.mtu.limit + overhead(peer.Endpoint.Addr()))
		r.MTU = min(r.MTU, s.mtu.limit)
	}
	r.Narrow = append(r.Narrow, narrow)
}

// Reached returns the node ids of the peers that were known to answer in the last round.
func (p *Prober) Reached() []uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.reached
}

// Receive records an ICMP message from an address, if it is the reply to a probe. The message may be cut after its header.
func (p *Prober) Receive(from netip.Addr, message header.ICMPv4) {
	// The replies to the program ping have sequence numbers.
	if len(message) < header.ICMPv4MinimumSize || message.Type() != header.ICMPv4EchoReply || message.Sequence() != 0 {
		return
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	if state := p.paths[from]; state != nil {
		state.arrived = max(state.arrived, int(message.Ident()))
	}
}
