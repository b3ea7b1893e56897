package sim

import (
	"slices"
	"time"
)

// untilHealed is the duration of faults that only Heal ends.
const untilHealed = 1000 * time.Hour

// HealQuorum heals a majority of the voters and some of the hosts, chosen by the seed draw. The
// other machines stay broken. HealQuorum does nothing and returns false if the voters are changing,
// or no machine would stay broken.
func (in *Injector) HealQuorum(draw uint64) bool {
	w := in.w
	r := newStream(draw, "quorum")
	if !w.serversStable() {
		return false
	}
	var voters []*Machine
	w.stillBroken = nil
	for _, m := range w.machines {
		switch {
		case !m.member || m.busy:
		case slices.Contains(w.newest.meta.Voters, m.id):
			voters = append(voters, m)
		case r.IntN(2) == 0:
			w.stillBroken = append(w.stillBroken, m)
		}
	}
	if n := len(w.newest.meta.Voters); n > len(voters) {
		return false
	} else if n > 1 {
		r.Shuffle(n, func(i, k int) { voters[i], voters[k] = voters[k], voters[i] })
		w.stillBroken = append(w.stillBroken, voters[:r.IntN((n-1)/2+1)]...)
	}
	if len(w.stillBroken) == 0 {
		return false
	}
	w.heal("all is healed but " + machineNames(w.stillBroken))
	for _, m := range w.stillBroken {
		f := pickOne[Fault](r, PowerLoss{m.N(), untilHealed}, Pause{m.N(), untilHealed}, Freeze{m.N(), untilHealed}, nil)
		if f == nil || !f.injectInto(w) { // it may have no daemon yet
			f = cutOff{m.N()}
			f.injectInto(w)
		}
		w.traceText(nil, FaultString(f))
	}
	w.countEvent("QuorumOnly")
	return true
}

// cutOff partitions a machine from the healed machines only.
type cutOff struct{ Node N }

func (f cutOff) injectInto(w *target) bool {
	var links []link
	for _, m := range w.machines {
		if !slices.Contains(w.stillBroken, m) {
			links = append(links, link{m.Index, int(f.Node)}, link{int(f.Node), m.Index})
		}
	}
	return w.cutLinks(f, untilHealed, links)
}
