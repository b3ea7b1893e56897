package check

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/sim/world/newest"
)

// drainsChecker checks when VMs leave their hosts:
//   - A drain moves a VM only to another host with enough free resources, and within its parallel
//     limit.
//   - A drain moves a VM with on_host_loss wait only with its disks.
//   - A drain with live_only restarts no VM, and one with stop_local copies no disks of a stopped guest.
//   - An offline migration needs no drain, but must not separate any VM from its disks.
//   - A drain is reported as done only if no VM is leaving, and none that can move is left.
//   - At rest, a drained host has no VM that could move, and runs none that should be stopped,
//     unless the drain reports that a broken replica blocks the VM.
type drainsChecker struct{}

func (ck *drainsChecker) subscribe(w *env) {
	w.onEntry(ck.onEntry)
	on(w, func(e world.EntryApplied) { ck.checkOfflineMoves(w, e.Changes) })
}

const (
	drainEmpties = "a drain empties its host"
	drainMayMove = "a drain moves what it may"
)

func (ck *drainsChecker) onEntry(w *env, latest *newest.State) {
	for _, id := range latest.ChangedNodes {
		node := latest.Nodes[id]
		isDone := node.GetDrain().GetDone() && !latest.Meta.DrainMore
		if isDone && hasLeavingVM(latest, id) {
			w.FailRun(drainEmpties, "index %d: the drain of %s is reported as done, and a VM is still leaving", latest.Index, node.Name)
		}
	}

	for _, change := range latest.ChangedVMs {
		old := change.Old.GetPlacement()
		placement := change.New.GetPlacement()
		if placement == nil {
			continue
		}

		isPlacedAgain := !isSamePlacement(change.Old, change.New)
		comesBack := old.GetLeaving() && isPlacedAgain && placement.NodeId == old.NodeId
		if comesBack && latest.Nodes[placement.NodeId].GetDrain() != nil {
			w.FailRun(drainEmpties, "index %d: %s comes back to %s, which is drained", latest.Index, change.Name, placement.Node)
		}

		wasLeavingAlready := old.GetLeaving() && !isPlacedAgain
		if placement.Leaving && !wasLeavingAlready {
			ck.checkDeparture(w, latest, change.New)
		}
	}
}

// checkOfflineMoves checks the offline moves with disks that an entry has begun without a user's request.
func (ck *drainsChecker) checkOfflineMoves(w *env, entry []cluster.Change) {
	latest := &w.Newest
	for _, change := range latest.ChangedVMs {
		if !w.isMovedOfflineByDrain(change, entry) {
			continue
		}

		vm := change.New
		drain := latest.Nodes[vm.Placement.NodeId].GetDrain()
		if drain == nil || drain.LiveOnly || drain.StopLocal {
			w.FailRun(drainMayMove, "index %d: %s moves offline, and the drain of its host is %v", latest.Index, vm.Name, drain)
		}
	}
}

// isMovedOfflineByDrain reports whether a change begins an offline move with disks that no user has requested.
func (w *env) isMovedOfflineByDrain(change newest.VMChange, entry []cluster.Change) bool {
	move := change.New.GetMigration()
	isNew := move.GetId() == w.Newest.Index && change.Old.GetMigration().GetId() != move.GetId()
	if !isNew || !move.Offline || move.Other == nil {
		return false
	}

	cmd, _ := w.requestOf(entry)
	return cmd.GetMigrateVm().GetName() != change.Name
}

// hasLeavingVM reports whether a VM without a migration is leaving a node.
func hasLeavingVM(latest *newest.State, node uint64) bool {
	for _, name := range latest.VMsOn(node) {
		if vm := latest.VMs[name]; vm.Placement.Leaving && vm.Migration == nil {
			return true
		}
	}
	return false
}

