package sim

import (
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// judgePolicy checks that a host restarts a VM after a recorded exit only if the restart policy
// allows it. A request for another run or spec lifts the restriction.
//
// Once the cluster has recorded such a final exit, it must not place the VM on another host either.
type judgePolicy struct {
	lastExit map[string]finalExit      // by uid
	runs     map[string]uint32         // by uid: requestedRuns at the last start
	policies map[string][]policyRecord // by uid: all restart policies, oldest first
	finished map[string]*logv1.VM      // by uid: the record with a final exit
}

// policyRecord is a restart policy, and the first spec generation with it.
type policyRecord struct {
	generation uint32
	policy     logv1.RestartPolicy
}

func (j *judgePolicy) subscribe(w *env) {
	eachGeneration(w, func() {
		*j = judgePolicy{map[string]finalExit{}, map[string]uint32{}, map[string][]policyRecord{}, map[string]*logv1.VM{}}
	})
	onEntry(w, j.onEntry)
	on(w, func(e GuestStarted) { j.onGuestStart(w, e.Guest) })
	onGap(w, func(*cluster.State) { j.loadState(&w.newest) })
	on(w, func(e ExitRecorded) { j.onExit(w, e.Dir) })
}

func (j *judgePolicy) onEntry(w *env, n *newest) {
	for _, c := range n.changed {
		if c.is != nil {
			j.recordPolicy(c.is)
			j.checkFinished(w, n, c.is)
		}
	}
}

func (j *judgePolicy) checkFinished(w *env, n *newest, vm *logv1.VM) {
	p, st, exit := vm.Placement, vm.Status, j.lastExit[vm.Uid]
	switch was := j.finished[vm.Uid]; {
	case was == nil:
		reported := (st.Reason == "Exited" || st.Reason == "Crashed") && st.AssignmentRevision == vm.AssignmentRevision && st.Attempt == exit.instance.Attempt
		if reported && vm.Run && !p.GetLeaving() && vm.Migration.GetOther() == nil && exit.run == requestedRuns(vm) && forbidsRestart(vm.Spec.Restart, st.Phase == logv1.Phase_PHASE_STOPPED) {
			j.finished[vm.Uid] = vm
		}
	case was.RunGeneration != vm.RunGeneration || was.Spec.Restart != vm.Spec.Restart:
		delete(j.finished, vm.Uid)
	case p != nil && !samePlacement(was, vm):
		w.failRun("restarts follow the policy", "index %d: %s is placed on %s, though it has ended on %s and its policy is %s", n.index, vm.Name, p.Node, was.Placement.Node, vm.Spec.Restart)
	}
}

// loadState records the policies of a whole state.
func (j *judgePolicy) loadState(n *newest) {
	for _, vm := range sortedValues(n.vms) {
		j.recordPolicy(vm)
	}
}

func (j *judgePolicy) recordPolicy(vm *logv1.VM) {
	list := j.policies[vm.Uid]
	if s := (policyRecord{vm.SpecGeneration, vm.GetSpec().GetRestart()}); len(list) == 0 || list[len(list)-1].policy != s.policy {
		j.policies[vm.Uid] = append(list, s)
	}
}

// anyPolicyRestarts reports whether the policy of spec generation since, or of a later one, allows a
// restart.
func (j *judgePolicy) anyPolicyRestarts(uid string, since uint32, good bool) bool {
	list := j.policies[uid]
	for i, s := range list {
		if until := i + 1; (until == len(list) || list[until].generation > since) && !forbidsRestart(s.policy, good) {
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
	policy     logv1.RestartPolicy
}

// onExit records the exit that a shim has written.
func (j *judgePolicy) onExit(w *env, d *vmDir) {
	if d.askedToStop == d.exit.Instance || d.reason == interrupted || d.reason == vmm.Rebooted { // the restart policy doesn't apply to these exits
		delete(j.lastExit, d.uid)
		return
	}
	switch d.exit.Reason {
	case shim.ReasonExited, shim.ReasonSignaled:
		o := finalExit{instance: d.exit.Instance, run: d.runGeneration, spec: d.specGeneration, asked: j.runs[d.uid]}
		o.exitedCleanly = !d.unhealthy && d.exit.Reason == shim.ReasonExited && d.exit.Code == 0
		if n := &w.newest; n.vms != nil {
			vm := n.vmByUID(d.uid)
			o.generation, o.policy = vm.GetSpecGeneration(), vm.GetSpec().GetRestart()
		}
		j.lastExit[d.uid] = o
	}
}

func (j *judgePolicy) onGuestStart(w *env, g *guest) {
	o, ok := j.lastExit[g.instance.UID]
	n := &w.newest
	if n.vms == nil {
		return
	}
	// A fallback to an older spec runs under the previous run generation, so the requested run is still
	// pending.
	vm := n.vmByUID(g.instance.UID)
	asked := requestedRuns(vm)
	j.runs[g.instance.UID] = asked
	if !ok || o.asked != asked || asked > o.run || o.instance.Index != g.instance.Index || o.run != g.dir.runGeneration || o.spec != g.dir.specGeneration {
		return
	}
	if vm.GetSpecGeneration() > o.generation+1 {
		return // any of the specs in between may have decided
	}
	// A fallback spec restarts under the policy of the unbuilt newer spec. The host may have received
	// any of the newer ones.
	if vm.GetSpecGeneration() > g.dir.specGeneration && j.anyPolicyRestarts(g.instance.UID, g.dir.specGeneration+1, o.exitedCleanly) {
		return
	}
	w.checks["policy"]++
	// The host may not have the newest spec yet, so all three policies must forbid the restart.
	if forbidsRestart(g.dir.policy, o.exitedCleanly) && forbidsRestart(o.policy, o.exitedCleanly) && forbidsRestart(vm.GetSpec().GetRestart(), o.exitedCleanly) {
		w.failRun("restarts follow the policy", "%s: %s is started, though run %d of it ended as %s (good: %t) and its policy is %s",
			g.m.Name, g.instance, o.run, o.instance, o.exitedCleanly, o.policy)
	}
}
