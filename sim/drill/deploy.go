package drill

import (
	"math/rand/v2"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/sim/client/deployer"
	"github.com/blixard/blixard/sim/world"
)

// Deploy is the drill for worlds in which guests don't fail by themselves.
const Deploy = "deploy"

// drillDeploy deletes the project, deploys it, updates it, and rolls the update back. Each command must succeed if the VMs fit.
// In a world with pods, two more deploys then regroup the services.
func drillDeploy(w *env, r *rand.Rand) {
	const mayBreak = false
	user := deployer.NewUser(w.World, w.clients, w.clients.Workload.Deployers)
	commands := []rollout.Options{{Down: true, DeleteData: true}, {}, {Prune: true}, {Rollback: true}}
	if w.clients.Workload.Pods > 0 {
		commands = append(commands, rollout.Options{}, rollout.Options{})
	}

	var sharing deployer.Sharing
	for _, options := range commands {
		if !options.Prune { // the update that is rolled back must keep the pods
			sharing = deployer.DrawSharing(r, w.clients.Workload)
		}
		source := deployer.DrawSource(r, mayBreak)
		source.Sharing = sharing
		if !w.runDeploy(user, &deployer.Deploy{Source: source, Options: options}) {
			return
		}
	}
	w.checkers.AwaitConvergence(deployer.Succeeds, "deploys")
}

// runDeploy runs a deploy that must succeed if the VMs fit, and reports whether it has.
func (w *env) runDeploy(user *deployer.User, deploy *deployer.Deploy) bool {
	w.expect(deployer.Succeeds, time.Minute, "a killed deploy still has the lock", w.areLocksFree)

	deploy.AfterHealing = true
	user.Begin(deploy)
	lackedRoom := false
	w.expect(deployer.Succeeds, 10*time.Minute, "the deploy has not ended", func() bool {
		lackedRoom = lackedRoom || w.projectLacksRoom()
		return deploy.Ended
	})
	if w.IsOver() || lackedRoom || deploy.LacksRoom {
		return false
	}

	w.checkers.Count("drills")
	if !deploy.Finished || deploy.Failure != nil {
		w.FailRun(deployer.Succeeds, "a deploy with %+v has ended with the failure %v\nsource: %+v", deploy.Options, deploy.Failure, deploy.Source)
	}
	return !w.IsOver()
}

// areLocksFree reports whether the cluster has a leader, and no open session holds a lock.
func (w *env) areLocksFree() bool {
	view := w.View()
	if view == nil {
		return false
	}
	for session := range view.Sessions {
		if session.Lock != "" && !session.Ended {
			return false
		}
	}
	return true
}

// projectLacksRoom reports whether a VM of the project fits on no host.
func (w *env) projectLacksRoom() bool {
	return slices.ContainsFunc(world.SortedValues(w.Newest.VMs), func(vm *logv1.VM) bool {
		return vm.Placement == nil && deployer.IsOfProject(vm) && w.checkers.FitsNowhere(vm.Name)
	})
}
