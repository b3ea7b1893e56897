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

func (ck *bootsChecker) onEntry(w *env, latest *newest.State) {
	for _, change := range latest.ChangedVMs {
		status := change.New.GetStatus()
		isNewReport := status.GetBoot() != nil && status.Sequence != change.Old.GetStatus().GetSequence()
		if status.GetPhase() != logv1.Phase_PHASE_RUNNING || !isNewReport {
			continue
		}

		w.checks["boots"]++
		reported := ck.reports[attemptKey{change.New.Uid, placedAt(change.New), status.Attempt}]
		if !slices.ContainsFunc(reported, func(r *logv1.BootReport) bool { return logv1.Equal(r, status.Boot) }) {
			w.FailRun(ownReport, "index %d: attempt %d of %s has the report %v, and its guest has made %v",
				latest.Index, status.Attempt, change.Name, status.Boot, reported)
		}
	}
}

// bootMismatch describes a status that lacks the newest report of its guest or hides it, or returns "".
func bootMismatch(vm *logv1.VM, guest *world.Guest) string {
	status := vm.GetStatus()
	isDegraded := len(guest.Boot.GetFailedUnits()) > 0 || len(guest.Boot.GetMissingAddresses()) > 0
	isUp := guest.Boot == nil || (guest.Boot.State == logv1.BootState_BOOT_STATE_BOOTED && !isDegraded)
	isShownAsUp := vocab.ReasonOf(status) == vocab.Running
	isRunning := !vm.Paused && status.GetPhase() == logv1.Phase_PHASE_RUNNING
	hasWrongReason := isRunning && isShownAsUp != isUp

	if !logv1.Equal(status.GetBoot(), guest.Boot) || hasWrongReason {
		return fmt.Sprintf("has reported the boot %v, and the status is %v", guest.Boot, status)
	}
	return ""
}
