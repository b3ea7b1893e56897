package cluster

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// DrainMoves predicts the outcome for each VM if nodes are drained together, without changing the
// state. The VMs of each node are listed in the order in which they leave.
//
// Each VM is first tried for a live migration, then for a restart on another host, as in a drain without live_only.
// A VM that is bound to its host takes its disks along or stays, or stops with stopLocal. Every predicted move claims
// capacity, so later VMs may have to wait.
func (s *State) DrainMoves(stopLocal bool, nodes ...*logv1.Node) (moves []*logv1.DrainMove) {
	var drained []uint64
	for _, node := range nodes {
		drained = append(drained, node.Id)
	}

	capacity := s.Fork().newRoom(drained...) // s may be frozen, which newRoom doesn't allow
	stopped := network.StoppedReplicas{}
	for _, node := range nodes {
		forecast := drainForecast{
			state:     s,
			capacity:  capacity,
			stopped:   stopped,
			node:      node,
			stopLocal: stopLocal || node.GetDrain().GetStopLocal(),
		}
		if node.GetHost() != nil && isUnresponsive(node) {
			forecast.silence = "; the host has not responded" + record.DescribeSilence(node)
		}
		for _, vm := range s.drainOrder(node.Id) {
			moves = append(moves, forecast.predictMove(vm))
		}
	}

	for _, move := range moves {
		move.Message = text.Sentence(move.Message)
	}
	return moves
}

// DrainProgress is DrainMoves for the running drain of a node, with its own options.
func (s *State) DrainProgress(node *logv1.Node) []*logv1.DrainMove {
	moves := s.DrainMoves(node.Drain.StopLocal, node)
	if !node.Drain.LiveOnly {
		return moves
	}

	for i, move := range moves {
		if move.NeedsRestart {
			message := fmt.Sprintf("this drain restarts no VM; after 'blixard node drain --yes %s', %s", node.Name, move.Message)
			moves[i] = &logv1.DrainMove{Vm: move.Vm, From: move.From, Step: logv1.DrainStep_DRAIN_STEP_STAYS, NeedsRestart: true, Message: message}
		}
	}
	return moves
}

// A drainForecast predicts the drain of one node. The forecasts of nodes that are drained together share
// capacity and stopped.
type drainForecast struct {
	state     *State
	capacity  *room                   // what the moves so far have left
	stopped   network.StoppedReplicas // the replicas that the moves so far stop
	node      *logv1.Node
	stopLocal bool
	// silence is the clause for a step that has to wait because the node does not respond, or "".
	silence string
}

