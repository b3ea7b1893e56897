package sim

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// judgeQuorum checks liveness while only a quorum is healed. A write must succeed within
// writeTimeLimit. Within convergenceLimit, every VM must run, fit on no host, or be reported as
// stuck on a broken machine.
//
// The broken machines don't respond at all: they are off, partitioned or paused. Nothing is
// guaranteed for permanent partial failures, such as a host that sends but doesn't receive.
func judgeQuorum(w *World) {
	w.judges.judged["quorum"]++
	if !w.checkWrite("quorum") {
		return
	}
	w.awaitConvergence("a quorum is enough", "healing all but "+machineNames(w.stillBroken))
}

// untilHealed is the duration of faults that only Heal ends.
const untilHealed = 1000 * time.Hour

// HealQuorum heals a majority of the voters and some of the hosts, chosen by the seed draw. The
// other machines stay broken. HealQuorum does nothing and returns false if the voters are changing,
// or no machine would stay broken.
func (w *World) HealQuorum(draw uint64) bool {
	r := chance{draw}.newStream("quorum")
	if !w.serversStable() {
		return false
	}
	var voters []*Machine
	w.stillBroken = nil
	for _, m := range w.machines {
		switch {
		case !m.member || m.keeper.busy:
		case slices.Contains(w.judges.newest.meta.Voters, m.id):
			voters = append(voters, m)
		case r.IntN(2) == 0:
			w.stillBroken = append(w.stillBroken, m)
		}
	}
	if n := len(w.judges.newest.meta.Voters); n > len(voters) {
		return false
	} else if n > 1 {
		r.Shuffle(n, func(i, k int) { voters[i], voters[k] = voters[k], voters[i] })
		w.stillBroken = append(w.stillBroken, voters[:r.IntN((n-1)/2+1)]...)
	}
	if len(w.stillBroken) == 0 {
		return false
	}
	w.healFaults("all is healed but " + machineNames(w.stillBroken))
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

func (f cutOff) injectInto(w *World) bool {
	var links []link
	for _, m := range w.machines {
		if !slices.Contains(w.stillBroken, m) {
			links = append(links, link{m.Index, int(f.Node)}, link{int(f.Node), m.Index})
		}
	}
	return w.cutLinks(f, untilHealed, links)
}

func machineNames(list []*Machine) string {
	var s []string
	for _, m := range list {
		s = append(s, m.Name)
	}
	slices.Sort(s)
	return strings.Join(s, ", ")
}

// brokenHostMismatch describes what is wrong with a VM on a machine that stays broken, or returns
// "".
func (w *World) brokenHostMismatch(v *cluster.State, vm *logv1.VM, m *Machine) string {
	st := v.Shown(vm).GetStatus()
	switch st.GetPhase() {
	case logv1.Phase_PHASE_UNREACHABLE, logv1.Phase_PHASE_STOPPED, logv1.Phase_PHASE_FAILED, logv1.Phase_PHASE_DELETING:
	default:
		return fmt.Sprintf("is said to be %s on %s, which is broken", st.GetPhase(), m.Name)
	}
	if vm.Placement.Lease == logv1.LeaseClass_LEASE_CLASS_SHORT {
		return fmt.Sprintf("is kept on %s, which is broken, though its lease has ended", m.Name)
	}
	return ""
}
