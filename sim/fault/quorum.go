package fault

import (
	"slices"
	"time"

	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// untilHealed is the duration of faults that only Heal ends.
const untilHealed = 1000 * time.Hour

// HealQuorum heals a majority of the voters and some of the hosts, chosen by the seed draw. The
// other machines stay broken. HealQuorum does nothing and returns false if the voters are changing,
// or no machine would stay broken.
func (in *Injector) HealQuorum(draw uint64) bool {
	w := in.w
	r := chance.Stream(draw, "quorum")
	if !w.ServersStable() {
		return false
	}
	var voters []*world.Machine
	w.StillBroken = nil
	for _, m := range w.Machines {
		switch {
		case !m.IsMember || m.Busy:
		case slices.Contains(w.Newest.Meta.Voters, m.ID):
			voters = append(voters, m)
		case r.IntN(2) == 0:
			w.StillBroken = append(w.StillBroken, m)
		}
	}
	if n := len(w.Newest.Meta.Voters); n > len(voters) {
		return false
	} else if n > 1 {
		r.Shuffle(n, func(i, k int) { voters[i], voters[k] = voters[k], voters[i] })
		w.StillBroken = append(w.StillBroken, voters[:r.IntN((n-1)/2+1)]...)
	}
	if len(w.StillBroken) == 0 {
		return false
	}
	w.heal("all is healed but " + world.NamesOf(w.StillBroken))
	for _, m := range w.StillBroken {
		f := chance.Pick[Fault](r, PowerLoss{m.Number(), untilHealed}, Pause{m.Number(), untilHealed}, Freeze{m.Number(), untilHealed}, nil)
		if f == nil || !f.inject(w) { // it may have no daemon yet
			f = cutOff{m.Number()}
			f.inject(w)
		}
		w.TraceText(nil, String(f))
	}
	w.CountEvent("QuorumOnly")
	return true
}

// cutOff partitions a machine from the healed machines only.
type cutOff struct{ Node world.Number }

func (f cutOff) inject(w *target) bool {
	var links []world.Link
	for _, m := range w.Machines {
		if !slices.Contains(w.StillBroken, m) {
			links = append(links, world.Link{From: m.Index, To: int(f.Node)}, world.Link{From: int(f.Node), To: m.Index})
		}
	}
	return w.cutLinks(f, untilHealed, links)
}
