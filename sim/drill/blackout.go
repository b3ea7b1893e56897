package drill

import (
	"math/rand/v2"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/sim/check"
	"github.com/blixard/blixard/sim/client/deployer"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
)

// Blackout is the drill for worlds with deploys in which all machines lose their power.
const Blackout = "blackout"

const (
	waitsNoLonger = "a VM waits no longer than its dependencies need"
	spreadsOnce   = "a deploy spreads its project in one run"
)

// drillBlackout deploys the project, and lets all machines return from a power cut at different times. No web server
// may start before its database, or wait much longer. A deploy then spreads the VMs, and leaves nothing for the next one.
func drillBlackout(w *env, r *rand.Rand) {
	user := deployer.NewUser(w.World, w.clients, w.clients.Workload.Deployers)
	source := deployer.Source{Replicas: 3, Sharing: deployer.DrawSharing(r, w.clients.Workload)}
	for _, options := range []rollout.Options{{Down: true, DeleteData: true}, {}} {
		if !w.runDeploy(user, &deployer.Deploy{Source: source, Options: options}) {
			return
		}
	}
	w.checkers.AwaitConvergence(deployer.Succeeds, "deploys")

	for _, machine := range w.Machines {
		w.faults.Inject(fault.PowerLoss{Node: machine.Number(), For: time.Duration(1+r.IntN(60)) * time.Second})
	}
	w.expectDatabaseFirst()
	w.RunFor(time.Minute)
	w.checkers.AwaitConvergence(check.StartsInOrder, "a power cut of all machines")

	spreading := &deployer.Deploy{Source: source}
	if w.IsOver() || !w.runDeploy(user, spreading) {
		return
	}
	w.checkers.AwaitConvergence(spreadsOnce, "a deploy")
	if again, err := spreading.Plan(w.View()); err == nil && !w.IsOver() {
		if again.HasChanges() {
			w.FailRun(spreadsOnce, "a repetition of the deploy would change the project\n%s", w.DescribeNodes())
		}
	}
}

// expectDatabaseFirst follows the guests of the project from a power cut until the web servers may start.
func (w *env) expectDatabaseFirst() {
	cutAt := w.Now
	guestsOf := func(vm *logv1.VM) []*world.Guest {
		return slices.DeleteFunc(slices.Clone(w.RunningGuests[vm.Uid]), func(g *world.Guest) bool { return g.ForkedAt <= cutAt })
	}
	anyWeb := func(holds func(*logv1.VM) bool) bool {
		isSuchWeb := func(vm *logv1.VM) bool { return deployer.ServiceOf(vm) == deployer.Web && holds(vm) }
		return slices.ContainsFunc(world.SortedValues(w.Newest.VMs), isSuchWeb)
	}

	// A VM does not wait for a dependency that fits on no host, and that state may be shorter than a tick.
	hasLostHost := w.Newest.VMs[deployer.DB].GetPlacement() == nil
	world.Observe(w.World, func(world.EntryApplied) {
		hasLostHost = hasLostHost || w.Newest.VMs[deployer.DB].GetPlacement() == nil
	})

	// A host without a machine id may need a whole long lease, and a VM does not wait that long.
	const timeout = 4 * time.Minute
	for {
		db := w.Newest.VMs[deployer.DB]
		isOverdue := time.Duration(w.Now-cutAt) > timeout
		if w.IsOver() || w.Excuses(exemption.DependencyTimesOut, isOverdue) || w.Excuses(exemption.DependencyWithoutHost, hasLostHost) {
			return
		}

		isUp := slices.ContainsFunc(guestsOf(db), func(g *world.Guest) bool { return g.Ready })
		if isUp && db.Status.Phase == logv1.Phase_PHASE_RUNNING && db.Status.Health == logv1.HealthState_HEALTH_STATE_HEALTHY {
			break
		}
		if anyWeb(func(vm *logv1.VM) bool { return len(guestsOf(vm)) > 0 }) {
			w.FailRun(check.StartsInOrder, "a web server runs after the power cut, and its database has {%v}", db.Status)
		}
		w.RunFor(w.Config.Tick)
	}

	w.checkers.Count("drills")
	limit := 2*w.realDuration(w.Newest.Meta.Settings.RenewMs) + electionLimit
	w.expect(waitsNoLonger, limit, "a web server still waits for its healthy database", func() bool {
		return !anyWeb(func(vm *logv1.VM) bool { return vocab.ReasonOf(vm.Status) == vocab.Waiting })
	})
}
