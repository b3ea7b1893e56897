package fault

import (
	"slices"
	"time"

	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// Isolate cuts one machine off from all others.
type Isolate struct {
	Node world.Number
	For  time.Duration
}

func (Isolate) draw(d drawer) Fault { return Isolate{d.drawNode(), d.drawDuration()} }

func (f Isolate) inject(w *target) bool {
	var links []world.Link
	for _, m := range w.Machines {
		if m.Index != int(f.Node) {
			links = append(links, world.Link{From: m.Index, To: int(f.Node)}, world.Link{From: int(f.Node), To: m.Index})
		}
	}
	return w.cutLinks(f, f.For, links)
}

// Split partitions the network in two. The bits of Side select the machines of one side.
type Split struct {
	Side int
	For  time.Duration
}

func (Split) draw(d drawer) Fault { return Split{d.drawSide(), d.drawDuration()} }

func (f Split) inject(w *target) bool {
	return w.cutLinks(f, f.For, w.linksWhere(func(from, to *world.Machine) bool {
		return sideOf(f.Side, from) != sideOf(f.Side, to)
	}))
}

// Bridge partitions the network in two, except for one machine that both sides reach.
type Bridge struct {
	Node world.Number
	Side int
	For  time.Duration
}

func (Bridge) draw(d drawer) Fault { return Bridge{d.drawNode(), d.drawSide(), d.drawDuration()} }

func (f Bridge) inject(w *target) bool {
	return w.cutLinks(f, f.For, w.linksWhere(func(from, to *world.Machine) bool {
		touchesBridge := from.Number() == f.Node || to.Number() == f.Node
		return !touchesBridge && sideOf(f.Side, from) != sideOf(f.Side, to)
	}))
}

// Partial cuts a percentage of the directed links. Draw is the seed that selects them.
type Partial struct {
	Draw, Percent int
	For           time.Duration
}

func (Partial) draw(d drawer) Fault {
	return Partial{d.IntN(1000), 10 + d.IntN(60), d.drawDuration()}
}

func (f Partial) inject(w *target) bool {
	r := chance.Stream(uint64(f.Draw), "partial")
	return w.cutLinks(f, f.For, w.linksWhere(func(from, to *world.Machine) bool {
		return from != to && r.IntN(100) < f.Percent
	}))
}

// OneWay drops all messages from one machine to another.
type OneWay struct {
	From, To world.Number
	For      time.Duration
}

func (OneWay) draw(d drawer) Fault { return OneWay{d.drawNode(), d.drawNode(), d.drawDuration()} }

func (f OneWay) inject(w *target) bool {
	return w.cutLinks(f, f.For, []world.Link{{From: int(f.From), To: int(f.To)}})
}

// linksWhere returns the directed links that match.
func (w *target) linksWhere(matches func(from, to *world.Machine) bool) (links []world.Link) {
	for _, from := range w.Machines {
		for _, to := range w.Machines {
			if matches(from, to) {
				links = append(links, world.Link{From: from.Index, To: to.Index})
			}
		}
	}
	return links
}

// cutLinks cuts links for a while, and reports whether there are any.
func (w *target) cutLinks(f Fault, d time.Duration, links []world.Link) bool {
	for _, l := range links {
		w.Net.Cut[l]++
	}
	w.undoAfter(f, d, func() {
		for _, l := range links {
			w.Net.Cut[l]--
		}
	})
	return len(links) > 0
}

// Clog delays all messages from one machine to another until the fault ends.
type Clog struct {
	From, To world.Number
	For      time.Duration
}

func (Clog) draw(d drawer) Fault { return Clog{d.drawNode(), d.drawNode(), d.drawDuration()} }

func (f Clog) inject(w *target) bool {
	w.Net.Clog[world.Link{From: int(f.From), To: int(f.To)}] = w.Now + int64(f.For)
	return f.From != f.To
}

// Lag makes each message to the daemon of a machine take longer, as behind a distant or congested link.
type Lag struct {
	Node    world.Number
	By, For time.Duration
}

func (Lag) draw(d drawer) Fault {
	return Lag{d.drawNode(), d.drawBetween(50*time.Millisecond, 1500*time.Millisecond), d.drawDuration()}
}

func (f Lag) inject(w *target) bool {
	if w.MachineAt(f.Node) == nil || w.Net.Lag[int(f.Node)] != 0 {
		return false
	}
	w.Net.Lag[int(f.Node)] = f.By
	w.undoAfter(f, f.For, func() { delete(w.Net.Lag, int(f.Node)) })
	return true
}

// Capacity limits the outgoing bandwidth of a machine, in KiB per second.
type Capacity struct {
	Node world.Number
	KiB  int
	For  time.Duration
}

func (Capacity) draw(d drawer) Fault {
	return Capacity{d.drawNode(), 1 << d.IntN(8), d.drawDuration()}
}

func (f Capacity) inject(w *target) bool {
	if w.MachineAt(f.Node) == nil || w.Net.Throttled[int(f.Node)] != nil {
		return false
	}
	w.Net.Throttled[int(f.Node)] = &world.Pipe{PerSecond: int64(f.KiB) << 10}
	w.undoAfter(f, f.For, func() { delete(w.Net.Throttled, int(f.Node)) })
	return true
}

// BlockTunnel drops the WireGuard packets of a machine. The daemon still reaches the cluster.
type BlockTunnel struct {
	Node world.Number
	For  time.Duration
}

func (BlockTunnel) draw(d drawer) Fault { return BlockTunnel{d.drawNode(), d.drawDuration()} }

func (f BlockTunnel) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	if m == nil || m.TunnelBlocked {
		return false
	}
	m.TunnelBlocked = true
	w.ProbePeers()
	w.undoAfter(f, f.For, func() {
		m.TunnelBlocked = false
		w.ProbePeers()
	})
	return true
}

