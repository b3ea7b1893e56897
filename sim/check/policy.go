package check

import (
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/world"

	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/shim"
)

// policyChecker checks that a host restarts a VM after a recorded exit only if the restart policy
// allows it. A request for another run or spec lifts the restriction.
//
// Once the cluster has recorded such a final exit, it must not place the VM on another host either.
type policyChecker struct {
	lastExit map[string]finalExit      // by uid
	runs     map[string]uint32         // by uid: requestedRuns at the last start
	policies map[string][]policyRecord // by uid: all restart policies, oldest first
	finished map[string]*logv1.VM      // by uid: the record with a final exit
	restarts map[policyRun]uint32
}

// policyRun is a run of a VM, within which max_restarts counts.
type policyRun struct {
	uid         string
	incarnation uint64
	run, spec   uint32
}

// policyRecord is a restart policy, and the first spec generation with it.
type policyRecord struct {
	generation uint32
	policy     blixardv1.RestartPolicy
}

func (ck *policyChecker) subscribe(w *env) {
	w.eachGeneration(func() {
		*ck = policyChecker{
			lastExit: map[string]finalExit{},
			runs:     map[string]uint32{},
			policies: map[string][]policyRecord{},
			finished: map[string]*logv1.VM{},
			restarts: map[policyRun]uint32{},
		}
	})
	w.onEntry(ck.onEntry)
	on(w, func(e world.GuestStarted) { ck.onGuestStart(w, e.Guest) })
	w.onGap(func(*cluster.State) { ck.loadState(&w.Newest) })
	on(w, func(e world.ExitRecorded) { ck.onExit(w, e.Dir) })
}

func (ck *policyChecker) onEntry(w *env, latest *newest.State) {
	for _, c := range latest.ChangedVMs {
		if c.New != nil {
			ck.recordPolicy(c.New)
			ck.checkFinished(w, latest, c.New)
		}
	}
}

// checkFinished checks that a VM with a final exit is not placed again.
func (ck *policyChecker) checkFinished(w *env, latest *newest.State, vm *logv1.VM) {
	finished := ck.finished[vm.Uid]
	switch {
	case finished == nil:
		// An update writes the VM with its new policy before it raises the revision that makes the status outdated.
		isUnfinishedUpdate := vm.SpecRevision == latest.Index && vm != latest.VMs[vm.Name]
		if ck.showsFinalExit(vm) && !isUnfinishedUpdate {
			ck.finished[vm.Uid] = vm
		}
	case finished.RunGeneration != vm.RunGeneration, finished.Spec.RestartPolicy != vm.Spec.RestartPolicy:
		delete(ck.finished, vm.Uid) // its user has asked for another run or policy
	case hasMovedOffline(vm) && vm.FinishedRun == finished.FinishedRun: // its user has moved the disks, and the VM stays finished
		ck.finished[vm.Uid] = vm
	case vm.Placement != nil && placedAt(finished) != placedAt(vm):
		if w.excusesDamagedRecord(w.ByID(finished.Placement.GetNodeId()), vm.Uid) {
			delete(ck.finished, vm.Uid)
			return
		}
		w.FailRun("restarts follow the policy", "index %d: %s is placed on %s, though it has ended on %s and its policy is %s",
			latest.Index, vm.Name, vm.Placement.Node, finished.Placement.Node, vm.Spec.RestartPolicy)
	}
}

// showsFinalExit reports whether the status of a VM has the exit of its present run, after which its policy forbids a restart.
func (ck *policyChecker) showsFinalExit(vm *logv1.VM) bool {
	status := vm.Status
	if !vm.Run || !isOneOf(vocab.ReasonOf(status), vocab.Exited, vocab.Crashed) {
		return false
	}

	exit := ck.lastExit[vm.Uid]
	isCurrent := status.AssignmentRevision == vm.AssignmentRevision &&
		status.Attempt == exit.instance.Attempt &&
		exit.run == requestedRuns(vm)
	isMoving := vm.Placement.GetLeaving() || vm.Migration.GetOther() != nil
	exitedCleanly := status.Phase == logv1.Phase_PHASE_STOPPED
	return isCurrent && !isMoving && newest.ForbidsRestart(vm.Spec.RestartPolicy, exitedCleanly)
}

// loadState records the policies of a whole state.
func (ck *policyChecker) loadState(latest *newest.State) {
	for _, vm := range world.SortedValues(latest.VMs) {
		ck.recordPolicy(vm)
	}
}

func (ck *policyChecker) recordPolicy(vm *logv1.VM) {
	list := ck.policies[vm.Uid]
	policy := vm.GetSpec().GetRestartPolicy()
	if len(list) == 0 || list[len(list)-1].policy != policy {
		ck.policies[vm.Uid] = append(list, policyRecord{vm.SpecGeneration, policy})
	}
}

// anyPolicyRestarts reports whether the policy of spec generation since, or of a later one, allows a
// restart.
func (ck *policyChecker) anyPolicyRestarts(uid string, since uint32, exitedCleanly bool) bool {
	list := ck.policies[uid]
	for i, recorded := range list {
		wasReplacedBefore := i+1 < len(list) && list[i+1].generation <= since
		if !wasReplacedBefore && !newest.ForbidsRestart(recorded.policy, exitedCleanly) {
			return true
		}
	}
	return false
}