// checkDeparture checks a VM that the newest entry has asked to leave its host.
func (ck *drainsChecker) checkDeparture(w *env, latest *newest.State, vm *logv1.VM) {
	w.checks["drains"]++
	placement := vm.Placement
	node := latest.Nodes[placement.NodeId]
	departures := countDepartures(latest, placement.NodeId)
	bound := int(node.GetDrain().GetParallel())

	switch {
	case vm.Migration.GetState() == logv1.MigrationState_MIGRATION_STATE_LEAVING: // an offline migration needs no drain
		w.CountEvent("OfflineMigrationBegun")
		if len(vm.Volumes) > 0 {
			w.FailRun(drainMayMove, "index %d: %s leaves %s, where its disks are", latest.Index, vm.Name, placement.Node)
		}
	case placement.Evacuated: // see shutdownsChecker
	case placement.UnlessRun: // the host has failed to start the VM
		w.CountEvent("NotStarted")
	case node.GetDrain() == nil || !node.Cordoned:
		w.FailRun(drainMayMove, "index %d: %s leaves %s, which is not drained", latest.Index, vm.Name, placement.Node)
	case staysOnHost(vm):
		w.FailRun(drainMayMove, "index %d: %s leaves %s, for which it waits", latest.Index, vm.Name, placement.Node)
	case vm.Run && node.Drain.LiveOnly:
		w.FailRun(drainMayMove, "index %d: %s is restarted, which the drain of %s does not allow", latest.Index, vm.Name, placement.Node)
	case vm.Run && !hasRoomElsewhere(latest, vm):
		w.FailRun(drainMayMove, "index %d: %s is stopped on %s, and no other host has enough free resources",
			latest.Index, vm.Name, placement.Node)
	case departures > bound:
		w.FailRun("a drain keeps to its bound", "index %d: %d VMs are leaving %s at a time, and %d may",
			latest.Index, departures, placement.Node, bound)
	}
}

// countDepartures returns how many VMs are leaving a node, except for its shutdown.
func countDepartures(latest *newest.State, node uint64) (count int) {
	for _, vm := range latest.VMs { // any order: a number
		if p := vm.GetPlacement(); p.GetLeaving() && p.NodeId == node && !p.Evacuated {
			count++
		}
	}
	return count
}

// drainMismatch describes the unfinished drain work for a placed VM, or returns "".
func (w *env) drainMismatch(state *cluster.State, vm *logv1.VM) string {
	placement := vm.GetPlacement()
	if placement == nil {
		return ""
	}
	drain := state.Node(placement.NodeId).GetDrain()
	shouldRun := vm.Run && !placement.Held
	hasEnded := shouldRun && newest.StaysEnded(vm)

	switch {
	case placement.Leaving:
		return "is still leaving its host"
	case drain.GetDone() && !hasEnded && !staysOnHost(vm):
		return "is still on its host, whose drain is reported as done"
	case drain == nil && placement.Held:
		return "is kept stopped on a host that is not drained"
	case drain == nil, hasEnded:
		return ""
	case w.isBlockedByReplica(state, vm):
		w.Excuse(exemption.BrokenReplica)
		return ""
	case staysOnHost(vm):
		if drain.StopLocal && shouldRun {
			return "is not stopped on its host, which is drained"
		}
	case !vm.Run:
		return "is stopped, and has not left its host, which is drained"
	case w.fitsNowhere(state, vm, eventually):
	case drain.LiveOnly && !w.mustMoveLive(state, vm):
		w.Excuse(exemption.RestartWithoutConsent)
	default:
		explanation, _ := state.Explain(vm.Name, 0)
		return fmt.Sprintf("has not left %s, which is drained, and another host has room: %v", placement.Node, explanation.Verdicts)
	}
	return ""
}

// mustMoveLive reports whether nothing can keep a drain from moving a VM live. It judges only the plain case: a running
// guest of an image under QEMU, which has no volumes and nothing of its host, and fits on a host of the same kind.
func (w *env) mustMoveLive(state *cluster.State, vm *logv1.VM) bool {
	placement := vm.Placement
	source := state.Node(placement.NodeId)
	move := vm.GetMigration()
	hasFailed := move.GetState() == logv1.MigrationState_MIGRATION_STATE_FAILED && move.GetId() >= source.Drain.Begun

	isImage := vm.Spec.GetBoot() != nil && placement.Hypervisor == blixardv1.Hypervisor_HYPERVISOR_QEMU
	isRunning := vm.Status.GetPhase() == logv1.Phase_PHASE_RUNNING && !vm.Paused && vm.Status.GetSpecGeneration() == vm.SpecGeneration
	usesHost := len(vm.Volumes) > 0 || len(vm.Spec.AttachedShares()) > 0 || len(placement.Devices) > 0 || len(placement.Ports) > 0
	if hasFailed || !isImage || !isRunning || usesHost {
		return false
	}

	needs := needsOf(state, vm, rightNow)
	for node := range state.Nodes {
		if !w.isCandidate(node, rightNow) || !areOfSameKind(source.Host, node.Host) {
			continue
		}
		if needs.areMetBy(node, state.Settings()) && w.suits(state, node, vm) {
			return true
		}
	}
	return false
}

