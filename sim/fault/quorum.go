package fault

import (
	"math/rand/v2"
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
	if !w.chooseStillBroken(r) {
		return false
	}

	w.heal("all is healed but " + world.NamesOf(w.StillBroken))
	for _, m := range w.StillBroken {
		w.breakUntilHealed(r, m.Number())
	}
	w.CountEvent("QuorumOnly")
	return true
}

// chooseStillBroken sets StillBroken to a minority of the voters, and about half of the other members. It returns
// false if a voter is unavailable, or no machine was chosen.
func (w *target) chooseStillBroken(r *rand.Rand) bool {
	var voters []*world.Machine
	w.StillBroken = nil
	for _, m := range w.Machines {
		if !m.IsMember || m.Busy {
			continue
		}
		if slices.Contains(w.Newest.Meta.Voters, m.ID) {
			voters = append(voters, m)
		} else if r.IntN(2) == 0 {
			w.StillBroken = append(w.StillBroken, m)
		}
	}

	votes := len(w.Newest.Meta.Voters)
	if len(voters) < votes {
		return false
	}
	if votes > 1 {
		r.Shuffle(votes, func(i, k int) { voters[i], voters[k] = voters[k], voters[i] })
		largestMinority := (votes - 1) / 2
		w.StillBroken = append(w.StillBroken, voters[:r.IntN(largestMinority+1)]...)
	}
	return len(w.StillBroken) > 0
}

// breakUntilHealed switches a machine off, pauses it, freezes it or cuts it off.
func (w *target) breakUntilHealed(r *rand.Rand, node world.Number) {
	f := chance.Pick[Fault](r, PowerLoss{node, untilHealed}, Pause{node, untilHealed}, Freeze{node, untilHealed}, nil)

	// The chosen fault may lack its target, because the machine has no daemon yet.
	isInjected := f != nil && f.inject(w)
	if !isInjected {
		f = cutOff{node}
		f.inject(w)
	}
	w.TraceText(nil, String(f))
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
