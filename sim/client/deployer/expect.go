package deployer

import (
	"errors"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/sim/check/refusals"
	"github.com/blixard/blixard/sim/world"
)

// The promises that a user checks in its own deploy. The checker "rollouts" has those about the log.
const (
	KeepsData = "a deploy deletes or rolls back no data unless its user asks"
	Complete  = "after a successful deploy, the project is as its source describes"
	Undone    = "a failed deploy returns the VMs without data to an earlier version"
	Succeeds  = "a deploy of a good source succeeds without faults"
)

// Planned is emitted before the first change of a deploy.
type Planned struct {
	world.External
	*Deploy
}

// checkRefusal compares the error of a plan, which may be nil, with the VMs of the project.
func (d *Deploy) checkRefusal(view *cluster.State, err error) {
	var vms []*logv1.VM
	view.VMs("", func(vm *logv1.VM) bool {
		if IsOfProject(vm) {
			vms = append(vms, vm)
		}
		return true
	})
	has := func(matches func(*logv1.VM) bool) bool { return slices.ContainsFunc(vms, matches) }
	db := view.VM(DB)
	hasSource := !d.Options.Down && !d.Options.Rollback
	isDBDown := hasSource && db != nil && (!db.Run || db.Paused)
	isDataDeleted := hasSource && view.Volume(projectName).GetDeleting()
	var obstacle rollout.Obstacle
	if refused, ok := errors.AsType[*rollout.Error](err); ok {
		obstacle = refused.Obstacle
	}

	isPossible := err == nil
	for _, refusal := range []struct {
		obstacle  rollout.Obstacle
		may, must bool
	}{
		{rollout.VMIsDeleting, hasSource && has((*logv1.VM).GetDeleting), hasSource && (db.GetDeleting() || view.VM(Web+"-1").GetDeleting())},
		{rollout.VolumeIsDeleting, isDataDeleted || (hasSource && has((*logv1.VM).GetDeleting)), isDataDeleted},
		{rollout.DependencyIsDown, isDBDown, isDBDown && view.VM(Web+"-1") == nil},
		{rollout.NothingToRollBack, d.Options.Rollback && len(vms) == 0, d.Options.Rollback && len(vms) == 0},
		{rollout.GenerationIsGone, d.Options.Rollback && has(func(vm *logv1.VM) bool { return lacksEarlierSpec(view, vm) }), false},
	} {
		if err == nil && refusal.must {
			d.user.w.FailRun(refusals.Refused, "the deploy %d has a plan, want %q", d.Session, refusal.obstacle)
		}
		isPossible = isPossible || refusal.may && obstacle == refusal.obstacle
	}
	if !isPossible {
		d.user.w.FailRun(refusals.Accepted, "the deploy %d is refused: %v", d.Session, err)
	}
}

// lacksEarlierSpec reports whether the spec that preceded the last deploy of a VM has left its history.
func lacksEarlierSpec(view *cluster.State, vm *logv1.VM) bool {
	from := rollout.RecordOf(vm.Tags.GetAnnotations()).From
	return from != 0 && from != vm.SpecGeneration &&
		!slices.ContainsFunc(view.History(vm.Name), func(g *logv1.Generation) bool { return g.SpecGeneration == from })
}

// checkRequest compares a change with what its user has allowed.
func (d *Deploy) checkRequest(view *cluster.State, cmd *logv1.Command) {
	deletion := cmd.GetDeleteVm()
	rolledBack := view.VM(cmd.GetRollbackVm().GetName())
	if !d.Options.DeleteData && (cmd.GetDeleteVolume() != nil || deletion.GetVolumes() || deletion.GetName() == Nix && !deletion.KeepDisks) {
		d.user.w.FailRun(KeepsData, "the deploy %d deletes data without --volumes", d.Session)
	}
	if !d.Options.Rollback && rolledBack != nil && ServiceOf(rolledBack) != Web {
		d.user.w.FailRun(KeepsData, "the deploy %d rolls %s back, which has data", d.Session, rolledBack.Name)
	}
}

