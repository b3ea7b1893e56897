package rollout

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/record"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
)

// outputBytes is how much of the log of a failed VM a rollout reads.
const outputBytes = 16 << 10

// fail handles the failure of a task. The first one replaces the remaining tasks by those of the recovery.
// seen is the task's VM after the failure, or nil.
func (r *Rollout) fail(t task, seen *blixardv1.VM, err *Error) {
	switch {
	case t.overtakes != nil:
		mark.Reach("deploys: a replica has gone down since the plan, and restarts first")
		r.swapTurns(t.Change, t.overtakes)
	case (t.verb == move || t.verb == awaitMoved) && !r.plan.OnlyMovesVolumes():
		r.skipMove(t, err)
	case t.optional:
		r.report(t.Change, "is not required, so its dependents start without it: %v", err)
	case r.Failure == nil:
		r.beginRecovery(t, seen, err)
	case t.Change != nil:
		mark.Reach("deploys: the recovery of a service fails")
		r.abandonService(t, err)
	}
}

// skipMove reports a move that was refused or has failed. The project still matches its source, so the deploy continues.
func (r *Rollout) skipMove(t task, err *Error) {
	text := fmt.Sprintf("was not moved to %s, and the next deploy tries again: %v", t.Move.Node, err)
	r.events = append(r.events, Event{VM: t.Name, Text: text, Problem: true})
	r.tasks = slices.DeleteFunc(r.tasks, func(other task) bool { return other.verb == awaitMoved && other.Change == t.Change })
}

// swapTurns exchanges two VMs in all tasks before the commit.
func (r *Rollout) swapTurns(a, b *Change) {
	for i := 0; r.tasks[i].verb != commit; i++ {
		switch r.tasks[i].Change {
		case a:
			r.tasks[i].Change = b
		case b:
			r.tasks[i].Change = a
		}
	}
}

// beginRecovery records the first failure, and replaces the remaining tasks.
func (r *Rollout) beginRecovery(t task, seen *blixardv1.VM, err *Error) {
	mark.ReachIf(r.committed, "deploys: a step fails after the commit")
	r.Failure = err
	r.failed = t.Change

	s := &schedule{}
	switch reason := vocab.ReasonOf(seen.GetStatus()); {
	case hasNixBuildFailed(seen):
		err.Next = r.adviceAfterFailure(t.Change, fmt.Sprintf("'blixard logs --build %s' shows the build log", t.Name))
	case reason == vocab.NoHostCan, t.awaitsStart() && record.IsFailureBeforeBoot(reason):
		err.Next = "remove the cause, on the host or in the project's files, and deploy again" + r.skipAdvice(t.Change)
	case t.awaitsStart():
		s.send(&blixardv1.StreamVMLogsRequest{Name: t.Name, TailBytes: outputBytes})
		err.Next = r.adviceAfterFailure(t.Change, r.outputAdvice(t.Change))
	}
	if !r.committed && !r.plan.Options.Rollback {
		changed := filter(r.plan.Submissions(), func(c *Change) bool { return r.vms[c].submitted || c.Pending })
		slices.Reverse(changed)
		slices.SortStableFunc(changed, func(a, b *Change) int { return r.recoveryRank(a) - r.recoveryRank(b) })
		r.resumeDisplaced(s)
		s.add(changed, inspect)
	}
	r.tasks = s.tasks
}

// resumeDisplaced starts the services whose pod the failed deploy has deleted, unless they need what has failed.
func (r *Rollout) resumeDisplaced(s *schedule) {
	var missing []*Group
	if r.failed != nil {
		missing = append(missing, r.failed.group.unit())
	}

	isGone := func(old *Change) bool { return r.vms[old].isDone }
	for _, c := range r.plan.Submissions() {
		isDisplaced := slices.ContainsFunc(c.group.formerVMs(), isGone)
		canStart := c.Creates() && len(reject(c.Replaces, isGone)) == 0 && !r.plan.dependsOnAny(c.group, missing)
		switch {
		case r.vms[c].submitted:
		case isDisplaced && canStart && c != r.failed:
			mark.Reach("pods: a deploy fails after it has deleted the earlier VM of a service")
			s.addOne(c, submit)
			r.report(c, "is still created, because its earlier VM is deleted.")
		default:
			missing = append(missing, c.group)
			if isDisplaced {
				r.report(c, "has services whose earlier VM is deleted. They are down until the next deploy, and keep their volumes.")
			}
		}
	}
}

