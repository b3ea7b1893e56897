package check

import (
	"slices"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/shim"
)

// The promises about one-offs.
const (
	AtMostOnce  = "a one-off boots at most once for each request"
	KeepsOwnEnd = "a one-off that ends by itself is not shown as interrupted"
)

// oneOffsChecker counts the boots of each VM that has always been a one-off, on all hosts and across restores of the cluster.
// The creation permits one boot. So does each start, restart and update with a restart, and each return to an earlier kernel.
// An unused permission stays, because a host may get several requests late. So no two boots may be for the same request either.
type oneOffsChecker struct {
	vms     map[string]*oneOffHistory // by uid
	stopped map[shim.Instance]bool    // a daemon has issued a Stop or a Kill
}

type oneOffHistory struct {
	record *logv1.VM // the newest that was seen

	wasOther, hasFallenBack bool
	permitted, boots        uint32
	booted                  []oneOffRequest
	interruptedRun          uint32
}

// oneOffRequest identifies what a host has booted for.
type oneOffRequest struct {
	clusterGeneration uint64
	run, spec         uint32
}

func (ck *oneOffsChecker) subscribe(w *env) {
	ck.vms = map[string]*oneOffHistory{}
	ck.stopped = map[shim.Instance]bool{}
	w.onEntry(func(w *env, latest *newest.State) {
		for _, c := range latest.ChangedVMs {
			ck.checkInterruption(w, c)
			ck.observe(c.New)
		}
	})
	on(w, func(e world.NodeStepped) {
		for _, action := range e.Output.Actions {
			if isOneOf(action.Verb, vmm.Stop, vmm.Kill) {
				ck.stopped[action.Instance] = true
			}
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

// checkInterruption compares an interruption that a host reports with the exit that its shim has recorded. A user
// would repeat the finished work of a one-off that is wrongly shown as interrupted.
func (ck *oneOffsChecker) checkInterruption(w *env, change newest.VMChange) {
	vm := change.New
	staysOnHost := vm.GetPlacement() != nil && change.Old != nil && placedAt(vm) == placedAt(change.Old)
	if !staysOnHost || vocab.ReasonOf(vm.Status) != vocab.Interrupted || showsInterruption(change.Old) || !isInterruptedOneOff(vm) {
		return
	}

	host := w.ByID(vm.Placement.NodeId)
	if host == nil {
		return
	}
	dir, hasDir := host.Dirs.Get(vm.Uid)
	if !hasDir || dir.Exit == nil {
		return
	}

	instance := dir.Exit.Instance
	isReported := instance.Index == placedAt(vm) && instance.Attempt == vm.Status.Attempt
	hasExited := dir.Reason == "" && isOneOf(dir.Exit.Reason, shim.ReasonExited, shim.ReasonSignaled)
	wasEndedByHost := ck.stopped[instance] || vm.Migration != nil // the source of a live move ends without a Stop
	if isReported && hasExited && !wasEndedByHost {
		w.FailRun(KeepsOwnEnd, "%s: %s has ended with %+v, and its status is %v", host.Name, instance, dir.Exit, vm.Status)
	}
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
	isUpdated := vm.SpecGeneration != old.GetSpecGeneration() || !old.GetRestartWhenBuilt()
	if isUpdated && vm.RestartWhenBuilt {
		history.permitted++
	}

	hasOtherKernel := old != nil && bootspec.KernelIDOf(old.Spec) != bootspec.KernelIDOf(vm.Spec)
	if hasOtherKernel && old.FallbackKernel != nil {
		history.permitted++
		history.hasFallenBack = true
	}
	if isInterruptedOneOff(vm) {
		history.interruptedRun = vm.RunGeneration
	}

	history.record = vm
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

	// After a fallback, the host's run generation includes a start of the cluster.
	request := oneOffRequest{guest.Instance.Generation, guest.Dir.RunGeneration, guest.Dir.SpecGeneration}
	if slices.Contains(history.booted, request) && !history.hasFallenBack {
		w.FailRun(AtMostOnce, "%s: %s repeats run %d of %s", guest.Machine.Name, guest.Instance, request.run, history.record.Name)
	}
	history.booted = append(history.booted, request)
}

// hasEndedAsOneOff reports whether the present run of a VM was interrupted while the VM was a one-off, and the
// VM still has the restart policy never.
func (ck *oneOffsChecker) hasEndedAsOneOff(vm *logv1.VM) bool {
	history := ck.vms[vm.Uid]
	neverRestarts := vm.Spec.RestartPolicy == blixardv1.RestartPolicy_RESTART_POLICY_NEVER
	return history != nil && history.interruptedRun == vm.RunGeneration && neverRestarts && showsInterruption(vm)
}

func showsInterruption(vm *logv1.VM) bool {
	status := vm.Status
	hasFinished := vm.FinishedRun == vm.RunGeneration
	isShown := vocab.ReasonOf(status) == vocab.Interrupted && status.Phase == logv1.Phase_PHASE_FAILED
	isDeletedAfterEnd := vm.Deleting && vm.Spec.DeleteAfterEnd
	return hasFinished && status.GetExitCode() != 0 && (isShown || isDeletedAfterEnd)
}

// isInterruptedOneOff reports whether a VM is a one-off whose present run has ended as interrupted.
func isInterruptedOneOff(vm *logv1.VM) bool { return vm.Spec.OneOff && showsInterruption(vm) }