// finalExit is an exit to which the restart policy applies.
type finalExit struct {
	instance      shim.Instance
	run, spec     uint32 // the generations that the host has started
	asked         uint32 // requestedRuns at that start
	exitedCleanly bool   // it exited with code 0

	// The newest spec at the time of the exit. The host may apply this policy before it runs this spec.
	generation uint32
	policy     blixardv1.RestartPolicy
}

// onExit records the exit that a shim has written.
func (ck *policyChecker) onExit(w *env, dir *world.Dir) {
	// The restart policy doesn't apply to these exits.
	wasAskedToStop := dir.AskedToStop == dir.Exit.Instance
	if wasAskedToStop || isOneOf(dir.Reason, vocab.Interrupted, vocab.Rebooted, vocab.Displaced) {
		delete(ck.lastExit, dir.UID)
		return
	}
	if !isOneOf(dir.Exit.Reason, shim.ReasonExited, shim.ReasonSignaled) {
		return
	}

	exit := finalExit{
		instance:      dir.Exit.Instance,
		run:           dir.RunGeneration,
		spec:          dir.SpecGeneration,
		asked:         ck.runs[dir.UID],
		exitedCleanly: !dir.Unhealthy && dir.Exit.Reason == shim.ReasonExited && dir.Exit.Code == 0,
	}
	if w.Newest.VMs != nil {
		vm := w.Newest.VMByUID(dir.UID)
		exit.generation = vm.GetSpecGeneration()
		exit.policy = vm.GetSpec().GetRestartPolicy()
	}
	ck.lastExit[dir.UID] = exit
}

// onGuestStart checks a guest that its host has started by itself after a recorded exit.
func (ck *policyChecker) onGuestStart(w *env, guest *world.Guest) {
	if w.Newest.VMs == nil {
		return
	}
	uid := guest.Instance.UID
	vm := w.Newest.VMByUID(uid)
	asked := requestedRuns(vm)
	ck.runs[uid] = asked

	exit, hasExited := ck.lastExit[uid]
	if !hasExited || !exit.isRepeatedBy(guest) {
		return
	}

	// A fallback to an older spec runs under the previous run generation, so the requested run is still
	// pending.
	if asked != exit.asked || asked > exit.run {
		return
	}

	// A fallback spec restarts under the policy of the unbuilt newer spec. The host may have received
	// any of the newer ones.
	runsOlderSpec := vm.GetSpecGeneration() > guest.Dir.SpecGeneration
	if runsOlderSpec && ck.anyPolicyRestarts(uid, guest.Dir.SpecGeneration+1, exit.exitedCleanly) {
		return
	}

	w.checks["policy"]++
	ck.checkRestartLimit(w, vm, guest, exit)

	// The host may not have the newest spec yet, so all three policies must forbid the restart.
	forbids := func(policy blixardv1.RestartPolicy) bool { return newest.ForbidsRestart(policy, exit.exitedCleanly) }
	isForbidden := forbids(guest.Dir.Policy) && forbids(exit.policy) && forbids(vm.GetSpec().GetRestartPolicy())
	if isForbidden && !w.excusesDamagedRecord(guest.Machine, uid) {
		w.FailRun("restarts follow the policy", "%s: %s is started, though run %d of it ended as %s (good: %t) and its policy is %s",
			guest.Machine.Name, guest.Instance, exit.run, exit.instance, exit.exitedCleanly, exit.policy)
	}
}

// isRepeatedBy reports whether a guest has the incarnation, the run and the spec that have ended.
func (exit finalExit) isRepeatedBy(g *world.Guest) bool {
	return exit.instance.Index == g.Instance.Index && exit.run == g.Dir.RunGeneration && exit.spec == g.Dir.SpecGeneration
}

// checkRestartLimit counts a restart that directly follows an exit of the newest spec.
func (ck *policyChecker) checkRestartLimit(w *env, vm *logv1.VM, guest *world.Guest, exit finalExit) {
	limit := vm.GetSpec().GetMaxRestarts()
	isNextAttempt := guest.Instance.Attempt == exit.instance.Attempt+1
	if limit == 0 || vm.SpecGeneration != exit.spec || !isNextAttempt {
		return
	}

	run := policyRun{uid: vm.Uid, incarnation: guest.Instance.Index, run: exit.run, spec: exit.spec}
	ck.restarts[run]++
	if ck.restarts[run] > limit && !w.excusesDamagedRecord(guest.Machine, vm.Uid) {
		w.FailRun("restarts follow the policy", "%s: %s exceeds the %d restarts of run %d",
			guest.Machine.Name, guest.Instance, limit, exit.run)
	}
}

// hasMovedOffline reports whether a VM has got its placement by an offline move with its disks.
func hasMovedOffline(vm *logv1.VM) bool {
	return vm.Migration.GetOffline() && placedAt(vm) == vm.Migration.Id
}