// hasNixBuildFailed reports whether the newest spec of a VM could not be built by Nix. The VM may still run an earlier one.
func hasNixBuildFailed(vm *blixardv1.VM) bool {
	status := vm.GetStatus()
	return isNix(vm.GetSpec()) && (vocab.ReasonOf(status) == vocab.BuildFailed || status.GetBuild().GetMessage() != "")
}

// outputAdvice says where the output of a VM is after its start has failed, or returns "" if the recovery deletes the VM.
func (r *Rollout) outputAdvice(c *Change) string {
	switch {
	case c.VM().isAddedReplica():
		return ""
	case len(r.vms[c].seen.GetStatus().GetBoot().GetFailedUnits()) > 0: // the guest chooses the names, so they are not part of a command
		return fmt.Sprintf("'blixard logs %s --unit UNIT' shows a unit's journal, which a rollback or a restore may lose", c.Name)
	}
	return fmt.Sprintf("'blixard logs %s' shows all output", c.Name)
}

// adviceAfterFailure returns the next steps for a VM that its source keeps from working. logAdvice may be empty.
func (r *Rollout) adviceAfterFailure(c *Change, logAdvice string) string {
	advice := "correct the project's files, and deploy again"
	if logAdvice != "" {
		advice += "; " + logAdvice
	}
	return advice + r.skipAdvice(c)
}

// skipAdvice returns the end of an advice that leaves out the service of a VM, or "" if no deploy can do that.
func (r *Rollout) skipAdvice(c *Change) string {
	if r.plan.Project.OneOff != nil {
		return "; --no-deps runs the command without its dependencies"
	}
	if len(r.plan.Groups) <= 1 || c.IsContainer() {
		return ""
	}
	return fmt.Sprintf("; --skip %s deploys the others", c.group.Name)
}

// recoveryRank orders the VMs of a recovery. The failed VM serves no client, so it returns before any other stops.
// Added replicas serve until the end.
func (r *Rollout) recoveryRank(c *Change) int {
	vm := r.vms[c]
	switch {
	case r.hasFailedAt(c):
		return 0
	case !r.hasPassed(c) && (vm.restarted || !isUp(vm.seen)):
		return 1
	case !c.record.Created:
		return 2
	}
	return 3
}

// hasFailedAt reports whether the first failure was that of a VM or of one of its containers.
func (r *Rollout) hasFailedAt(c *Change) bool { return r.failed != nil && r.failed.VM() == c }

// hasPassed reports whether a VM, or each started container of a pod, has passed its checks.
func (r *Rollout) hasPassed(c *Change) bool {
	if !c.group.IsPod() {
		return r.vms[c].isDone
	}
	return !slices.ContainsFunc(c.Containers(), func(container *Change) bool {
		state := r.vms[container]
		return container.isInRelease() && shouldRun(state.changed) && !state.isDone
	})
}

// FailedVM returns the name of the VM or container at which the rollout has failed, or "".
func (r *Rollout) FailedVM() string {
	if r.failed == nil {
		return ""
	}
	return r.failed.Name
}

// errSiblingIsDown ends the recovery of a service: see invariant 5 in the package comment.
var errSiblingIsDown = &Error{What: "another replica is down"}

// checkSiblings adds the tasks that must directly precede the stop of a VM. A VM that is not up serves no client, and needs none.
func (r *Rollout) checkSiblings(s *schedule, c *Change) {
	if !isUp(r.vms[c].seen) {
		return
	}
	for _, other := range reject(c.group.VMs, (*Change).Deletes) {
		seen := r.vms[other].seen
		exists := seen != nil && !isDeleted(seen)
		if other != c && exists {
			s.addOne(other, checkSibling)
		}
	}
}

// holdsRecoveryBack reports whether a replica is down, or has a failed unit while the one that stops next has none.
func (r *Rollout) holdsRecoveryBack(sibling *Change) bool {
	stop := slices.IndexFunc(r.tasks, func(t task) bool { return t.verb != checkSibling })
	isWorse := r.hasNewFailedUnit(sibling) && !r.hasNewFailedUnit(r.tasks[stop].Change)
	return isDown(r.vms[sibling].seen) || isWorse
}

func (r *Rollout) hasNewFailedUnit(c *Change) bool { return len(c.newlyFailedUnits(r.vms[c].seen)) > 0 }