// isAbandoned reports whether an event tells the user that the rollback of a VM has failed.
func isAbandoned(e rollout.Event) bool { return strings.HasPrefix(e.Text, "is not back") }

// leavesStopped reports whether the plan has shown a VM as stopped. The deploy does not try the version of such a VM.
func (d *Deploy) leavesStopped(vm *logv1.VM) bool {
	return slices.ContainsFunc(d.plan.Changes(), func(c *rollout.Change) bool {
		return c.Before.GetUid() == vm.Uid && c.Before.DesiredState == blixardv1.DesiredState_DESIRED_STATE_STOPPED
	})
}

// checkResult compares the state at the end of a rollout with its source, unless the deploy has lost its lock.
func (d *Deploy) checkResult(view *cluster.State) {
	w := d.user.w
	if view.Session(d.Session) == nil {
		return
	}
	if d.Failure != nil {
		isPaused := d.Update.NoRollback && strings.HasPrefix(d.rollout.FailedVM(), Web)
		for _, c := range d.plan.Changes() {
			vm := view.VM(c.Name)
			wasGood := c.Before != nil && c.Before.Spec.Priority != BrokenVersion && !c.Pending
			if ServiceOf(vm) == Web && wasGood && versionOf(vm.Spec) == BrokenVersion && !d.recoveryFailed && !d.Options.Rollback && !isPaused {
				w.FailRun(Undone, "the deploy %d leaves %s with the broken version", d.Session, vm.Name)
			}
		}
		return
	}
	again, err := d.Plan(view)
	if d.Options.Rollback && err != nil && !slices.ContainsFunc(d.plan.Changes(), func(c *rollout.Change) bool {
		return c.Before.DesiredState != blixardv1.DesiredState_DESIRED_STATE_DELETED
	}) {
		d.checkRefusal(view, err) // the rollback has only waited for earlier deletions
		return
	}
	if err != nil || len(again.Setup) > 0 || slices.ContainsFunc(again.Changes(), func(c *rollout.Change) bool {
		return c.Create || c.Delete || c.Pending || c.Update && len(again.Notes) > 0 && slices.Equal(again.Notes, d.plan.Notes) // new hosts change the defaults
	}) {
		w.FailRun(Complete, "a repetition of the deploy %d would change the project (%v)", d.Session, err)
	}
	if d.Options.Rollback {
		return
	}
	versions := map[string]int{Web: d.Web, DB: d.DB, Nix: d.Nix}
	missing := 1 + int(d.Replicas) + min(d.Nix, 1)
	view.VMs("", func(vm *logv1.VM) bool {
		if service := ServiceOf(vm); service != "" && (service != Nix || d.Nix != 0 || d.Options.Prune || d.Options.Down) {
			missing--
			if d.Options.Down || versionOf(vm.Spec) != versions[service] || versions[service] == BrokenVersion && !d.leavesStopped(vm) {
				w.FailRun(Complete, "the deploy %d of %+v has succeeded, and %s has the version %d", d.Session, d.Source, vm.Name, versionOf(vm.Spec))
			}
			d.checkGuest(view, vm)
		}
		return true
	})
	if missing != 0 && !d.Options.Down {
		w.FailRun(Complete, "the deploy %d of %+v has succeeded, and %d VMs are missing", d.Session, d.Source, missing)
	}
}

// checkGuest checks that a successful deploy has left no guest with another version on the host of a VM.
func (d *Deploy) checkGuest(view *cluster.State, vm *logv1.VM) {
	w := d.user.w
	for _, g := range w.RunningGuests[vm.Uid] {
		isOld := slices.ContainsFunc(view.History(vm.Name), func(old *logv1.Generation) bool {
			return old.SpecGeneration == g.Dir.SpecGeneration && versionOf(old.Spec) != versionOf(vm.Spec)
		})
		if isOld && !g.Dying && g.Instance.Index == vm.Placement.GetIncarnation().GetIndex() && !d.leavesStopped(vm) {
			w.FailRun(Complete, "the deploy %d has succeeded, and %s runs %s with the spec %d", d.Session, g.Machine.Name, vm.Name, g.Dir.SpecGeneration)
		}
	}
}
