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
	"github.com/blixard/blixard/sim/world/exemption"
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

// refusalRule has the conditions under which a plan may be refused for an obstacle, and under which it must.
type refusalRule struct {
	obstacle  rollout.Obstacle
	may, must bool
}

// checkRefusal compares the error of a plan, which may be nil, with the VMs of the project.
func (d *Deploy) checkRefusal(view *cluster.State, err error) {
	rules := d.refusalRules(view)
	if err == nil {
		for _, rule := range rules {
			if rule.must {
				d.user.w.FailRun(refusals.Refused, "the deploy %d has a plan, want %q", d.LockSession, rule.obstacle)
			}
		}
		return
	}

	refusal, hasObstacle := errors.AsType[*rollout.Error](err)
	isJustified := hasObstacle && slices.ContainsFunc(rules, func(rule refusalRule) bool {
		return rule.may && rule.obstacle == refusal.Obstacle
	})
	if !isJustified {
		d.user.w.FailRun(refusals.Accepted, "the deploy %d is refused: %v", d.LockSession, err)
	}
}

// refusalRules returns the rules for the kind of this deploy, in a state.
func (d *Deploy) refusalRules(view *cluster.State) []refusalRule {
	vms := projectVMs(view)
	if d.Options.Rollback {
		lacksSpec := slices.ContainsFunc(vms, func(vm *logv1.VM) bool { return lacksEarlierSpec(view, vm) })
		return []refusalRule{
			{obstacle: rollout.NothingToRollBack, may: len(vms) == 0, must: len(vms) == 0},
			{obstacle: rollout.GenerationIsGone, may: lacksSpec},
			{obstacle: rollout.PodHasChanged, may: slices.ContainsFunc(vms, hasSharingService)},
		}
	}
	if d.Options.Down {
		return nil
	}

	db := view.VM(DB)
	firstWeb := view.VM(Web + "-1")
	isDBDown := db != nil && (!db.Run || db.Paused)
	isAnyVMDeleting := slices.ContainsFunc(vms, (*logv1.VM).GetDeleting)
	isDeleting := func(volume string) bool { return view.Volume(volume).IsDeleting() }
	isDataDeleting := isDeleting(projectName) || slices.ContainsFunc(sharingServices, isDeleting)
	isCacheDeleting := isDeleting(cacheVolume(1)) || isDeleting(cacheVolume(2))
	return []refusalRule{
		{obstacle: rollout.VMIsDeleting, may: isAnyVMDeleting, must: db.GetDeleting() || firstWeb.GetDeleting()},
		{obstacle: rollout.VolumeIsDeleting, may: isDataDeleting || isCacheDeleting || isAnyVMDeleting, must: isDataDeleting},
		{obstacle: rollout.DependencyIsDown, may: isDBDown || slices.ContainsFunc(vms, hasStoppedCron), must: isDBDown && firstWeb == nil},
	}
}

func projectVMs(view *cluster.State) (vms []*logv1.VM) {
	view.VMs("", func(vm *logv1.VM) bool {
		if IsOfProject(vm) {
			vms = append(vms, vm)
		}
		return true
	})
	return vms
}

// lacksEarlierSpec reports whether the spec that preceded the last deploy of a VM has left its history.
func lacksEarlierSpec(view *cluster.State, vm *logv1.VM) bool {
	earlier := rollout.RecordOf(vm.Tags.GetAnnotations()).From
	if earlier == 0 || earlier == vm.SpecGeneration {
		return false
	}
	return !slices.ContainsFunc(view.History(vm.Name), func(g *logv1.Generation) bool { return g.SpecGeneration == earlier })
}

// checkRequest compares a change with what its user has allowed.
func (d *Deploy) checkRequest(view *cluster.State, cmd *logv1.Command) {
	deletion := cmd.GetDeleteVm()
	deletesVolume := cmd.GetDeleteVolume() != nil || deletion.GetVolumes()
	deletesDisk := deletion.GetName() == Nix && !deletion.KeepDisks
	if !d.Options.DeleteData && (deletesVolume || deletesDisk) {
		d.user.w.FailRun(KeepsData, "the deploy %d deletes data without --volumes", d.LockSession)
	}

	rolledBack := view.VM(cmd.GetRollbackVm().GetName())
	rollsDataBack := rolledBack != nil && !d.rollsBack(ServiceOf(rolledBack))
	if !d.Options.Rollback && rollsDataBack {
		d.user.w.FailRun(KeepsData, "the deploy %d rolls %s back, which has data", d.LockSession, rolledBack.Name)
	}
}

