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
func drillDeploy(w *env, r *rand.Rand) {
	u := deployer.NewUser(w.World, w.clients, w.clients.Workload.Deployers)
	for i, options := range []rollout.Options{{Down: true, DeleteData: true}, {}, {Prune: true}, {Rollback: true}} {
		d := &deployer.Deploy{Source: deployer.DrawSource(r, false), Options: options, AfterHealing: true}
		w.expect(deployer.Succeeds, time.Minute, "a killed deploy still has the lock", func() bool {
			return w.View() != nil && !slices.ContainsFunc(slices.Collect(w.View().Sessions), func(s *logv1.Session) bool { return s.Lock != "" && !s.Ended })
		})
		u.Begin(d)
		fitsNowhere := false
		w.expect(deployer.Succeeds, 10*time.Minute, "the deploy has not ended", func() bool {
			fitsNowhere = fitsNowhere || slices.ContainsFunc(world.SortedValues(w.Newest.VMs), func(vm *logv1.VM) bool {
				return vm.Placement == nil && deployer.IsOfProject(vm) && w.checkers.FitsNowhere(vm.Name)
			})
			return d.Ended
		})
		if w.IsOver() || fitsNowhere {
			return
		}
		w.checkers.Count("drills")
		if !d.Finished || d.Failure != nil {
			w.FailRun(deployer.Succeeds, "command %d has ended with the failure %v\nsource: %+v", i+1, d.Failure, d.Source)
		}
	}
	w.checkers.AwaitConvergence(deployer.Succeeds, "deploys")
}
