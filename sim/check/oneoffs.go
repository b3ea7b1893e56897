package check

import (
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/bootspec"
)

// AtMostOnce is the promise about one-offs.
const AtMostOnce = "a one-off boots at most once for each request"

// oneOffsChecker counts the boots of each VM that has always been a one-off, on all hosts and across restores of the cluster.
// The creation permits one boot. So does each start, restart and update by a user, and each return to another kernel.
type oneOffsChecker struct {
	vms map[string]*oneOffHistory // by uid
}

type oneOffHistory struct {
	record *logv1.VM // the newest that was seen

	wasOneOff, wasOther bool
	permitted, boots    uint32
}

func (ck *oneOffsChecker) subscribe(w *env) {
	ck.vms = map[string]*oneOffHistory{}
	w.onEntry(func(_ *env, latest *newest.State) {
		for _, c := range latest.ChangedVMs {
			ck.observe(c.New)
		}
	})

	observeAll := func() {
		for _, vm := range world.SortedValues(w.Newest.VMs) {
			ck.observe(vm)
		}
	}
	w.onGap(func(*cluster.State) { observeAll() })
	on(w, func(world.StateLoaded) { observeAll() })
	on(w, func(e world.GuestStarted) { ck.onGuestStart(w, e.Guest) })
}

// observe adds the requests since the previous record of a VM, which may be nil.
func (ck *oneOffsChecker) observe(vm *logv1.VM) {
	if vm == nil {
		return
	}
	history := ck.vms[vm.Uid]
	if history == nil {
		history = &oneOffHistory{}
		ck.vms[vm.Uid] = history
	}

	// The counters fall when a cluster is restored.
	increase := func(old, next uint32) uint32 { return max(old, next) - old }
	old := history.record
	history.permitted += increase(old.GetRunGeneration(), vm.RunGeneration)
	history.permitted += increase(max(old.GetSpecGeneration(), 1), vm.SpecGeneration)
	if old != nil && bootspec.KernelIDOf(old.Spec) != bootspec.KernelIDOf(vm.Spec) {
		history.permitted++
	}

	history.record = vm
	history.wasOneOff = history.wasOneOff || vm.Spec.OneOff
	history.wasOther = history.wasOther || !vm.Spec.OneOff
}

func (ck *oneOffsChecker) onGuestStart(w *env, guest *world.Guest) {
	history := ck.vms[guest.Instance.UID]
	hasMovedLive := guest.Ready
	if history == nil || history.wasOther || hasMovedLive {
		return
	}

	w.checks["one-offs"]++
	history.boots++
	if history.boots > history.permitted {
		w.FailRun(AtMostOnce, "%s: %s is boot %d of %s, whose user has asked for %d",
			guest.Machine.Name, guest.Instance, history.boots, history.record.Name, history.permitted)
	}
}

// hasBeenOneOff reports whether a VM is a one-off, or was one before an update.
func (ck *oneOffsChecker) hasBeenOneOff(vm *logv1.VM) bool {
	history := ck.vms[vm.Uid]
	return history != nil && history.wasOneOff
}

// isInterruptedOneOff reports whether a VM is a one-off whose present run has ended as interrupted.
func isInterruptedOneOff(vm *logv1.VM) bool {
	hasFinished := vm.FinishedRun == vm.RunGeneration
	isShown := vocab.ReasonOf(vm.Status) == vocab.Interrupted && vm.Status.Phase == logv1.Phase_PHASE_FAILED
	isDeletedAfterEnd := vm.Deleting && vm.Spec.DeleteAfterEnd
	return vm.Spec.OneOff && hasFinished && (isShown || isDeletedAfterEnd)
}