// predictMove returns the next step of a VM. It must be called in the order of the drain.
func (f *drainForecast) predictMove(vm *logv1.VM) *logv1.DrainMove {
	s := f.state
	move := &logv1.DrainMove{Vm: vm.Name, From: f.node.Name, Step: s.drainStep(f.node, vm, f.stopLocal)}

	whyNoTarget := ""
	isNextToMove := move.Step == logv1.DrainStep_DRAIN_STEP_NEXT && vm.Run
	canMoveLive := isNextToMove && s.canDrainLive(f.node, vm)
	if canMoveLive {
		if target := s.liveTarget(f.capacity, vm, nil); target != nil {
			move.Node = target.Name
			move.Message = fmt.Sprintf("the VM would move to %s while running", target.Name) + f.silence
			return move
		}

		whyUnfit := func(target *logv1.Node) string { return s.whyUnfitTarget(vm, f.node, target) }
		whyNoTarget = f.capacity.whyNoHost(vm, s.liveNeed(vm), whyUnfit)
	}

	// A VM that is bound to its host can only leave with its disks.
	isBoundToHost := record.WaitsForHost(vm)
	switch {
	case !isNextToMove || !isBoundToHost:
	case f.stopLocal:
		move.Step = logv1.DrainStep_DRAIN_STEP_STOPPING
	case s.isAboutToBeLive(f.node, vm):
		move.Message = "the VM is starting, and the drain waits until it can move while running"
		return move
	case !s.canDrainOffline(f.node, vm):
		move.Step = logv1.DrainStep_DRAIN_STEP_STAYS
	}
	move.NeedsRestart = move.Step == logv1.DrainStep_DRAIN_STEP_NEXT && vm.Run

	// A VM that waits for a broken replica blocks the drain. That is not so on an unresponsive host,
	// because a fence releases the VM anyway.
	otherReplicas := f.stopped.Apply(s.otherReplicas(vm))
	awaited := network.AwaitedReplica(vm, otherReplicas)
	awaitsBrokenReplica := stopsVM(move.Step) && awaited != nil && network.IsBroken(awaited)
	doesHostRespond := f.silence == ""
	if awaitsBrokenReplica && doesHostRespond {
		move.Step = logv1.DrainStep_DRAIN_STEP_BLOCKED
		move.AwaitedReplica = awaited.Name
		move.Message = text.DrainBlockedByReplica.With(awaited.Name)
		return move
	}

	switch move.Step {
	case logv1.DrainStep_DRAIN_STEP_MOVING:
		move.Node, move.Message = s.describeMoveUnderWay(vm, f.node, f.silence)
	case logv1.DrainStep_DRAIN_STEP_NEXT:
		if isBoundToHost {
			f.predictOfflineMove(move, vm, whyNoTarget)
		} else {
			f.predictRestart(move, vm, whyNoTarget)
		}
	default:
		move.Message = f.describeStay(vm, move.Step, whyNoTarget)
	}

	// Without any target, the VM lacks a host rather than a restart. It may move live once there is one.
	if canMoveLive && move.Node == "" {
		move.NeedsRestart = false
	}

	// The later replicas of the service may have to wait for this one.
	if stopsVM(move.Step) {
		predictReplicaStop(move, vm, otherReplicas)
		if awaited == nil {
			startsElsewhere := move.Step == logv1.DrainStep_DRAIN_STEP_NEXT
			f.stopped[vm.Name] = startsElsewhere
		}
	}
	return move
}

// predictRestart completes the move of a VM that leaves without a live migration. If no host fits, the step
// becomes DRAIN_STEP_WAITS. whyNoTarget is as for describeStay.
func (f *drainForecast) predictRestart(move *logv1.DrainMove, vm *logv1.VM, whyNoTarget string) {
	if !vm.Run {
		move.Message = "the VM is stopped, and gets a new host when it is started" + f.silence
		return
	}

	need := f.state.vmNeed(vm)
	target := f.capacity.claimHost(vm, need)
	if target == nil {
		move.Step = logv1.DrainStep_DRAIN_STEP_WAITS
		move.Message = f.capacity.whyNoHost(vm, need, nil) + f.silence
		return
	}
	move.Node = target.Name
	move.Message = describeMove(vm, "the VM would be stopped, and started on "+target.Name) + f.notLiveClause(vm, whyNoTarget) + f.silence
}

// describeMove returns the usual message about a move that stops a VM, unless that is the end of a one-off.
func describeMove(vm *logv1.VM, usual string) string {
	if isRunningOneOff(vm) {
		return "the one-off would be stopped, and would not start again by itself"
	}
	return usual
}

// predictOfflineMove completes the move of a VM that is stopped, and takes its disks along. If no host fits, the step
// becomes DRAIN_STEP_STAYS. whyNoTarget is as for describeStay.
func (f *drainForecast) predictOfflineMove(move *logv1.DrainMove, vm *logv1.VM, whyNoTarget string) {
	s := f.state
	if target := s.offlineTarget(f.capacity, vm, nil); target != nil {
		move.Node = target.Name
		move.Message = describeMove(vm, "the VM would be stopped while its disks are copied, and started on "+target.Name) +
			f.notLiveClause(vm, whyNoTarget) + f.silence
		return
	}

	move.Step = logv1.DrainStep_DRAIN_STEP_STAYS
	move.NeedsRestart = false
	move.Message = f.describeStay(vm, move.Step, whyNoTarget)
	if whyNoTarget == "" {
		whyUnfit := func(target *logv1.Node) string { return s.whyUnfitForDisks(vm, target) }
		move.Message += "; no host can take it with its disks: " + f.capacity.whyNoHost(vm, s.offlineNeed(vm), whyUnfit)
	}
}

