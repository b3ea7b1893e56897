package rollout

import (
	"cmp"
	"fmt"
	"slices"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// This file asserts the invariants in the package comment. The assertions read what the rollout has sent and seen, so
// they don't depend on the order that order.go and recovery.go have chosen.

// findViolation returns how a task would violate an invariant if it began now, or "". It must see each task once, in order.
func (r *Rollout) findViolation(t task) string {
	siblingsRead := r.siblingsRead
	r.siblingsRead = nil

	switch t.verb {
	case checkSibling:
		r.siblingsRead = append(siblingsRead, t.Change)
	case submit, restart:
		return r.restartViolation(t)
	case commit:
		return r.commitViolation()
	case remove:
		return cmp.Or(r.removalViolation(t.Change), r.siblingViolation(t.Change, siblingsRead))
	case revert:
		return cmp.Or(r.revertViolation(t.Change), r.siblingViolation(t.Change, siblingsRead))
	}

	deletion, deletesVolume := t.request.(*blixardv1.DeleteVolumeRequest)
	if deletesVolume && !r.committed {
		return fmt.Sprintf("the volume %s would be deleted before all VMs have passed their checks", deletion.Name)
	}
	return ""
}

// restartViolation asserts invariant 1, and adds the VM of the task to r.restarting if the task may stop it.
func (r *Rollout) restartViolation(t task) string {
	isReplicaInBatch := t.Restarts() && !r.plan.wakes(t.Change) && !t.group.unit().IsPod()
	onlyBuilds := t.verb == submit && t.isStaged()
	if !isReplicaInBatch || onlyBuilds || r.Failure != nil {
		return ""
	}

	r.restarting = filter(r.restarting, func(other *Change) bool {
		return other != t.Change && other.group == t.group && r.awaitsChecks(other)
	})
	if len(r.restarting) >= int(max(t.group.Update.Parallelism, 1)) {
		return fmt.Sprintf("%s would restart before %s has passed its checks", t.Name, r.restarting[0].Name)
	}

	r.restarting = append(r.restarting, t.Change)
	return ""
}

// awaitsChecks reports whether a VM outside of a pod has not passed its checks, and is not exempt from them.
func (r *Rollout) awaitsChecks(c *Change) bool {
	if r.vms[c].isDone || r.isNeedless(task{verb: awaitStable, Change: c}) {
		return false
	}

	mayStayDown := r.plan.Options.AllowFailedPrograms && !c.group.has(func(replica *Change) bool { return isUp(replica.earlier()) })
	return !mayStayDown
}

// commitViolation asserts invariant 2.
func (r *Rollout) commitViolation() string {
	if r.plan.OnlyMovesVolumes() { // such a plan changes no spec
		return ""
	}

	for _, c := range r.plan.Changes() {
		needsChecks := c.isInRelease() && !c.Deletes() && !c.group.IsPod()
		if needsChecks && r.awaitsChecks(c) {
			return fmt.Sprintf("the deploy would be accepted before %s has passed its checks", c.Name)
		}
	}
	return ""
}

// removalViolation asserts invariants 3 and 4 for the deletion of a VM.
func (r *Rollout) removalViolation(c *Change) string {
	if r.Failure != nil {
		if !c.isAddedReplica() || writesData(c.Spec) {
			return fmt.Sprintf("the recovery would delete %s, which is not an added replica without data", c.Name)
		}
		return ""
	}

	replacesIt := func(other *Change) bool { return slices.Contains(other.Replaces, c) }
	if !r.committed && !slices.ContainsFunc(r.plan.Changes(), replacesIt) {
		return fmt.Sprintf("%s would be deleted before all VMs have passed their checks", c.Name)
	}
	return ""
}

// revertViolation asserts invariant 4 for the rollback of a VM.
func (r *Rollout) revertViolation(c *Change) string {
	if r.committed {
		return fmt.Sprintf("%s would be rolled back after all VMs have passed their checks", c.Name)
	}

	// If only one of the specs has data, another user has changed the VM, and the cluster refuses the rollback.
	vm := r.vms[c]
	hasData := writesData(vm.changed.GetSpec()) && writesData(vm.seen.GetSpec())
	if hasData && !c.group.rollsBackWithData() {
		return fmt.Sprintf("%s would be rolled back, although the new version may have changed its data", c.Name)
	}
	return ""
}

// siblingViolation asserts invariant 5 for the stop of a VM. read has the replicas that the rollout has just read.
func (r *Rollout) siblingViolation(c *Change, read []*Change) string {
	if !r.vms[c].wasFoundUp {
		return ""
	}

	for _, other := range c.group.VMs {
		seen := r.vms[other].seen
		stays := seen != nil && !isDeleted(seen) && !other.Deletes()
		if other == c || !stays {
			continue
		}
		if isDown(seen) || !slices.Contains(read, other) {
			return fmt.Sprintf("the recovery would stop %s without having just found %s up", c.Name, other.Name)
		}
	}
	return ""
}

// stopAtViolation ends the rollout. No recovery follows, because the code that would plan it has just proved wrong.
func (r *Rollout) stopAtViolation(violation string) {
	failure := &Error{
		What:        "the deploy has stopped because of a bug in Blixard: " + violation,
		Next:        "report this message; 'blixard ps' shows the state of the VMs",
		IsViolation: true,
	}
	if r.Failure != nil {
		failure.Why = "the deploy was recovering from this failure: " + r.Failure.Error()
	}

	r.Failure = failure
	r.AbandonRecovery()
}
