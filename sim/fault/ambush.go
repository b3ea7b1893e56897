package fault

import (
	"math/rand/v2"
	"time"

	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

const (
	// ambushGap is the shortest mean time between two ambushes, so that the cluster still makes progress.
	ambushGap = 10 * time.Second
	// ambushBurst is how many ambushes may follow each other at once, so that one can hit the recovery from another.
	ambushBurst = 2
)

// startAmbushes lets faults and operators strike the machines that take part in a transition.
func (in *Injector) startAmbushes() {
	w := in.w
	r := w.Stream("ambushes")

	// The limit is a leaky bucket, which is full at first: a new cluster has only ordinary transitions.
	const capacity = int64(ambushBurst * ambushGap)
	emptyAt := w.Now + capacity

	w.AimAtTransitions(r, in.schedule.Ambush, func(transition newest.Transition) bool {
		next := max(emptyAt, w.Now) + int64(ambushGap)
		if next > w.Now+capacity {
			return false
		}
		emptyAt = next

		in.ambush(drawer{r, in.schedule, len(w.Machines)}, transition)
		return true
	})
}

// ambush schedules a strike, a delay that makes the transition last, or both.
func (in *Injector) ambush(d drawer, transition newest.Transition) {
	w := in.w
	w.CountEvent("Ambush")

	delay := w.drawDelay(d, w.drawVictim(d.Rand, transition))
	strike := w.drawStrike(d, w.drawVictim(d.Rand, transition), transition)

	after := int64(0)
	for _, f := range chance.Pick(d.Rand, []Fault{strike}, []Fault{strike}, []Fault{delay}, []Fault{delay, strike}) {
		after += world.DrawReactionTime(d.Rand)
		w.ScheduleFault(after, func() { in.runStep(f) })
	}
}

// drawDelay draws a fault that holds back the desired state for a machine, its reports, or the leader's entries.
func (w *target) drawDelay(d drawer, node world.Number) Fault {
	leader := node
	if m := w.Leader(); m != nil {
		leader = m.Number()
	}

	length := d.drawBetween(500*time.Millisecond, 8*time.Second)
	return chance.Pick[Fault](d.Rand,
		Clog{leader, node, length},
		Clog{node, leader, length},
		DiskStall{leader, length},
		SlowCommit{Kind: "host_report", For: length},
		Echo{Node: node, For: length, After: d.drawDuration()},
	)
}

// drawVictim returns a machine of the transition or, less often, the leader or any other machine.
func (w *target) drawVictim(r *rand.Rand, transition newest.Transition) world.Number {
	var victim *world.Machine
	nodes := transition.Nodes()
	switch draw := r.IntN(6); {
	case draw == 0:
		victim = w.Leader()
	case draw > 1 && len(nodes) > 0:
		victim = w.ByID(chance.Pick(r, nodes...))
	}

	if victim == nil {
		victim = chance.Pick(r, w.Machines...)
	}
	return victim.Number()
}

// drawStrike draws a failure of the VM's processes or of a machine, or what an operator does to that machine.
func (w *target) drawStrike(d drawer, node world.Number, transition newest.Transition) Fault {
	length := d.drawDuration()
	if vm, isThere := w.numberOfShim(node, transition.VM.GetUid()); isThere && d.IntN(3) == 0 {
		return chance.Pick[Fault](d.Rand, GuestCrash{node, vm}, ShimKill{node, vm}, ShimPause{node, vm, length})
	}

	if d.IntN(3) > 0 {
		return chance.Pick[Fault](d.Rand,
			Crash{node, length / 4},
			PowerLoss{node, length},
			Isolate{node, length},
			Comeback{node, "fence", d.drawCommitTime()},
			Unanswered{node, length},
			Pause{node, length / 2},
		)
	}

	return chance.Pick[Fault](d.Rand,
		Reboot{node, length},
		Restart{node, length / 3},
		Drained{Node: node, Parallel: 1 + d.IntN(3), Local: d.IntN(2), For: length},
		Haste{node, d.IntN(1000), length},
		Evict{node, d.IntN(2), length},
		Replace{node, length},
		Demoted{node, length},
		Confirmed{node},
	)
}
