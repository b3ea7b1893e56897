package check

import (
	"maps"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// placedChecker checks placements:
//   - A guest starts and runs only where the newest state has placed it. So its resources and name
//     aren't released before it exits.
//   - No VM is placed on a host that is cordoned, suspect, shutting down, or lacks an epoch, a required label or a feature.
//   - No VM is placed while a VM with a higher priority and no greater needs is waiting.
type placedChecker struct{}

func (ck *placedChecker) subscribe(w *env) {
	w.onEntry(ck.onEntry)
	on(w, func(world.StateLoaded) { ck.checkAllGuests(w) })
	on(w, func(e world.GuestStarted) { ck.checkGuest(w, e.Guest, "is started") })
	on(w, func(e world.GuestResumed) { ck.checkGuest(w, e.Guest, "continues") })
}

// onEntry checks the guests and new placements of the changed VMs.
func (ck *placedChecker) onEntry(w *env, n *newest.State) {
	for _, c := range n.ChangedVMs {
		if c.Old != nil {
			ck.checkGuestsOf(w, c.Old.Uid)
		}
		if c.New != nil && c.New.Uid != c.Old.GetUid() {
			ck.checkGuestsOf(w, c.New.Uid)
		}
		for _, p := range []*logv1.Placement{c.New.GetPlacement(), c.New.GetMigration().GetOther()} {
			if p != nil && p.Incarnation.GetIndex() == n.Index && !isSourceOfStoppedVM(n, c.New, p) {
				ck.checkPlacement(w, n, c.New, p)
			}
		}
	}
}

// isSourceOfStoppedVM reports whether the last entry has placed a stopped VM only so that its volumes can move from that host.
func isSourceOfStoppedVM(n *newest.State, vm *logv1.VM, p *logv1.Placement) bool {
	isSource := p == vm.Placement && vm.Migration.GetId() == n.Index
	hasVolumeElsewhere := slices.ContainsFunc(n.VolumesOf(vm), func(v *logv1.ClusterVolume) bool { return v.NodeId != p.NodeId })
	return isSource && vm.Deallocated && !hasVolumeElsewhere
}

// checkPlacement checks the host of a VM that the last entry has placed.
func (ck *placedChecker) checkPlacement(w *env, n *newest.State, vm *logv1.VM, p *logv1.Placement) {
	node := n.Nodes[p.NodeId]
	h := node.GetHost()
	why := ""
	switch {
	case node.GetCordoned():
		why = "is cordoned"
	case h.GetShutdown() != nil:
		why = "shuts down"
	case h.GetFacts().GetDiskHangs():
		why = "has a hung disk"
	case h.GetSuspect():
		why = "is suspect"
	case h.GetEpochState() != logv1.EpochState_EPOCH_STATE_ACTIVE || h.GetEpoch() != p.Epoch:
		why = "has no epoch, or another one"
	case !fit.HasFeatures(node, vm):
		why = "lacks the Nix, bridges, KVM or hypervisor for it"
	case h.GetFacts().GetDiskShortage() != nil && !p.HasDisks && len(vm.Spec.Volumes) == 0 && vm.Restore == nil:
		why = "has a nearly full disk"
	}
	for _, k := range slices.Sorted(maps.Keys(vm.Spec.Require)) {
		if v := vm.Spec.Require[k]; h.GetFacts().GetLabels()[k] != v {
			why = "lacks the label " + k + "=" + v
		}
	}
	ck.checkPriority(w, n, vm)
	if why != "" {
		w.FailRun("a VM is placed where it may be", "index %d: %s is placed on %s, which %s", n.Index, vm.Name, node.GetName(), why)
	}
}

// checkPriority checks that no waiting VM has a higher priority and no greater needs. Only process
// VMs are compared, because every host can run them.
func (ck *placedChecker) checkPriority(w *env, n *newest.State, vm *logv1.VM) {
	if vm.Spec.GetProcess() == nil || n.Meta.GetPlaceMore() {
		return
	}
	for _, name := range slices.Sorted(maps.Keys(n.Waiting)) {
		o := n.Waiting[name]
		if w.awaitsRestore(o) {
			continue
		}
		if o.Spec.GetProcess() != nil && o.Spec.Priority > vm.Spec.Priority &&
			o.Spec.Vcpus <= vm.Spec.Vcpus && o.Spec.MemoryMiB() <= vm.Spec.MemoryMiB() && len(o.Spec.Require) == 0 && !waitsForDisk(n, o, vm.Placement.NodeId) {
			w.FailRun("a higher priority is placed first", "index %d: %s (priority %d) is placed on %s, and %s (priority %d), which needs no more, waits",
				n.Index, vm.Name, vm.Spec.Priority, vm.Placement.Node, o.Name, o.Spec.Priority)
		}
	}
}

// waitsForDisk reports whether an unplaced VM can't run on a node, because it needs a disk that is missing or on another host.
func waitsForDisk(n *newest.State, vm *logv1.VM, node uint64) bool {
	isChosen := func(v *logv1.ClusterVolume) bool { return awaitsFirstUse(n.Meta, vm, n.Nodes[v.NodeId], v) }
	if !staysOnHost(vm) && !slices.ContainsFunc(n.VolumesOf(vm), isChosen) {
		return false
	}

	isElsewhere := func(v *logv1.ClusterVolume) bool { return v.NodeId != 0 && v.NodeId != node }
	return len(n.MissingDisks(vm)) > 0 || slices.ContainsFunc(n.VolumesOf(vm), isElsewhere)
}

func (ck *placedChecker) checkGuestsOf(w *env, uid string) {
	for _, g := range w.RunningGuests[uid] {
		ck.checkGuest(w, g, "lives")
	}
}

func (ck *placedChecker) checkAllGuests(w *env) {
	w.EachGuest(func(g *world.Guest) {
		if g.MayRunCode() {
			ck.checkGuest(w, g, "lives")
		}
	})
}

func (ck *placedChecker) checkGuest(w *env, g *world.Guest, what string) {
	n := &w.Newest
	if w.isOutsideCluster(g) {
		return
	}
	w.checks["placed"]++
	i := g.Instance
	vm := n.VMByUID(i.UID)
	switch p := vm.GetPlacement(); {
	case vm == nil:
		w.FailRun("a live VM is where it is placed", "index %d: %s %s on %s, and the state has no such VM", n.Index, i, what, g.Machine.Name)
	case p == nil:
		w.FailRun("a live VM is where it is placed", "index %d: %s %s on %s, and %s is placed nowhere", n.Index, i, what, g.Machine.Name, vm.Name)
	case w.ByID(p.NodeId) != g.Machine || p.Incarnation.GetIndex() != i.Index || p.Incarnation.GetGeneration() != i.Generation:
		w.FailRun("a live VM is where it is placed", "index %d: %s %s on %s, and %s is placed on node %d by entry %d",
			n.Index, i, what, g.Machine.Name, vm.Name, p.NodeId, p.Incarnation.GetIndex())
	default:
		w.checkRecordedLease(g, p)
	}
}

// requestedRuns returns how many runs of a VM were requested, by its user or on behalf of its host.
func requestedRuns(vm *logv1.VM) uint32 { return vm.GetRunGeneration() + vm.GetPlacement().GetStarts() }

// isOutsideCluster reports whether the newest state has no say about a guest. Such a guest still counts as an instance.
//   - Its machine has not rejoined the restored cluster, or that has applied nothing yet.
//   - The guest has survived its shim.
//   - The guest has no lease, and an operator has wrongly confirmed that its machine is off.
func (w *env) isOutsideCluster(g *world.Guest) bool {
	if w.Newest.VMs == nil || g.Machine.IsOnInOldCluster() || g.Orphan {
		return true
	}
	return w.clients.WronglyOff[g.Machine.ID] && g.Dir.LooserLease().Class == logv1.LeaseClass_LEASE_CLASS_NONE
}
