package check

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// PlacedPromptly is the promise against missed wake-ups.
const PlacedPromptly = "work does not wait for an unrelated event"

// promptChecker checks the bound in docs/dev/architecture.md: if waiting work can proceed, the leader proposes
// an entry within two seconds, and one more for each Limits.PerEntry waiting VMs.
//
// The checker counts the ticks of one leader, and requires no commit, so it also works while faults overlap.
type promptChecker struct {
	leader   *world.Daemon
	proposed uint64 // the leader's count of proposals after its last step

	checkedAt int64
	overdue   overdueWork
	ticks     int // for which overdue has been the same
}

// overdueWork is the first step that a new pass would take. The zero value means that there is none.
type overdueWork struct {
	step string
	term uint64
	// queue lists the waiting VMs if the leader needs several seconds for them. The bound holds while they stay the same.
	queue string
}

func (ck *promptChecker) subscribe(w *env) {
	on(w, func(e world.EntryApplied) {
		if e.State.Revision() == w.Newest.Index {
			checkPromptEvacuation(w.World, e.State)
		}
	})
	on(w, func(e world.NodeStepped) { ck.onStep(w, e.Daemon, e.Input) })
}

func (ck *promptChecker) onStep(w *env, daemon *world.Daemon, in core.Input) {
	if term := daemon.Node.Leads(); term == 0 || term != w.Newest.Meta.GetAppliedTerm() {
		return
	}
	_, isTick := in.(core.Tick)

	if ck.overdue.step == "" {
		if isTick && w.Now-ck.checkedAt > int64(time.Second) {
			ck.check(w, daemon)
		}
		return
	}

	proposedBefore := ck.proposed
	ck.proposed = daemon.Node.Status().Counts.Proposed
	switch {
	case !isTick: // other steps propose the commands of clients and hosts
	case daemon != ck.leader, ck.proposed != proposedBefore:
		ck.overdue = overdueWork{}
	default:
		ck.check(w, daemon)
	}
}

// check fails the run if the same work has been overdue for too many ticks of a leader.
func (ck *promptChecker) check(w *env, leader *world.Daemon) {
	ck.checkedAt = w.Now
	state := leader.Node.State()
	pages := len(w.Newest.Waiting) / record.CurrentLimits().PerEntry

	work := overdueWork{step: w.overdueStep(state), term: leader.Node.Leads()}
	if pages > 0 {
		work.queue = strings.Join(slices.Sorted(maps.Keys(w.Newest.Waiting)), " ")
	}
	if work.step == "" || work != ck.overdue {
		*ck = promptChecker{
			leader:    leader,
			proposed:  leader.Node.Status().Counts.Proposed,
			checkedAt: w.Now,
			overdue:   work,
		}
		return
	}

	ck.ticks++
	seconds := 2 + pages
	ticksPerSecond := int(time.Second/w.Config.Tick) + 1 // the leader acts at the first tick after a second
	if ck.ticks > seconds*ticksPerSecond {
		w.FailRun(PlacedPromptly, "index %d: %s has been possible for %d s, and the leader has not proposed it",
			state.Revision(), work.step, seconds)
	}
}

// overdueStep describes the first event or status that a new pass would cause in the newest state, or returns "".
func (w *env) overdueStep(state *cluster.State) (step string) {
	if state.Revision() != w.Newest.Index || state.NeedsPlaceOp() {
		return ""
	}
	if !w.mayHaveWaitingWork(state) { // a pass is slow
		return ""
	}

	w.checks["prompt"]++
	after := replanned(state.ReadOnlyCopy())
	after.Events(state.Revision(), func(e *logv1.Event) bool {
		step = fmt.Sprintf("%s of %s on %s", e.Type, e.Vm, e.Node)
		return false
	})
	if step != "" {
		return step
	}

	for _, name := range slices.Sorted(maps.Keys(w.Newest.Waiting)) {
		if after.VM(name).GetRevision() > state.Revision() {
			return "a new status of " + name
		}
	}
	return ""
}