// describeStay returns the message for a VM that remains on the node. whyNoTarget is the reason why its live
// migration has no target, or "".
func (f *drainForecast) describeStay(vm *logv1.VM, step logv1.DrainStep, whyNoTarget string) string {
	cause := "the " + localDataOf(vm) + " keep the VM on its host"

	switch step {
	case logv1.DrainStep_DRAIN_STEP_STAYS:
		if !record.IsTiedByShare(vm) { // a share ties the VM whatever on_host_loss is
			cause += " (on_host_loss: wait)"
		}
		return cause + ", so it continues to run there; --stop-local stops it" + f.notLiveClause(vm, whyNoTarget)

	case logv1.DrainStep_DRAIN_STEP_STOPPING:
		effect := fmt.Sprintf(", so it is stopped until 'blixard node uncordon %s'", f.node.Name)
		if isRunningOneOff(vm) {
			effect = ", so the one-off is stopped, and does not start again by itself"
		}
		return cause + effect + f.notLiveClause(vm, whyNoTarget) + f.silence

	case logv1.DrainStep_DRAIN_STEP_STOPPED:
		if record.HasFinished(vm) {
			return "the VM has ended, and its restart policy does not start it again"
		}
		return cause + ", and it is stopped"
	}
	return ""
}

// describeMoveUnderWay returns the target, if known, and the message for a VM on a node in DRAIN_STEP_MOVING.
// silence is the clause for a step that waits for the unresponsive node, or "".
func (s *State) describeMoveUnderWay(vm *logv1.VM, node *logv1.Node, silence string) (target, message string) {
	migration := vm.Migration
	hasStandby := migration.GetOther() != nil
	switch {
	case vm.Deleting:
		return "", "the VM is being deleted" + silence
	case hasStandby && record.IsMigrationStandbyOn(vm, node.Id):
		return "", "what is left of it there is being deleted" + silence
	case hasStandby && !record.IsMigrating(vm): // the VM has migrated to this node
		source := s.Node(migration.Other.NodeId)
		return "", text.SourceCleansUp.With(source.GetName())
	case record.IsMigrating(vm) && migration.Offline:
		return migration.To, migration.Message + silence
	case hasStandby:
		return migration.To, fmt.Sprintf("the VM is moving to %s while running", migration.To) + silence
	}
	return "", "the VM is being stopped there" + silence
}

// stopsVM reports whether a step ends the guest of a VM that can't migrate live.
func stopsVM(step logv1.DrainStep) bool {
	return step == logv1.DrainStep_DRAIN_STEP_NEXT || step == logv1.DrainStep_DRAIN_STEP_STOPPING
}

// notLiveClause returns a clause to append to a plan, with the reason why a VM can't migrate live,
// or "". A non-empty why is used as that reason.
func (f *drainForecast) notLiveClause(vm *logv1.VM, why string) string {
	isToRun := vm.Run && !vm.Placement.GetHeld()
	if why == "" && isToRun {
		if hasFailedInDrain(f.node, vm) {
			// Viewers read this, and the cause may quote the spec.
			return "; its move has failed, and 'blixard vm get " + vm.Name + "' shows why"
		}
		why, _ = f.state.whyNotLive(vm, "")
	}
	if why == "" {
		return ""
	}
	return "; the VM can't move while running: " + why
}

// whyNoHost lists why the hosts of the room can't satisfy the need of a VM, naming only the first few. unfit,
// if not nil, returns a further reason for a host.
func (r *room) whyNoHost(vm *logv1.VM, need schedule.Requirements, unfit func(*logv1.Node) string) string {
	const maxNamedHosts = 3
	var reasons []string
	r.s.Nodes(func(node *logv1.Node) bool {
		isHost := node.Host != nil && !node.Lost
		if isHost && !slices.Contains(r.Excluded, node.Id) {
			host := r.Host(node.Id, need, vm.Uid)
			obstacles := placement.ObstacleTexts(host, need, node, unfit)
			reasons = append(reasons, node.Name+" "+strings.Join(obstacles, ", "))
		}
		return len(reasons) < maxNamedHosts
	})

	hostCount := r.s.hosts.CountExcept(r.Excluded)
	if hostCount == 0 {
		return text.NoOtherHost.With()
	}

	why := strings.Join(reasons, "; ")
	if unnamed := hostCount - len(reasons); unnamed > 0 {
		why += "; " + text.AndMoreHosts.With(unnamed)
	}
	return why
}