// abandonService ends the recovery of a service, because it could stop the last replica that works.
func (r *Rollout) abandonService(t task, err *Error) {
	switch {
	case err == errSiblingIsDown:
		r.report(t.Change, "is down, so the rollback of its service stops.")
	case t.verb == checkSibling:
		r.report(t.Change, "can't be read, so it may be down: %v", err)
	default:
		r.report(t.Change, "is not back in its earlier state: %v", err)
	}

	r.tasks = slices.DeleteFunc(r.tasks, func(other task) bool {
		isSibling := other.Change != nil && other.group.unit() == t.group.unit()
		if isSibling && other.undoes() {
			r.leave(other.Change, "the rollback of its service has stopped")
		}
		return isSibling
	})
}

// undoes reports whether the VM of a task in a recovery has the failed version until that task is done.
func (t task) undoes() bool { return t.verb == inspect || t.verb == revert || t.verb == remove }

// recoverVM returns the tasks for a VM of a failed deploy, which was just read.
func (r *Rollout) recoverVM(c *Change) []task {
	vm := r.vms[c]
	from := r.plan.generation(c.Before, c.record.From)
	if tasks := r.tryUnstage(c, from); tasks != nil {
		return tasks
	}
	if r.failed != nil && r.failed.group.unit().pausesOnFailure() {
		r.leave(c, "the failed service has the failure action pause")
		return nil
	}

	s := &schedule{}
	switch {
	case c.isAddedReplica() && !writesData(c.Spec):
		r.checkSiblings(s, c)
		s.addOne(c, remove, awaitGone)
		return s.tasks
	case from == nil || from.Generation == vm.seen.Generation:
	// The VM has no earlier spec to return to.
	case r.mayHaveWritten(c) && !c.group.rollsBackWithData():
		mark.Reach("deploys: a failed version may have changed data")
		r.leave(c, "the new version may have changed its data")
	case checkKeepsStorage(c.Name, vm.seen.Spec, from.Spec) != nil:
		r.report(c, "was not rolled back, because its data have moved between a live share and a volume.")
	default:
		return r.revertVM(c, from)
	}

	// The VM keeps its spec, which is accepted if the VM has passed its checks.
	if r.hasPassed(c) && !r.hasFailedAt(c) {
		s.addOne(c, accept)
	}
	return s.tasks
}

// pausesOnFailure reports whether a service, or any service of a pod, asks that its failure rolls nothing back.
func (g *Group) pausesOnFailure() bool {
	return slices.ContainsFunc(g.Services(), func(service *Group) bool {
		return service.Update.OnFailure == blixardv1.FailureAction_FAILURE_ACTION_PAUSE
	})
}

// rollsBackWithData reports whether the source accepts the earlier version on the data of a failed one. A pod returns
// as a whole, so one service can't accept that for another.
func (g *Group) rollsBackWithData() bool {
	return !slices.ContainsFunc(g.Services(), func(service *Group) bool {
		return service.Update.OnFailure != blixardv1.FailureAction_FAILURE_ACTION_ROLLBACK
	})
}

// priorRecord returns the record of a VM before its pending release.
func (c *Change) priorRecord() Record {
	prior := c.record.accepted()
	prior.Release = c.record.Prior
	prior.DeferredCopies = deferredCopiesOf(c.Before)
	return prior
}

// tryUnstage returns the tasks that give a NixOS VM an earlier spec without a restart, or nil if that is not possible.
// from is the generation before the release, or nil.
func (r *Rollout) tryUnstage(c *Change, from *blixardv1.VMGeneration) []task {
	vm := r.vms[c]
	status := vm.seen.Status
	started := status.GetGeneration()
	if !isNix(c.Spec) || started == 0 {
		return nil
	}

	// Once a spec is built, its disks and secrets can be taken away only with a restart.
	isBuilt := status.GetReadyGeneration() == vm.seen.Generation
	earlierSpec := cmp.Or(from.GetSpec(), c.Before.GetSpec())
	if isBuilt && takesAway(vm.seen.Spec, earlierSpec) {
		return nil
	}

	// The guest may also have started with the new spec by itself, after a crash.
	hasRunNew := vm.restarted || status.GetRestartPending() || started > c.record.From
	if from != nil && !hasRunNew {
		prior := c.priorRecord()
		prior.Backup = RecordOf(c.Before.Annotations).Backup // this deploy has not touched the data
		return r.unstageVM(c, from.Spec, prior)
	}

	// The VM may run the spec of an unfinished earlier deploy. Then only the update of this deploy is undone.
	isOnlySubmitted := c.Updates() && vm.submitted && !vm.restarted
	if isOnlySubmitted && started <= c.Before.Generation {
		mark.Reach("deploys: a deploy fails on top of an unfinished one")
		r.leave(c, "an earlier deploy has left it with another version")
		earlier := RecordOf(c.Before.Annotations)
		earlier.Pending = vm.changed.Generation + 1
		return r.unstageVM(c, c.Before.Spec, earlier)
	}
	return nil
}