// mayHaveWaitingWork reports whether a state has a waiting VM, a floating address, a drain or a shutdown.
func (w *env) mayHaveWaitingWork(state *cluster.State) bool {
	for node := range state.Nodes {
		if node.Drain != nil || node.Host.GetShutdown() != nil {
			return true
		}
	}
	return len(w.Newest.Waiting) > 0 || len(state.FloatingAddresses()) > 0
}

// replanned applies a whole pass over the waiting work to a private copy of a state, and returns that copy.
func replanned(fork *cluster.State) *cluster.State {
	place := func(op *logv1.PlaceOp) {
		fork.Apply(fork.Revision()+1, fork.Meta().AppliedTerm, &logv1.Command{Op: &logv1.Command_Place{Place: op}})
	}

	place(&logv1.PlaceOp{Replan: true})
	for fork.NeedsPlaceOp() {
		place(&logv1.PlaceOp{})
	}
	return fork
}

// checkPromptEvacuation checks that no VM without data stays down on a host that shuts down, if another host has room.
// A new VM with the same spec, in a copy of the newest state, shows whether one has.
func checkPromptEvacuation(w *world.World, state *cluster.State) {
	latest := &w.Newest
	for _, change := range latest.ChangedVMs {
		vm := latest.VMs[change.Name] // an earlier write of the entry may name a node that it has removed since
		if !isStranded(latest, vm) || hasEarlierClaims(latest) {
			continue
		}
		if anyNode(latest, hasUnreachablePeers) {
			return // the new VM would count the old one among the VMs that it can reach
		}

		fork := state.ReadOnlyCopy()
		create := client.NewOperation(&logv1.CreateVMOp{Name: "twin", Spec: vm.Spec})
		fork.Apply(latest.Index+1, latest.Meta.AppliedTerm, create.Command)
		if twin := fork.VM("twin").GetPlacement(); twin != nil && twin.NodeId != vm.Placement.NodeId {
			w.FailRun(PlacedPromptly, "index %d: %s stays on %s, which shuts down, and %s has room for it",
				latest.Index, vm.Name, vm.Placement.Node, twin.Node)
		}
	}
}

// hasEarlierClaims reports whether VMs wait for a host or leave one. Those VMs have the first claim to free resources.
func hasEarlierClaims(latest *newest.State) bool {
	if latest.Meta.PlaceMore || latest.Meta.DrainMore || len(latest.Waiting) > 0 {
		return true
	}
	return anyVM(latest, func(vm *logv1.VM) bool { return vm.Placement.GetLeaving() })
}

func hasUnreachablePeers(n *logv1.Node) bool {
	return len(n.Host.GetNetwork().GetUnreachablePeers()) > 0
}

// isStranded reports whether a shutdown has stopped a VM that any host could start. The VM may be nil.
func isStranded(latest *newest.State, vm *logv1.VM) bool {
	if vm.GetPlacement() == nil || !vm.Run {
		return false
	}
	isStoppedByShutdown := vocab.ReasonOf(vm.Status) == vocab.HostShutdown && vm.Status.Phase == logv1.Phase_PHASE_PENDING
	if !isStoppedByShutdown {
		return false
	}

	node := latest.Nodes[vm.Placement.NodeId]
	if node.Host.Shutdown == nil || !fit.Responds(node) {
		return false
	}

	spec := vm.Spec
	mayHaveData := spec.GetBoot() == nil || len(vm.Volumes) > 0 || len(spec.Shares) > 0
	isTiedToHost := mayHaveData || spec.OnHostLoss == blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT || vm.Restore != nil

	// Unlike a new VM, this one may have a move under way, or avoid the hosts on which it has failed to start.
	differsFromNewVM := vm.Migration.GetOther() != nil || len(vm.StartFailures) > 0
	return !isTiedToHost && !differsFromNewVM
}