// isAbandoned reports whether an event tells the user that a replica does not come back, or rightly that it is down.
// read is the last answer, or nil. A simulated read fails only for a VM that is gone.
// The first of the later events names the replica that was about to stop.
func (d *Deploy) isAbandoned(e rollout.Event, later []rollout.Event, read *blixardv1.VM) bool {
	if strings.HasPrefix(e.Text, "is down") {
		sparesServing := len(later) > 0 && d.served[later[0].VM]
		shouldRun := read.GetDesiredState() == blixardv1.DesiredState_DESIRED_STATE_RUNNING
		return read.GetName() == e.VM && shouldRun && !serves(read) && sparesServing
	}
	return strings.HasPrefix(e.Text, "is not back") || strings.HasPrefix(e.Text, "can't be read")
}

// serves reports whether a VM, which may be nil, is healthy and gets the requests of its service.
func serves(vm *blixardv1.VM) bool {
	status := vm.GetStatus()
	isHealthy := status.GetPhase() == blixardv1.VMPhase_VM_PHASE_RUNNING && status.Health == blixardv1.HealthState_HEALTH_STATE_HEALTHY
	return isHealthy && (vm.Spec.Service == "" || status.InService)
}

// leavesStopped reports whether the plan has shown a VM as stopped. The deploy does not try the version of such a VM.
func (d *Deploy) leavesStopped(vm *logv1.VM) bool {
	return slices.ContainsFunc(d.plan.Changes(), func(c *rollout.Change) bool {
		return c.Before != nil && c.Before.Uid == vm.Uid && c.Before.DesiredState == blixardv1.DesiredState_DESIRED_STATE_STOPPED
	})
}

// checkResult compares the state at the end of a rollout with its source, unless the deploy has lost its lock.
func (d *Deploy) checkResult(view *cluster.State) {
	if view.Session(d.LockSession) == nil || d.LockSession < view.Meta().Restored {
		return
	}
	d.checkOutcome(view)
	if d.Failure != nil {
		d.checkUndone(view)
		return
	}

	d.checkRepetition(view)
	if !d.Options.Rollback {
		d.checkVersions(view)
		d.checkPods(view)
	}
}

// checkUndone checks that a failed deploy has given no working VM the broken version, if its service rolls back.
func (d *Deploy) checkUndone(view *cluster.State) {
	if d.Options.Rollback {
		return
	}

	for _, change := range d.plan.Changes() {
		vm := view.VM(change.Name)
		if !d.rollsBack(ServiceOf(vm)) {
			continue
		}
		wasGood := change.Before != nil && versionOf(change.Before.Spec) != BrokenVersion && !change.Pending
		if !wasGood || versionOf(vm.Spec) != BrokenVersion {
			continue
		}

		isAccepted := rollout.RecordOf(vm.Tags.GetAnnotations()).Pending == 0
		switch {
		case d.isPaused():
			d.user.w.Excuse(exemption.PausedDeploy)
		case d.abandoned[ServiceOf(vm)]:
			d.user.w.Excuse(exemption.FailedRollback)
		case ServiceOf(vm) != Web && d.leavesStopped(vm) && isAccepted && !d.isAtBrokenVM(): // the deploy may fail after it has accepted that VM
			d.user.w.Excuse(exemption.DeployOfStoppedVM)
		default:
			d.user.w.FailRun(Undone, "the deploy %d leaves %s with the broken version", d.LockSession, vm.Name)
		}
	}
}

// checkRepetition checks that the same deploy would now change nothing.
func (d *Deploy) checkRepetition(view *cluster.State) {
	again, err := d.Plan(view)
	if err != nil && d.Options.Rollback && d.hasOnlyAwaitedDeletions() {
		d.checkRefusal(view, err)
		return
	}
	if err != nil || d.wouldChange(again, view) {
		d.user.w.FailRun(Complete, "a repetition of the deploy %d would change the project (%v)", d.LockSession, err)
	}
}

