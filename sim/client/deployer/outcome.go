package deployer

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
)

// checkOutcome compares the end of a rollout with the state at its plan, and with the deploys before it.
func (d *Deploy) checkOutcome(view *cluster.State) {
	promise := Complete
	why := ""
	switch {
	case d.Failure != nil:
		promise = Undone
		why = d.wrongAfterFailure(view)
	case d.Options.Rollback:
		why = d.wrongAfterRollback(view)
	case d.usesSource():
		why = d.wrongAfterSuccess(view)
	}

	why = cmp.Or(why, d.wrongBackup(view, DB), d.wrongBackup(view, Nix))
	if why != "" {
		d.user.w.FailRun(promise, "after the deploy %d of %+v with %+v, %s", d.LockSession, d.Source, d.Options, why)
	}
}

// noteGuest records a guest that runs a spec from the newest deploy.
func (u *User) noteGuest(guest *world.Guest) {
	if len(u.planned) == 0 {
		return
	}

	d := u.planned[len(u.planned)-1]
	old := d.conduct.before.VMByUID(guest.Instance.UID)
	if old == nil || !IsOfProject(old) || guest.Dir.SpecGeneration <= old.SpecGeneration {
		return
	}
	if want, _ := d.wanted(ServiceOf(old)); versionOf(guest.Spec) == want && want != versionOf(old.Spec) {
		d.conduct.hasRunNew[old.Uid] = true
	}
}

// wrongBackup checks that a VM names the backup from before its first failed deploy, until a deploy of it succeeds.
func (d *Deploy) wrongBackup(view *cluster.State, name string) string {
	old := d.conduct.before.VM(name)
	vm := view.VM(name)
	if old == nil || vm.GetUid() != old.Uid || vm.Deleting {
		return ""
	}

	earlier := rollout.RecordOf(old.Tags.GetAnnotations())
	got := rollout.RecordOf(vm.Tags.GetAnnotations()).Backup
	wasPending := earlier.Pending != 0 && old.SpecGeneration <= earlier.Pending
	isFirstBackup := d.Options.Backup && earlier.Backup == "" && !wasPending
	hasNewVersion := d.conduct.hasRunNew[vm.Uid] || versionOf(vm.Spec) != versionOf(old.Spec)
	provesVersion := d.usesSource() && !d.leavesAlone(name)
	isAccepted := d.rollout.IsCommitted() && rollout.RecordOf(vm.Tags.GetAnnotations()).Pending == 0

	want := earlier.Backup
	switch {
	case provesVersion && d.Failure == nil:
		want = ""
	case provesVersion && isAccepted && got == "": // a later step has failed, such as the wait for copies
		return ""
	case isFirstBackup && hasNewVersion:
		want = d.backupID()
	case isFirstBackup && slices.Contains(d.plan.BackupVMs, name) && got == d.backupID(): // the deploy may have only requested a restart
		return ""
	}

	if got != want {
		return fmt.Sprintf("%s names the backup %q, want %q", name, got, want)
	}
	return ""
}

// previous returns the deploy before this one if that has succeeded for its whole source, or nil. No VM was pending then.
func (d *Deploy) previous() *Deploy {
	i := slices.Index(d.user.planned, d)
	if i < 1 {
		return nil
	}

	last := d.user.planned[i-1]
	if !last.hasSucceeded() || !last.usesSource() || last.Skipped != "" {
		return nil
	}
	return last
}

// isAtBrokenVM reports whether the broken version has ended a failed deploy.
func (d *Deploy) isAtBrokenVM() bool {
	version, _ := d.wanted(ServiceOf(&logv1.VM{Name: d.rollout.FailedVM()}))
	return version == BrokenVersion && strings.HasSuffix(d.Failure.What, "is unhealthy")
}

// wrongAfterFailure checks that the web servers are as before, if a broken version has ended the deploy.
func (d *Deploy) wrongAfterFailure(view *cluster.State) string {
	if !d.isAtBrokenVM() || !d.usesSource() || d.previous() == nil {
		return ""
	}
	if d.user.w.Excuses(exemption.PausedDeploy, d.isPaused()) || d.user.w.Excuses(exemption.FailedRollback, d.abandoned[Web]) {
		return ""
	}
	return wrongReturn(d.conduct.before, view, Web)
}

// wrongAfterRollback checks that a rollback "returns all VMs of the last deploy to their earlier specs".
func (d *Deploy) wrongAfterRollback(view *cluster.State) string {
	undone := d.previous()
	if undone == nil || undone.previous() == nil {
		return ""
	}

	// A deploy that has changed nothing does not count.
	earlier := undone.previous()
	if undone.Web == earlier.Web && undone.DB == earlier.DB && undone.Replicas == earlier.Replicas {
		return ""
	}
	return cmp.Or(wrongReturn(undone.conduct.before, view, Web), wrongReturn(undone.conduct.before, view, DB))
}

