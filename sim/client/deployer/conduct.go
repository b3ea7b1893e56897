package deployer

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// This file compares each request of a deploy with docs/spec/deploy.md. It reads the source and the states, and not the plan.

// InOrder is the promise about these requests.
const InOrder = "a deploy takes only the documented steps, in their order"

// conduct is what a user has seen of its own deploy.
type conduct struct {
	// before is the state at the time of the plan.
	before *cluster.State
	// restartedAt has the time of the last update with a restart, by service.
	restartedAt map[string]int64
	// hasRunNew has the uids of the VMs in which a guest has run the version that this deploy has given them.
	hasRunNew map[string]bool
	// seen has each VM of the project as it was at the last request during which it existed, by name.
	seen map[string]*logv1.VM
}

// replicaOf returns the number in the name of a VM, or else 1.
func replicaOf(vm *logv1.VM) int {
	number, _ := strconv.Atoi(strings.TrimPrefix(vm.Name, ServiceOf(vm)+"-"))
	return max(number, 1)
}

func replicasOf(view *cluster.State, service string) []*logv1.VM {
	return slices.DeleteFunc(projectVMs(view), func(vm *logv1.VM) bool { return ServiceOf(vm) != service })
}

func cacheVolume(replica int) string { return fmt.Sprintf("%s-%[1]s-%d", Cache, replica) }

// leavesAlone reports whether a service is skipped, or has left the source of a deploy without --prune.
func (d *Deploy) leavesAlone(service string) bool {
	_, replicas := d.wanted(service)
	return d.usesSource() && (service == d.Skipped || (replicas == 0 && !d.Options.Prune))
}

// isUpToDate reports whether each replica that the source has for a service has got its version. Another user may have
// deleted the replica since, which changes nothing about the order of the deploy's steps.
func (d *Deploy) isUpToDate(service string) bool {
	version, missing := d.wanted(service)
	last := missing
	for _, name := range slices.Sorted(maps.Keys(d.conduct.seen)) {
		vm := d.conduct.seen[name]
		if ServiceOf(vm) == service && replicaOf(vm) <= last && versionOf(vm.Spec) == version {
			missing--
		}
	}
	return missing == 0
}

func (d *Deploy) checkConduct(view *cluster.State, cmd *logv1.Command) {
	if view.Session(d.LockSession) == nil { // another deploy may have changed the project
		return
	}

	for _, vm := range projectVMs(view) {
		d.conduct.seen[vm.Name] = vm
	}
	if why := d.wrongRequest(view, cmd); why != "" {
		d.user.w.FailRun(InOrder, "the deploy %d of %+v with %+v %s: %v", d.LockSession, d.Source, d.Options, why, cmd)
	}
}

// wrongRequest returns a clause about the rule that a request breaks, or "". So do the other functions wrongX.
func (d *Deploy) wrongRequest(view *cluster.State, cmd *logv1.Command) string {
	if op := cmd.GetDeleteSecret(); op != nil && isNeededForRollback(view, op.Name) {
		return "deletes a secret of an earlier generation"
	}
	if op := cmd.GetDeleteVolume(); op != nil && isMounted(view, op.Name) {
		return "deletes a volume that a VM uses"
	}
	if op := cmd.GetCreateVm(); strings.HasPrefix(op.GetName(), Web) && !d.isUpToDate(DB) {
		return "creates a VM before its dependency"
	}

	kind, name := record.SubjectOf(cmd)
	vm := view.VM(name)
	service := ServiceOf(vm)
	if kind != logv1.Kind_KIND_VM || service == "" {
		return ""
	}

	old := d.conduct.before.VM(name)
	switch {
	case d.leavesAlone(service):
		return "changes a service that it must leave as it is"
	case cmd.GetPower() != nil && old != nil && !old.Run:
		return "starts a stopped VM"
	case cmd.GetCreateVm() == nil && cmd.IfUid == "":
		return "would also change a later VM with the name"
	case cmd.GetDeleteVm() != nil:
		return d.wrongDeletion(vm)
	case cmd.GetRollbackVm() != nil && d.isPaused():
		return "rolls back in spite of failure_action: pause"
	case cmd.GetUpdateVm().GetRestart() && service != Nix && old.GetStatus().GetSpecGeneration() != 0 && old.Run:
		return d.wrongRestart(view, vm)
	}
	return ""
}

// isPaused reports whether the deploy has failed at a service with failure_action: pause.
func (d *Deploy) isPaused() bool {
	failed := d.rollout.FailedVM()
	return d.usesSource() && d.Update.OnFailure == pause && (strings.HasPrefix(failed, Web) || strings.HasPrefix(failed, Cache))
}

func isNeededForRollback(view *cluster.State, secret string) bool {
	mounts := func(g *logv1.Generation) bool {
		return slices.ContainsFunc(g.Spec.Secrets, func(m *blixardv1.SecretMount) bool { return m.Secret == secret })
	}
	return slices.ContainsFunc(projectVMs(view), func(vm *logv1.VM) bool { return slices.ContainsFunc(view.History(vm.Name), mounts) })
}

func isMounted(view *cluster.State, volume string) bool {
	return slices.ContainsFunc(projectVMs(view), func(vm *logv1.VM) bool {
		return slices.ContainsFunc(vm.Spec.Volumes, func(m *blixardv1.VolumeMount) bool { return m.Volume == volume })
	})
}

func (d *Deploy) wrongDeletion(vm *logv1.VM) string {
	service := ServiceOf(vm)
	_, replicas := d.wanted(service)
	hasFailed := d.rollout.Failure != nil
	switch {
	case d.Options.Down:
	case hasFailed && service != Web:
		return "deletes a VM with data after a failure"
	case hasFailed, d.Options.Rollback:
		if len(replicasOf(d.conduct.before, service)) == 0 || service == DB || service == Nix {
			return "deletes a VM that is no added replica"
		}
	case replicaOf(vm) <= replicas:
		return "deletes a VM that the source has"
	case !d.isUpToDate(service) || !d.isUpToDate(Web):
		return "deletes a surplus VM before the others are updated"
	}
	return ""
}

func (d *Deploy) wrongRestart(view *cluster.State, vm *logv1.VM) string {
	service := ServiceOf(vm)
	_, replicas := d.wanted(service)
	now := d.user.w.Now
	previous := d.conduct.restartedAt[service]
	d.conduct.restartedAt[service] = now

	gap := time.Duration(d.Update.DelayMs+d.Update.MonitorMs) * time.Millisecond
	hasTemporaryReplica := view.VM(fmt.Sprint(service, "-", replicas+1)) != nil
	switch {
	case previous != 0 && d.Update.Parallelism <= 1 && time.Duration(now-previous) < gap:
		return "restarts the next replica before the monitor time and the delay have passed"
	case service == Web && !d.isUpToDate(DB):
		return "restarts a VM before its dependency"
	case service == Web && d.Update.StartFirst && !hasTemporaryReplica:
		return "restarts a replica without a temporary one"
	}
	return ""
}
