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
	restarts map[[4]any]uint32         // by uid, incarnation, run and spec
}

// policyRecord is a restart policy, and the first spec generation with it.
type policyRecord struct {
	generation uint32
	policy     blixardv1.RestartPolicy
}

func (ck *policyChecker) subscribe(w *env) {
	w.eachGeneration(func() {
		*ck = policyChecker{map[string]finalExit{}, map[string]uint32{}, map[string][]policyRecord{}, map[string]*logv1.VM{}, map[[4]any]uint32{}}
	})
	w.onEntry(ck.onEntry)
	on(w, func(e world.GuestStarted) { ck.onGuestStart(w, e.Guest) })
	w.onGap(func(*cluster.State) { ck.loadState(&w.Newest) })
	on(w, func(e world.ExitRecorded) { ck.onExit(w, e.Dir) })
}

func (ck *policyChecker) onEntry(w *env, n *newest.State) {
	for _, c := range n.ChangedVMs {
		if c.New != nil {
			ck.recordPolicy(c.New)
			ck.checkFinished(w, n, c.New)
		}
	}
}

func (ck *policyChecker) checkFinished(w *env, n *newest.State, vm *logv1.VM) {
	p := vm.Placement
	st := vm.Status
	exit := ck.lastExit[vm.Uid]
	switch was := ck.finished[vm.Uid]; {
	case was == nil:
		reported := (vocab.ReasonOf(st) == vocab.Exited || vocab.ReasonOf(st) == vocab.Crashed) && st.AssignmentRevision == vm.AssignmentRevision && st.Attempt == exit.instance.Attempt
		if reported && vm.Run && !p.GetLeaving() && vm.Migration.GetOther() == nil && exit.run == requestedRuns(vm) &&
			newest.ForbidsRestart(vm.Spec.RestartPolicy, st.Phase == logv1.Phase_PHASE_STOPPED) {
			ck.finished[vm.Uid] = vm
		}
	case was.RunGeneration != vm.RunGeneration || was.Spec.RestartPolicy != vm.Spec.RestartPolicy:
		delete(ck.finished, vm.Uid)
	case hasMovedOffline(vm) && vm.FinishedRun == was.FinishedRun: // its user has moved the disks, and the VM stays finished
		ck.finished[vm.Uid] = vm
	case p != nil && !samePlacement(was, vm):
		w.FailRun("restarts follow the policy", "index %d: %s is placed on %s, though it has ended on %s and its policy is %s",
			n.Index, vm.Name, p.Node, was.Placement.Node, vm.Spec.RestartPolicy)
	}
}

// loadState records the policies of a whole state.
func (ck *policyChecker) loadState(n *newest.State) {
	for _, vm := range world.SortedValues(n.VMs) {
		ck.recordPolicy(vm)
	}
}

func (ck *policyChecker) recordPolicy(vm *logv1.VM) {
	list := ck.policies[vm.Uid]
	if s := (policyRecord{vm.SpecGeneration, vm.GetSpec().GetRestartPolicy()}); len(list) == 0 || list[len(list)-1].policy != s.policy {
		ck.policies[vm.Uid] = append(list, s)
	}
}

// anyPolicyRestarts reports whether the policy of spec generation since, or of a later one, allows a
// restart.
func (ck *policyChecker) anyPolicyRestarts(uid string, since uint32, good bool) bool {
	list := ck.policies[uid]
	for i, s := range list {
		if until := i + 1; (until == len(list) || list[until].generation > since) && !newest.ForbidsRestart(s.policy, good) {
			return true
		}
	}
	return false
}

type finalExit struct {
	instance      shim.Instance
	run           uint32
	spec          uint32
	asked         uint32
	exitedCleanly bool // it exited with code 0

	// The newest spec at the time of the exit. The host may apply this policy before it runs this spec.
	generation uint32
	policy     blixardv1.RestartPolicy
}

// onExit records the exit that a shim has written.
func (ck *policyChecker) onExit(w *env, d *world.Dir) {
	if d.AskedToStop == d.Exit.Instance || d.Reason == vocab.Interrupted || d.Reason == vocab.Rebooted { // the restart policy doesn't apply to these exits
		delete(ck.lastExit, d.UID)
		return
	}
	switch d.Exit.Reason {
	case shim.ReasonExited, shim.ReasonSignaled:
		o := finalExit{instance: d.Exit.Instance, run: d.RunGeneration, spec: d.SpecGeneration, asked: ck.runs[d.UID]}
		o.exitedCleanly = !d.Unhealthy && d.Exit.Reason == shim.ReasonExited && d.Exit.Code == 0
		if n := &w.Newest; n.VMs != nil {
			vm := n.VMByUID(d.UID)
			o.generation, o.policy = vm.GetSpecGeneration(), vm.GetSpec().GetRestartPolicy()
		}
		ck.lastExit[d.UID] = o
	}
}

func (ck *policyChecker) onGuestStart(w *env, g *world.Guest) {
	o, ok := ck.lastExit[g.Instance.UID]
	n := &w.Newest
	if n.VMs == nil {
		return
	}
	// A fallback to an older spec runs under the previous run generation, so the requested run is still
	// pending.
	vm := n.VMByUID(g.Instance.UID)
	asked := requestedRuns(vm)
	ck.runs[g.Instance.UID] = asked
	if !ok || o.asked != asked || asked > o.run || o.instance.Index != g.Instance.Index || o.run != g.Dir.RunGeneration || o.spec != g.Dir.SpecGeneration {
		return
	}
	if vm.GetSpecGeneration() > o.generation+1 {
		return // any of the specs in between may have decided
	}
	// A fallback spec restarts under the policy of the unbuilt newer spec. The host may have received
	// any of the newer ones.
	if vm.GetSpecGeneration() > g.Dir.SpecGeneration && ck.anyPolicyRestarts(g.Instance.UID, g.Dir.SpecGeneration+1, o.exitedCleanly) {
		return
	}
	w.checks["policy"]++
	if limit := vm.GetSpec().GetMaxRestarts(); limit > 0 && vm.SpecGeneration == o.spec && g.Instance.Attempt == o.instance.Attempt+1 {
		run := [4]any{vm.Uid, g.Instance.Index, o.run, o.spec}
		ck.restarts[run]++
		if ck.restarts[run] > limit {
			w.FailRun("restarts follow the policy", "%s: %s exceeds the %d restarts of run %d", g.Machine.Name, g.Instance, limit, o.run)
		}
	}
	// The host may not have the newest spec yet, so all three policies must forbid the restart.
	if newest.ForbidsRestart(g.Dir.Policy, o.exitedCleanly) && newest.ForbidsRestart(o.policy, o.exitedCleanly) &&
		newest.ForbidsRestart(vm.GetSpec().GetRestartPolicy(), o.exitedCleanly) {
		w.FailRun("restarts follow the policy", "%s: %s is started, though run %d of it ended as %s (good: %t) and its policy is %s",
			g.Machine.Name, g.Instance, o.run, o.instance, o.exitedCleanly, o.policy)
	}
}

// hasMovedOffline reports whether a VM has got its placement by an offline move with its disks.
func hasMovedOffline(vm *logv1.VM) bool {
	return vm.Migration.GetOffline() && vm.Placement.GetIncarnation().GetIndex() == vm.Migration.Id
}