// BlockPorts makes the firewall of a machine block published ports: see world.Firewall.
type BlockPorts struct {
	Node  world.Number
	Ports string
	For   time.Duration
}

func (BlockPorts) draw(d drawer) Fault {
	return BlockPorts{d.drawNode(), chance.Pick(d.Rand, "odd", "even", "all"), 4 * d.drawDuration()}
}

func (f BlockPorts) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	if m == nil || m.Firewall != "" {
		return false
	}
	m.Firewall = world.Firewall(f.Ports)
	w.ProbePeers()
	w.undoAfter(f, f.For, func() {
		m.Firewall = ""
		w.ProbePeers()
	})
	return true
}

// ClaimAddress gives a machine world.ClaimedAddress, or removes it again. The address stays in a healed world.
type ClaimAddress struct{ Node world.Number }

func (ClaimAddress) draw(d drawer) Fault { return ClaimAddress{d.drawNode()} }

func (f ClaimAddress) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	if m == nil {
		return false
	}
	m.ClaimsAddress = !m.ClaimsAddress
	w.ProbePeers()
	return true
}

// RouterCrash ends the router of a machine, preferably of one that holds or probes a floating address. The next
// router starts after For, and the kernel may end the address before that.
type RouterCrash struct {
	Node world.Number
	For  time.Duration
}

func (RouterCrash) draw(d drawer) Fault { return RouterCrash{d.drawNode(), d.drawDuration()} }

func (f RouterCrash) inject(w *target) bool {
	isBusy := func(m *world.Machine) bool { return m.Floating.IsBusy() }
	m := w.MachineAt(f.Node)
	if m == nil || !isBusy(m) {
		if i := slices.IndexFunc(w.Machines, isBusy); i >= 0 {
			m = w.Machines[i]
		}
	}

	if m == nil || !m.Floating.Crash() {
		return false
	}
	w.undoAfter(f, f.For, m.Floating.Restart)
	return true
}