// hasOnlyAwaitedDeletions reports whether each VM in the plan was being deleted before the deploy.
func (d *Deploy) hasOnlyAwaitedDeletions() bool {
	for _, change := range d.plan.Changes() {
		if change.Before.DesiredState != blixardv1.DesiredState_DESIRED_STATE_DELETED {
			return false
		}
	}
	return true
}

// wouldChange reports whether the plan of a repetition has a change that the deploy should have made.
func (d *Deploy) wouldChange(again *rollout.Plan, view *cluster.State) bool {
	if len(again.Setup) > 0 {
		return true
	}

	// New hosts change the defaults, so an update counts only if their number is the same.
	hasSameDefaults := view.HostCount() == d.hosts
	return slices.ContainsFunc(again.Changes(), func(c *rollout.Change) bool {
		// A rollback "restores no data, labels or deleted VMs". Its repetition only waits until such a VM is gone.
		if d.Options.Rollback && d.isDeletedByOthers(view.VM(c.Name)) {
			return false
		}
		if c.Creates() || c.Deletes() || c.Pending {
			return true
		}
		return c.Diff != rollout.SameSpec && !d.user.w.Excuses(exemption.DefaultsFollowHosts, !hasSameDefaults)
	})
}

// isDeletedByOthers reports whether a VM, which may be nil, is being deleted although the plan keeps it.
func (d *Deploy) isDeletedByOthers(vm *logv1.VM) bool {
	return vm.GetDeleting() && !slices.ContainsFunc(d.plan.Changes(), func(c *rollout.Change) bool {
		return c.Deletes() && c.Name == vm.Name
	})
}

// checkVersions checks that a successful deploy has left exactly the VMs of its source, in their versions.
func (d *Deploy) checkVersions(view *cluster.State) {
	w := d.user.w
	found := 0
	for _, vm := range projectVMs(view) {
		service := ServiceOf(vm)
		if hasSharingService(vm) || d.leavesAlone(service) {
			continue
		}
		found++

		want, _ := d.wanted(service)
		shouldHaveFailed := want == BrokenVersion && !w.Excuses(exemption.DeployOfStoppedVM, d.leavesStopped(vm))
		if d.Options.Down || versionOf(vm.Spec) != want || shouldHaveFailed {
			w.FailRun(Complete, "the deploy %d of %+v has succeeded, and %s has the version %d",
				d.LockSession, d.Source, vm.Name, versionOf(vm.Spec))
		}
		d.checkGuest(view, vm)
	}

	if missing := d.vmCount() - found; missing != 0 && !d.Options.Down {
		w.FailRun(Complete, "the deploy %d of %+v has succeeded, and %d VMs are missing", d.LockSession, d.Source, missing)
	}
}

// vmCount returns the number of VMs that the source describes.
func (s Source) vmCount() (count int) {
	for _, service := range []string{Web, DB, Nix, Cache} {
		if _, replicas := s.wanted(service); service != s.Skipped {
			count += replicas
		}
	}
	return count
}

// checkGuest checks that a successful deploy has left no guest with another version on the host of a VM.
func (d *Deploy) checkGuest(view *cluster.State, vm *logv1.VM) {
	w := d.user.w
	for _, guest := range w.RunningGuests[vm.Uid] {
		if guest.Dying || guest.Instance.Index != vm.Placement.GetIncarnation().GetIndex() {
			continue
		}

		isOld := slices.ContainsFunc(view.History(vm.Name), func(old *logv1.Generation) bool {
			return old.SpecGeneration == guest.Dir.SpecGeneration && versionOf(old.Spec) != versionOf(vm.Spec)
		})
		if isOld && !w.Excuses(exemption.DeployOfStoppedVM, d.leavesStopped(vm)) {
			w.FailRun(Complete, "the deploy %d has succeeded, and %s runs %s with the spec %d",
				d.LockSession, guest.Machine.Name, vm.Name, guest.Dir.SpecGeneration)
		}
	}
}