// revertVM returns the tasks that roll a VM back to the generation before its release.
func (r *Rollout) revertVM(c *Change, from *blixardv1.VMGeneration) []task {
	vm := r.vms[c]
	vm.reverted = true
	restarts := r.shouldKeepRunning(c)
	request := &blixardv1.RollbackVMRequest{
		Name:        c.Name,
		Uid:         vm.changed.Uid,
		Revision:    vm.changed.Revision,
		Generation:  from.Generation,
		Restart:     restarts || takesAway(vm.seen.Spec, from.Spec),
		Annotations: c.priorRecord().annotate(nil),
	}

	s := &schedule{}
	s.addOne(c, awaitSettled)
	r.checkSiblings(s, c)
	s.tasks = append(s.tasks, task{verb: revert, Change: c, request: request})
	if restarts {
		s.addOne(c, restart, awaitStable)
	}
	return s.tasks
}

// shouldKeepRunning reports whether a VM must run again after its recovery, even if the failed version has ended.
func (r *Rollout) shouldKeepRunning(c *Change) bool {
	seen := r.vms[c].seen
	return shouldRun(seen) && !c.returnsWithoutRunning(seen)
}

// mayHaveWritten reports whether a generation since the last accepted one can write data.
func (r *Rollout) mayHaveWritten(c *Change) bool {
	if writesData(r.vms[c].seen.Spec) {
		return true
	}
	return slices.ContainsFunc(r.plan.cluster.Generations[c.Name], func(g *blixardv1.VMGeneration) bool {
		return g.Generation > c.record.From && writesData(g.Spec)
	})
}

// unstageVM returns an update, because a rollback would take the running generation out of the history.
func (r *Rollout) unstageVM(c *Change, spec *blixardv1.VMSpec, record Record) []task {
	vm := r.vms[c].changed
	request := &blixardv1.UpdateVMRequest{
		Name:        c.Name,
		Uid:         vm.Uid,
		Revision:    vm.Revision,
		Spec:        spec,
		Annotations: record.annotate(nil),
		UpdateMask:  append(recordMask(), "spec"),
	}
	return []task{{verb: unstage, Change: c, request: request}}
}

// leave reports that the user decides about the rollback of a VM, unless there is nothing to return to.
func (r *Rollout) leave(c *Change, reason string) {
	switch {
	case c.isAddedReplica():
		r.report(c, "was not deleted, because %s.", reason)
	case r.plan.generation(c.Before, c.record.From) != nil:
		r.report(c, "was not rolled back, because %s.", reason)
	default:
		return
	}
	r.left = append(r.left, c)
}

// AbandonRecovery ends a failed rollout whose caller can't go on. RollbackCommand then covers the VMs that it has not finished.
func (r *Rollout) AbandonRecovery() {
	for _, t := range r.tasks {
		if t.undoes() {
			r.leave(t.Change, "the rollback was interrupted")
		}
	}
	r.tasks = nil
}

// RollbackCommand returns the command line that completes the recovery of a failed rollout, or "". The command reads no
// source, because that may be what is broken.
func (r *Rollout) RollbackCommand() string {
	// A rollback of the project also orders the restarts, and waits for the health of each replica.
	name := r.plan.Project.Name
	isRegrouped := slices.ContainsFunc(r.plan.Changes(), func(c *Change) bool { return c.isInRelease() && c.record.Regrouped })
	if len(r.left) > 0 && name != "" && !isRegrouped {
		return "blixard project rollback " + name
	}

	var commands []string
	for _, c := range r.left {
		if c.isAddedReplica() {
			commands = append(commands, "blixard vm delete "+c.Name)
			continue
		}

		commands = append(commands, fmt.Sprintf("blixard vm rollback %s --to %d --now", c.Name, c.record.From))
		if r.shouldKeepRunning(c) { // a rollback starts no VM that has ended
			commands = append(commands, "blixard start "+c.Name)
		}
	}
	return strings.Join(commands, " && ")
}

// KeepsNewVersion reports whether a rollout has failed, and has not returned its VMs to an earlier version.
func (r *Rollout) KeepsNewVersion() bool {
	isFirst := r.plan.last.Number == 0
	return r.Failure != nil && (r.committed || len(r.left) > 0 || isFirst)
}
