package fault

import (
	"time"

	"github.com/blixard/blixard/sim/world"
)

// Outage cuts all links, as the reboot of a switch does. After For, the machines return one by one within Spread,
// beginning with First.
type Outage struct {
	First       world.Number
	For, Spread time.Duration
}

func (Outage) draw(d drawer) Fault {
	return Outage{d.drawNode(), d.drawDuration(), d.drawDuration() / 2}
}

func (f Outage) inject(w *target) bool {
	for _, m := range w.Machines {
		Isolate{m.Number(), f.For + w.turnOf(m, f.First, f.Spread)}.inject(w)
	}
	return len(w.Machines) > 1
}

// AllCrash kills all daemons. After For, they start one by one within Spread, beginning with First.
type AllCrash struct {
	First       world.Number
	For, Spread time.Duration
}

func (AllCrash) draw(d drawer) Fault {
	return AllCrash{d.drawNode(), d.drawDuration() / 2, d.drawDuration() / 2}
}

func (f AllCrash) inject(w *target) (isInjected bool) {
	for _, m := range w.Machines {
		crash := Crash{m.Number(), f.For + w.turnOf(m, f.First, f.Spread)}
		if crash.inject(w) {
			isInjected = true
		}
	}
	return isInjected
}

// turnOf returns how long after the first machine another one returns, if all return within spread.
func (w *target) turnOf(m *world.Machine, first world.Number, spread time.Duration) time.Duration {
	count := len(w.Machines)
	position := (m.Index + count - int(first)%count) % count
	return spread * time.Duration(position) / time.Duration(count)
}

// Unanswered drops all messages to a machine. Its heartbeats still reach the leader, and the Grants are lost.
type Unanswered struct {
	Node world.Number
	For  time.Duration
}

func (Unanswered) draw(d drawer) Fault { return Unanswered{d.drawNode(), d.drawDuration()} }

func (f Unanswered) inject(w *target) bool {
	return w.cutLinks(f, f.For, w.linksWhere(func(from, to *world.Machine) bool {
		return from != to && to.Number() == f.Node
	}))
}
