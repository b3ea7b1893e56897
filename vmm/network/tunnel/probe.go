package tunnel

import (
	"net/netip"
	"slices"
	"sync"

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

// maxUnreachable is the limit of HostNetwork.unreachable_peers.
const maxUnreachable = 64

// Prober finds the peers that don't answer through the tunnel. The probes also start the handshakes, so that the first
// packet of a guest does not wait for one. The zero value is ready, and is safe for concurrent use.
type Prober struct {
	mu     sync.Mutex
	round  uint64
	misses map[netip.Addr]int // the probes since the last answer
	// answered has the peers that have answered, and have not been unreachable since.
	answered map[netip.Addr]bool
	reached  []uint64
}

// NextRound must be called each second. The caller sends an ICMP echo request to each address in due. unreachable
// has node ids, sorted.
func (p *Prober) NextRound(plan *netplan.Plan) (due []netip.Addr, unreachable []uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.round++
	interval := uint64(max(minInterval, plan.Peers.Len()/probesPerRound))

	// The maps are built again, so that peers which have left the plan are forgotten.
	nextMisses := make(map[netip.Addr]int, plan.Peers.Len())
	answered := map[netip.Addr]bool{}
	p.reached = nil

	for peer := range plan.Peers.All() {
		misses, known := p.misses[peer.Address]
		answeredLastProbe := known && misses == 0
		if misses >= maxMisses {
			unreachable = append(unreachable, peer.Node)
		} else if answeredLastProbe || p.answered[peer.Address] {
			answered[peer.Address] = true
			p.reached = append(p.reached, peer.Node)
		}

		// A peer in doubt is probed in each round. The node id spreads the other probes over the interval.
		inDoubt := misses > 0 && misses < maxMisses
		hasTurn := (p.round+peer.Node)%interval == 0
		if !known || inDoubt || hasTurn {
			due = append(due, peer.Address)
			misses++
		}
		nextMisses[peer.Address] = misses
	}

	p.misses = nextMisses
	p.answered = answered
	slices.Sort(unreachable)
	return due, unreachable[:min(len(unreachable), maxUnreachable)]
}

// Reached returns the node ids of the peers that were known to answer in the last round.
func (p *Prober) Reached() []uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.reached
}

// Answered records an echo reply from an address.
func (p *Prober) Answered(from netip.Addr) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, probed := p.misses[from]; probed {
		p.misses[from] = 0
	}
}
