package check

import (
	"fmt"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// bootsChecker checks that the boot report of a running VM comes from the guest of that attempt. For a
// guest that has arrived live, the last report on the source counts, and none before it.
type bootsChecker struct {
	reports map[attemptKey][]*logv1.BootReport
}

type attemptKey struct {
	uid         string
	incarnation uint64
	attempt     uint32
}

const ownReport = "a boot report is that of the running guest"

func (ck *bootsChecker) subscribe(w *env) {
	ck.reports = map[attemptKey][]*logv1.BootReport{}
	on(w, func(e world.BootReported) {
		i := e.Guest.Instance
		key := attemptKey{i.UID, i.Index, i.Attempt}
		if e.Guest.Incoming != 0 {
			delete(ck.reports, key)
		}
		ck.reports[key] = append(ck.reports[key], e.Guest.Boot)
	})
	w.onEntry(ck.onEntry)
}

func (ck *bootsChecker) onEntry(w *env, n *newest.State) {
	for _, c := range n.ChangedVMs {
		st := c.New.GetStatus()
		if st.GetPhase() != logv1.Phase_PHASE_RUNNING || st.Boot == nil || st.Sequence == c.Old.GetStatus().GetSequence() {
			continue
		}
		w.checks["boots"]++
		made := ck.reports[attemptKey{c.New.Uid, c.New.Placement.GetIncarnation().GetIndex(), st.Attempt}]
		if !slices.ContainsFunc(made, func(r *logv1.BootReport) bool { return logv1.Equal(r, st.Boot) }) {
			w.FailRun(ownReport, "index %d: attempt %d of %s has the report %v, and its guest has made %v", n.Index, st.Attempt, c.Name, st.Boot, made)
		}
	}
}

// bootMismatch describes a status that lacks the newest report of its guest or hides it, or returns "".
func bootMismatch(vm *logv1.VM, g *world.Guest) string {
	st := vm.GetStatus()
	up := g.Boot == nil || g.Boot.State == logv1.BootState_BOOT_STATE_BOOTED && len(g.Boot.FailedUnits) == 0
	if !logv1.Equal(st.GetBoot(), g.Boot) || !vm.Paused && st.GetPhase() == logv1.Phase_PHASE_RUNNING && (vocab.ReasonOf(st) == vocab.Running) != up {
		return fmt.Sprintf("has reported the boot %v, and the status is %v", g.Boot, st)
	}
	return ""
}
