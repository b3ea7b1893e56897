package sim

import (
	"maps"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// judgePlaced checks placements:
//   - A guest starts and runs only where the newest state has placed it. So its resources and name
//     aren't released before it exits.
//   - No VM is placed on a host that is cordoned, suspect, or lacks an epoch, a required label or a feature.
//   - No VM is placed while a VM with a higher priority and no greater needs is waiting.
type judgePlaced struct{}

func (j *judgePlaced) subscribe(w *env) {
	onEntry(w, j.onEntry)
	on(w, func(StateLoaded) { j.checkAllGuests(w) })
	on(w, func(e GuestStarted) { j.checkGuest(w, e.Guest, "is started") })
	on(w, func(e GuestResumed) { j.checkGuest(w, e.Guest, "continues") })
}

// onEntry checks the guests and new placements of the changed VMs.
func (j *judgePlaced) onEntry(w *env, n *newest) {
	for _, c := range n.changed {
		if c.was != nil {
			j.checkGuestsOf(w, c.was.Uid)
		}
		if c.is != nil && c.is.Uid != c.was.GetUid() {
			j.checkGuestsOf(w, c.is.Uid)
		}
		for _, p := range []*logv1.Placement{c.is.GetPlacement(), c.is.GetMigration().GetOther()} {
			if p != nil && p.Incarnation.GetIndex() == n.index {
				j.checkPlacement(w, n, c.is, p)
			}
		}
	}
}

// checkPlacement checks the host of a VM that the last entry has placed.
func (j *judgePlaced) checkPlacement(w *env, n *newest, vm *logv1.VM, p *logv1.Placement) {
	node := n.nodes[p.NodeId]
	h := node.GetHost()
	why := ""
	switch {
	case node.GetCordoned():
		why = "is cordoned"
	case h.GetSuspect():
		why = "is suspect"
	case h.GetEpochState() != logv1.EpochState_EPOCH_STATE_ACTIVE || h.GetEpoch() != p.Epoch:
		why = "has no epoch, or another one"
	case !hasFeatures(node, vm):
		why = "lacks the Nix, bridges, KVM or hypervisor for it"
	case h.GetFacts().GetDiskShortage() != nil && !p.HasDisks && len(vm.Volumes) == 0 && vm.Restore == nil:
		why = "has a nearly full disk"
	}
	for _, k := range slices.Sorted(maps.Keys(vm.Spec.Require)) {
		if v := vm.Spec.Require[k]; h.GetFacts().GetLabels()[k] != v {
			why = "lacks the label " + k + "=" + v
		}
	}
	j.checkPriority(w, n, vm)
	if why != "" {
		w.failRun("a VM is placed where it may be", "index %d: %s is placed on %s, which %s", n.index, vm.Name, node.GetName(), why)
	}
}

// checkPriority checks that no waiting VM has a higher priority and no greater needs. Only process
// VMs are compared, because every host can run them.
func (j *judgePlaced) checkPriority(w *env, n *newest, vm *logv1.VM) {
	if vm.Spec.GetProcess() == nil || n.meta.GetPlaceMore() {
		return
	}
	for _, name := range slices.Sorted(maps.Keys(n.waiting)) {
		o := n.waiting[name]
		if o.Spec.GetProcess() != nil && o.Spec.Priority > vm.Spec.Priority &&
			o.Spec.Vcpus <= vm.Spec.Vcpus && o.Spec.MemoryMib <= vm.Spec.MemoryMib && len(o.Spec.Require) == 0 && !waitsForDisk(o, vm.Placement.NodeId) {
			w.failRun("a higher priority is placed first", "index %d: %s (priority %d) is placed on %s, and %s (priority %d), which needs no more, waits",
				n.index, vm.Name, vm.Spec.Priority, vm.Placement.Node, o.Name, o.Spec.Priority)
		}
	}
}

// waitsForDisk reports whether an unplaced VM can't run on a node, because it needs a disk that is
// missing or on another host.
func waitsForDisk(vm *logv1.VM, node uint64) bool {
	return vm.Spec.OnHostLoss != logv1.OnHostLoss_ON_HOST_LOSS_REPLACE &&
		slices.ContainsFunc(vm.Disks, func(d *logv1.VMDisk) bool { return d.Missing != "" || d.Made && d.NodeId != node })
}

func (j *judgePlaced) checkGuestsOf(w *env, uid string) {
	for _, g := range w.running[uid] {
		j.checkGuest(w, g, "lives")
	}
}

func (j *judgePlaced) checkAllGuests(w *env) {
	w.eachGuest(func(g *guest) {
		if g.mayRunCode() {
			j.checkGuest(w, g, "lives")
		}
	})
}

func (j *judgePlaced) checkGuest(w *env, g *guest, what string) {
	n := &w.newest
	if n.vms == nil || n.meta.GetUnsettled() { // after a restore, placements may be outdated
		return
	}
	if g.orphan || w.clients.wronglyOff[g.m.id] && g.dir.looserLease().class == logv1.LeaseClass_LEASE_CLASS_NONE {
		return // an orphan, or an operator has wrongly confirmed that the machine is off
	}
	w.checks["placed"]++
	i := g.instance
	vm := n.vmByUID(i.UID)
	switch p := vm.GetPlacement(); {
	case vm == nil:
		w.failRun("a live VM is where it is placed", "index %d: %s %s on %s, and the state has no such VM", n.index, i, what, g.m.Name)
	case p == nil:
		w.failRun("a live VM is where it is placed", "index %d: %s %s on %s, and %s is placed nowhere", n.index, i, what, g.m.Name, vm.Name)
	case w.byID(p.NodeId) != g.m || p.Incarnation.GetIndex() != i.Index || p.Incarnation.GetGeneration() != i.Generation:
		w.failRun("a live VM is where it is placed", "index %d: %s %s on %s, and %s is placed on node %d by entry %d",
			n.index, i, what, g.m.Name, vm.Name, p.NodeId, p.Incarnation.GetIndex())
	default:
		checkRecordedLease(w, g, p)
	}
}

// requestedRuns returns how many runs of a VM were requested, by its user or on behalf of its host.
func requestedRuns(vm *logv1.VM) uint32 { return vm.GetRunGeneration() + vm.GetPlacement().GetStarts() }