// wrongReturn names a VM of a service that an earlier state lacks, or has with another version or other secrets.
func wrongReturn(earlier, view *cluster.State, service string) string {
	for _, vm := range replicasOf(view, service) {
		old := earlier.VM(vm.Name)
		if old == nil {
			return "the added replica " + vm.Name + " is left"
		}
		if versionOf(old.Spec) != versionOf(vm.Spec) || !slices.Equal(secretsOf(earlier, old), secretsOf(view, vm)) {
			return fmt.Sprintf("%s has {%v}, want {%v}", vm.Name, vm.WrittenSpec, old.WrittenSpec)
		}
	}
	return ""
}

// secretsOf returns the uids of the secrets of a VM. Each value has its own.
func secretsOf(view *cluster.State, vm *logv1.VM) (uids []string) {
	for _, mount := range vm.Spec.Secrets {
		uids = append(uids, view.Secret(mount.Secret).GetUid())
	}
	return uids
}

func (d *Deploy) wrongAfterSuccess(view *cluster.State) string {
	for _, vm := range projectVMs(view) {
		if service := ServiceOf(vm); service == "" || d.leavesAlone(service) {
			continue
		}

		if why := cmp.Or(d.wrongSpec(vm), d.wrongChange(view, vm)); why != "" {
			return fmt.Sprintf("%s %s: {%v}", vm.Name, why, vm.WrittenSpec)
		}
	}
	return ""
}

// wrongSpec checks what a deploy adds to the source of a VM (docs/spec/deploy.md#the-loss-of-a-host).
func (d *Deploy) wrongSpec(vm *logv1.VM) string {
	service := ServiceOf(vm)
	spec := vm.WrittenSpec
	mustSurvive := d.hosts >= 3 && service != Nix
	if service == Web {
		waitsForDB := slices.ContainsFunc(spec.StartAfter, func(dependency *blixardv1.Dependency) bool {
			return dependency.Name == projectName+"/"+DB && dependency.Condition == blixardv1.DependencyCondition_DEPENDENCY_CONDITION_HEALTHY
		})
		if !waitsForDB || (mustSurvive && spec.OnHostLoss != blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE) {
			return "would not start elsewhere after its database"
		}
		return ""
	}

	copyCount := cmp.Or(d.Options.CopyCount, d.conduct.before.VM(vm.Name).GetWrittenSpec().GetCopies())
	if copyCount == 0 && mustSurvive {
		copyCount = 2
	}
	switch {
	case spec.OnHostLoss == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE:
		return "would lose its data with its host"
	case copyCount != 0 && spec.Copies != copyCount:
		return fmt.Sprintf("lacks its %d copies", copyCount)
	case service == Nix && d.hidesSingleCopy(vm):
		return "is new and has one copy, and the plan does not say why"
	case service == Cache && spec.Volumes[0].Volume != cacheVolume(replicaOf(vm)):
		return "lacks its own volume"
	}
	return ""
}

// hidesSingleCopy reports whether a new NixOS VM has silently missed the copies that it gets by default.
func (d *Deploy) hidesSingleCopy(vm *logv1.VM) bool {
	isNew := slices.ContainsFunc(d.plan.Changes(), func(c *rollout.Change) bool { return c.Name == vm.Name && c.Creates() })
	clusterDecides := d.conduct.before.Settings().GetDefaultCopies() > 1
	if !isNew || d.hosts < 3 || d.Options.CopyCount != 0 || clusterDecides {
		return false
	}

	explains := func(note string) bool { return strings.HasPrefix(note, Nix+" keeps its data on one host") }
	return vm.Spec.Copies < 2 && !slices.ContainsFunc(d.plan.Notes, explains)
}

// wrongChange checks that "a changed secret updates its users", and that a dependency with restart restarts its dependents.
func (d *Deploy) wrongChange(view *cluster.State, vm *logv1.VM) string {
	before := d.conduct.before
	old := before.VM(vm.Name)
	oldDB := before.VM(DB)
	if old == nil || oldDB == nil || versionOf(oldDB.Spec) == d.DB {
		return ""
	}

	if vm.Name == DB && secretsOf(before, old)[0] == secretsOf(view, vm)[0] {
		return "has its old secret"
	}

	haveRun := oldDB.Status.GetPhase() == logv1.Phase_PHASE_RUNNING && old.Run && oldDB.Run
	isUntouched := vm.RunGeneration == old.RunGeneration && vm.SpecGeneration == old.SpecGeneration
	if ServiceOf(vm) == Web && d.Entangled && haveRun && isUntouched && d.previous() != nil {
		return "was not restarted with its database"
	}
	return ""
}