// areOfSameKind reports whether two hosts have the same hypervisors, CPU, KVM and network mode.
func areOfSameKind(a, b *logv1.HostState) bool {
	isSame := func(x, y *logv1.HypervisorFact) bool { return proto.Equal(x, y) }
	return slices.EqualFunc(a.Facts.GetHypervisors(), b.Facts.GetHypervisors(), isSame) &&
		proto.Equal(a.Facts.GetCpu(), b.Facts.GetCpu()) &&
		a.Facts.GetKvm().GetUsable() == b.Facts.GetKvm().GetUsable() &&
		a.GetNetwork().GetMode() == b.GetNetwork().GetMode()
}

// isBlockedByReplica reports whether the drain tells its user that a broken replica blocks a VM, and is right.
func (w *env) isBlockedByReplica(state *cluster.State, vm *logv1.VM) bool {
	latest := &w.Newest
	host := state.Node(vm.Placement.NodeId)
	if host.Drain.Done {
		return false
	}

	// A pod waits for the service of each healthy container, but not for its own containers.
	var others []*logv1.VM
	for _, container := range record.Containers(vm) {
		if isHealthy(latest, container) {
			others = append(others, otherReplicas(latest, container)...)
		}
	}
	others = slices.DeleteFunc(others, func(other *logv1.VM) bool { return other.Uid == vm.Uid })

	const stopLocal = false
	for _, move := range state.DrainMoves(stopLocal, host) {
		if move.Vm != vm.Name || move.Step != logv1.DrainStep_DRAIN_STEP_BLOCKED {
			continue
		}
		return slices.ContainsFunc(others, func(other *logv1.VM) bool {
			cannotRestart := other.RestartWhenBuilt && other.Status.GetBuildMessage() != ""
			return other.Name == move.AwaitedReplica && (isMissing(latest, other) || cannotRestart)
		})
	}
	return false
}

// hasRoomElsewhere reports whether another usable host has the volumes, labels, CPUs and memory for a VM.
func hasRoomElsewhere(latest *newest.State, vm *logv1.VM) bool {
	return anyNode(latest, func(node *logv1.Node) bool {
		if !isUsableHost(node) || node.Id == vm.Placement.NodeId {
			return false
		}
		return hasVolumesOn(latest, node, vm) &&
			fit.HasLabels(node, vm) &&
			fit.HasFeatures(node, vm) &&
			fit.HasFree(node, latest.Meta.Settings, fit.SizeOf(vm.Spec))
	})
}

// isUsableHost reports whether a node responds, is not cordoned, does not shut down and has no hung disk.
func isUsableHost(node *logv1.Node) bool {
	if !fit.Responds(node) || node.Cordoned {
		return false
	}
	return node.Host.Shutdown == nil && !node.Host.Facts.GetDiskHangs()
}

// hasVolumesOn reports whether a node has an in-sync copy of each volume that a VM would need there.
func hasVolumesOn(latest *newest.State, node *logv1.Node, vm *logv1.VM) bool {
	if slices.Contains(vm.CopyNodes, node.Id) {
		return true
	}

	// CopyNodes also covers the volumes of an earlier spec, which the next start does not need.
	isInSyncThere := func(c *logv1.VolumeCopy) bool { return c.NodeId == node.Id && c.GetMirror().IsInSync() }
	for _, volume := range latest.VolumesOf(vm) {
		getsNewDisk := volume.Owner != "" && volume.Replication == nil
		if !getsNewDisk && !slices.ContainsFunc(volume.Copies, isInSyncThere) {
			return false
		}
	}
	return true
}
