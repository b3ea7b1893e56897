package check

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// drainsChecker checks when VMs leave their hosts:
//   - A drain moves a VM only to another host with enough free resources, and within its parallel
//     limit.
//   - A drain never moves a VM with on_host_loss wait.
//   - An offline migration needs no drain, but must not separate any VM from its disks.
//   - A drain is reported as done only if no VM is leaving, and none that can move is left.
//   - At rest, a drained host has no VM that could move, and runs none that should be stopped,
//     unless the drain reports that a broken replica blocks the VM.
type drainsChecker struct{}

func (ck *drainsChecker) subscribe(w *env) {
	w.onEntry(ck.onEntry)
}

func (ck *drainsChecker) onEntry(w *env, n *newest.State) {
	for _, id := range n.ChangedNodes {
		if d := n.Nodes[id].GetDrain(); d.GetDone() && !n.Meta.DrainMore &&
			slices.ContainsFunc(n.VMsOn(id), func(name string) bool { return n.VMs[name].Placement.Leaving && n.VMs[name].Migration == nil }) {
			w.FailRun("a drain empties its host", "index %d: the drain of %s is reported as done, and a VM is still leaving", n.Index, n.Nodes[id].Name)
		}
	}
	for _, c := range n.ChangedVMs {
		was := c.Old.GetPlacement()
		is := c.New.GetPlacement()
		if was != nil && was.Leaving && is != nil && !isSamePlacement(c.Old, c.New) &&
			is.NodeId == was.NodeId && n.Nodes[is.NodeId].GetDrain() != nil {
			w.FailRun("a drain empties its host", "index %d: %s comes back to %s, which is drained", n.Index, c.Name, is.Node)
		}
		if !is.GetLeaving() || was.GetLeaving() && isSamePlacement(c.Old, c.New) {
			continue
		}
		w.checks["drains"]++
		node := n.Nodes[is.NodeId]
		under := 0
		// any order: a number
		for _, vm := range n.VMs {
			if p := vm.GetPlacement(); p != nil && p.NodeId == is.NodeId && p.Leaving && !p.Evacuated {
				under++
			}
		}
		switch bound := int(node.GetDrain().GetParallel()); {
		case c.New.GetMigration().GetState() == logv1.MigrationState_MIGRATION_STATE_LEAVING:
			w.CountEvent("OfflineMigrationBegun")
			if len(c.New.Volumes) > 0 {
				w.FailRun("a drain moves what it may", "index %d: %s leaves %s, where its disks are", n.Index, c.Name, is.Node)
			}
		case is.Evacuated: // see shutdownsChecker
		case is.UnlessRun:
			w.CountEvent("NotStarted")
		case node.GetDrain() == nil || !node.Cordoned:
			w.FailRun("a drain moves what it may", "index %d: %s leaves %s, which is not drained", n.Index, c.Name, is.Node)
		case staysOnHost(c.New):
			w.FailRun("a drain moves what it may", "index %d: %s leaves %s, for which it waits", n.Index, c.Name, is.Node)
		case c.New.Run && !hasRoomElsewhere(n, c.New):
			w.FailRun("a drain moves what it may", "index %d: %s is stopped on %s, and no other host has enough free resources", n.Index, c.Name, is.Node)
		case under > bound:
			w.FailRun("a drain keeps to its bound", "index %d: %d VMs are leaving %s at a time, and %d may", n.Index, under, is.Node, bound)
		}
	}
}

// drainMismatch describes the unfinished drain work for a placed VM, or returns "".
func (w *env) drainMismatch(v *cluster.State, vm *logv1.VM) string {
	p := vm.GetPlacement()
	if p == nil {
		return ""
	}
	d := v.Node(p.NodeId).GetDrain()
	ended := vm.Run && !p.Held && newest.StaysEnded(vm)
	switch {
	case p.Leaving:
		return "is still leaving its host"
	case d.GetDone() && !ended && !staysOnHost(vm):
		return "is still on its host, whose drain is reported as done"
	case d == nil && p.Held:
		return "is kept stopped on a host that is not drained"
	case d == nil, ended:
	case w.isBlockedByReplica(v, vm):
	case staysOnHost(vm):
		if d.StopLocal && vm.Run && !p.Held {
			return "is not stopped on its host, which is drained"
		}
	case !vm.Run:
		return "is stopped, and has not left its host, which is drained"
	case !w.fitsNowhere(v, vm, false):
		e, _ := v.Explain(vm.Name, 0)
		return fmt.Sprintf("has not left %s, which is drained, and another host has room: %v", p.Node, e.Verdicts)
	}
	return ""
}

// isBlockedByReplica reports whether the drain tells its user that a broken replica blocks a VM, and is right.
func (w *env) isBlockedByReplica(v *cluster.State, vm *logv1.VM) bool {
	n := &w.Newest
	host := v.Node(vm.Placement.NodeId)
	if host.Drain.Done || !isHealthy(n, vm) {
		return false
	}

	for _, move := range v.DrainMoves(false, host) {
		if move.Vm != vm.Name || move.Step != logv1.DrainStep_DRAIN_STEP_BLOCKED {
			continue
		}
		return slices.ContainsFunc(otherReplicas(n, vm), func(other *logv1.VM) bool {
			cannotRestart := other.RestartWhenBuilt && other.Status.GetBuildMessage() != ""
			return other.Name == move.AwaitedReplica && (isMissing(n, other) || cannotRestart)
		})
	}
	return false
}

// hasRoomElsewhere reports whether another usable host has the volumes, labels, CPUs and memory for a VM.
func hasRoomElsewhere(n *newest.State, vm *logv1.VM) bool {
	return slices.ContainsFunc(world.SortedValues(n.Nodes), func(o *logv1.Node) bool {
		usable := !o.Cordoned && o.Host.GetShutdown() == nil && !o.Host.GetSuspect() && o.Host.GetEpochState() == logv1.EpochState_EPOCH_STATE_ACTIVE
		usable = usable && !o.Host.GetFacts().GetDiskHangs()
		// CopyNodes also covers the volumes of an earlier spec, which the next start does not need.
		hasData := slices.Contains(vm.CopyNodes, o.Id) || !slices.ContainsFunc(n.VolumesOf(vm), func(v *logv1.ClusterVolume) bool {
			if v.Owner != "" && (v.Replication == nil || record.AllowsNewDisks(vm)) { // the VM gets a new disk
				return false
			}
			return !slices.ContainsFunc(v.Copies, func(c *logv1.VolumeCopy) bool { return c.NodeId == o.Id && c.Mirror.GetInSync() })
		})
		return usable && hasData &&
			o.Id != vm.Placement.NodeId && fit.HasLabels(o, vm) && fit.HasFeatures(o, vm) && fit.HasFree(o, n.Meta.Settings, vm.Spec.Vcpus, vm.Spec.MemoryMiB())
	})
}
