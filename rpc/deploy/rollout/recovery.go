package rollout

import (
	"cmp"
	"fmt"
	"slices"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// outputBytes is how much of the log of a failed VM a rollout reads.
const outputBytes = 16 << 10

// fail handles the failure of a task. The first one replaces the remaining tasks by those of the recovery.
func (r *Rollout) fail(t task, err *Error) {
	switch {
	case t.overtakes != nil:
		swapped := map[*Change]*Change{t.Change: t.overtakes, t.overtakes: t.Change}
		for i := 0; r.tasks[i].verb != commit; i++ {
			if other := swapped[r.tasks[i].Change]; other != nil {
				r.tasks[i].Change = other
			}
		}
		return
	case t.optional:
		r.report(t.Change, "is not required, so its dependents start without it: %v", err)
		return
	case r.Failure != nil && t.Change != nil:
		r.abandonService(t, err)
		return
	case r.Failure != nil:
		return
	}
	r.Failure = err
	r.failed = t.Change
	s := &schedule{}
	if t.verb == awaitStarted || t.verb == awaitUp || t.verb == awaitStable {
		s.send(&blixardv1.StreamVMLogsRequest{Name: t.Name, TailBytes: outputBytes})
		err.Next = "correct the source, and deploy again"
		if !t.isAddedReplica() {
			err.Next += fmt.Sprintf("; 'blixard logs %s' shows all output", t.Name)
		}
		if len(r.plan.Groups) > 1 {
			err.Next += fmt.Sprintf("; --skip %s deploys the others", t.group.Name)
		}
	}
	if !r.committed && !r.plan.Options.Rollback {
		changed := filter(r.plan.Submissions(), func(c *Change) bool { return r.vms[c].submitted || c.Pending })
		slices.Reverse(changed)
		// The failed VM serves no client, so it returns before any other stops. Added replicas serve until the end.
		rank := func(c *Change) int {
			return slices.Index([]bool{c == t.Change, !r.vms[c].isDone && (r.vms[c].restarted || !isUp(r.vms[c].seen)), !c.record.Created, true}, true)
		}
		slices.SortStableFunc(changed, func(a, b *Change) int { return rank(a) - rank(b) })
		s.add(changed, inspect)
	}
	r.tasks = s.tasks
}

// FailedVM returns the name of the VM at which the rollout has failed, or "".
func (r *Rollout) FailedVM() string {
	if r.failed == nil {
		return ""
	}
	return r.failed.Name
}

// abandonService ends the recovery of a service, because it could stop the last replica that works.
func (r *Rollout) abandonService(t task, err *Error) {
	r.report(t.Change, "is not back in its earlier state: %v", err)
	r.tasks = slices.DeleteFunc(r.tasks, func(o task) bool {
		isSibling := o.Change != nil && o.group == t.group
		if isSibling && o.verb == inspect {
			r.report(o.Change, "keeps its new spec; 'blixard deploy --rollback' changes that.")
		}
		return isSibling
	})
}

// recoverVM returns the tasks for a VM of a failed deploy, which was just read.
func (r *Rollout) recoverVM(c *Change) []task {
	v := r.vms[c]
	s := &schedule{}
	one := []*Change{c}
	started := v.seen.Status.GetGeneration()
	from := r.plan.generation(c.Before, c.record.From)
	isPaused := r.failed != nil && r.failed.group.Update.NoRollback
	// The guest may also have started with the new spec by itself, after a crash.
	hasRunNew := v.restarted || v.seen.Status.GetRestartPending() || started > c.record.From || started == 0 && c.Running != nil
	prior := c.record.accepted()
	prior.Release = c.record.Prior

	// Once a spec is built, its disks and secrets can be taken away only with a restart.
	isBuilt := v.seen.Status.GetReadyGeneration() == v.seen.Generation
	canUnstage := isNix(c.Spec) && started != 0 && !(isBuilt && takesAway(v.seen.Spec, cmp.Or(from.GetSpec(), c.Before.GetSpec())))

	switch {
	case canUnstage && from != nil && !hasRunNew:
		return r.unstageVM(c, from.Spec, prior)
	case canUnstage && c.Update && v.submitted && !v.restarted && started <= c.Before.Generation:
		r.offerRollback(c, from)
		earlier := RecordOf(c.Before.Annotations)
		earlier.Pending = v.changed.Generation + 1
		return r.unstageVM(c, c.Before.Spec, earlier)
	case isPaused:
		r.offerRollback(c, from)
	case c.isAddedReplica() && !writesData(c.Spec):
		s.add(one, remove, awaitGone)
	case from == nil || from.Generation == v.seen.Generation:
	case r.mayHaveWritten(c):
		r.report(c, "was not rolled back, because the new version may have changed its data.")
		r.offerRollback(c, from)
	default:
		restarts := shouldRun(v.seen) && !c.group.Job
		s.add(one, awaitSettled)
		s.tasks = append(s.tasks, task{verb: revert, Change: c, request: &blixardv1.RollbackVMRequest{Name: c.Name, Uid: v.changed.Uid,
			Revision: v.changed.Revision, Generation: from.Generation, Restart: restarts || takesAway(v.seen.Spec, from.Spec),
			Annotations: prior.annotate(r.plan.Project.Name, nil)}})
		v.reverted = true
		if restarts {
			s.add(one, restart, awaitStable)
		}
	}
	if len(s.tasks) == 0 && v.isDone && c != r.failed && !isPaused {
		s.add(one, accept)
	}
	return s.tasks
}

// mayHaveWritten reports whether a generation since the last accepted one can write data.
func (r *Rollout) mayHaveWritten(c *Change) bool {
	return writesData(r.vms[c].seen.Spec) || slices.ContainsFunc(r.plan.cluster.Generations[c.Name], func(g *blixardv1.VMGeneration) bool {
		return g.Generation > c.record.From && writesData(g.Spec)
	})
}

// unstageVM returns an update, because a rollback would take the running generation out of the history.
func (r *Rollout) unstageVM(c *Change, spec *blixardv1.VMSpec, record Record) []task {
	vm := r.vms[c].changed
	return []task{{verb: unstage, Change: c, request: &blixardv1.UpdateVMRequest{Name: c.Name, Uid: vm.Uid, Revision: vm.Revision,
		Spec: spec, Annotations: record.annotate(r.plan.Project.Name, nil), UpdateMask: append(recordMask(), "spec")}}}
}

func (r *Rollout) offerRollback(c *Change, from *blixardv1.VMGeneration) {
	if from != nil {
		r.report(c, "returns to the last version that was up with 'blixard deploy --rollback', or alone with 'blixard vm rollback %s --to %d --now'.",
			c.Name, from.Generation)
	}
}
