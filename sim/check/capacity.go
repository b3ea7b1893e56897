package check

import (
	"slices"
	"strings"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// capacityChecker checks at every index that the VMs on a host fit the real machine. The checker keeps
// its own sums, which must equal the allocation in the state.
//
// A VM is deallocated only while it must not run, and has no process on its machine. A start is refused only if
// the host lacks something.
//
// The files that a restored cluster finds exist already, so they may exceed a disk. Nothing else may then add to it.
type capacityChecker struct {
	vms          map[string]reservation // by name
	used         map[uint64]reservation // by node
	touchedNodes []uint64               // nodes that the entry has touched
	touchedVMs   []string               // VMs that the step has touched
	// since has the oldest spec generation that each incarnation has had.
	since map[incarnation]uint32
	// ended has the records of each VM while it was deallocated, by uid. No earlier spec runs, except as a fallback.
	ended map[string][]*logv1.VM
	// lastDisk has the MiB of each node at its last check.
	lastDisk map[uint64]uint64
}

type incarnation struct {
	uid   string
	index uint64 // one entry may place many
}

// reservation is the reservation of one VM on a node, or the sum for a node.
type reservation struct {
	node                    uint64
	vcpus, memory, disk, vm uint64
}

func (ck *capacityChecker) subscribe(w *env) {
	w.eachGeneration(func() {
		*ck = capacityChecker{since: map[incarnation]uint32{}, ended: map[string][]*logv1.VM{}, lastDisk: map[uint64]uint64{}}
	})
	on(w, func(e world.GuestStarted) { w.checkAllocated(e.Guest) })
	on(w, func(e world.EntryApplied) { ck.onEntry(w, &w.Newest, e.State) })
	on(w, func(e world.StateFollowed) { ck.checkReservations(w, e.State) })
	on(w, func(e world.StateLoaded) { ck.loadState(w, &w.Newest, e.State) })
}

func (h reservation) plus(o reservation) reservation {
	return reservation{h.node, h.vcpus + o.vcpus, h.memory + o.memory, h.disk + o.disk, h.vm + o.vm}
}

func (h reservation) minus(o reservation) reservation {
	return reservation{h.node, h.vcpus - o.vcpus, h.memory - o.memory, h.disk - o.disk, h.vm - o.vm}
}

// onEntry checkers every node that one entry has touched.
func (ck *capacityChecker) onEntry(w *env, n *newest.State, v *cluster.State) {
	ck.touchedNodes = append(ck.touchedNodes[:0], n.ChangedNodes...)
	for _, c := range n.ChangedVMs {
		ck.trackVM(c.Name, c.New)
		ck.touchedVMs = append(ck.touchedVMs, c.Name)
		if vm := n.VMs[c.Name]; vm.GetDeallocated() {
			ck.checkDeallocated(w, n, vm)
		}
	}
	for _, id := range ck.touchedNodes {
		ck.checkNode(w, n, v, id)
	}
}

const releasedEarly = "only a VM that has ended is deallocated"

func (ck *capacityChecker) checkDeallocated(w *env, n *newest.State, vm *logv1.VM) {
	w.CountEvent("Deallocated")
	ck.ended[vm.Uid] = append(ck.ended[vm.Uid], vm)
	if vm.Run && vm.FinishedRun != vm.RunGeneration {
		w.FailRun(releasedEarly, "index %d: %s is to run, and reserves nothing", n.Index, vm.Name)
	}
	if p := vm.Placement; p.GetVcpus() != 0 || p.GetMemoryMib() != 0 || len(p.GetPorts()) > 0 {
		w.FailRun("what is accounted is what was asked", "index %d: %s is deallocated, and has the placement %v", n.Index, vm.Name, p)
	}
	for _, g := range w.RunningGuests[vm.Uid] {
		w.checkAllocated(g)
	}
}

// checkAllocated checks a guest of the active placement. Other checkers judge guests that have no such placement.
func (w *env) checkAllocated(g *world.Guest) {
	if n := &w.Newest; n.VMs != nil && !w.isOutsideCluster(g) {
		if vm := n.VMByUID(g.Instance.UID); vm.GetDeallocated() && vm.Placement.GetIncarnation().GetIndex() == g.Instance.Index {
			w.FailRun(releasedEarly, "index %d: %s is deallocated, and %s runs on %s", n.Index, vm.Name, g.Instance, g.Machine.Name)
		}
	}
}

// refusesPossibleStart reports whether a start is refused for a shortage or a volume, although neither is in use.
func refusesPossibleStart(n *newest.State, cmd *logv1.Command, err *logv1.Error) bool {
	vm := n.VMs[cmd.GetPower().GetName()]
	switch {
	case vm == nil:
	case err.GetReason() == text.StartDoesNotFit.Name: // a Nix build also needs ports, and room for its fallback
		node := n.Nodes[vm.Placement.NodeId]
		disk := containerMiB(n, vm)
		return !vm.Deallocated || !vmspec.NixBuilt(vm.Spec) && fit.HasFree(node, n.Meta.Settings, vm.Spec.Vcpus, vm.Spec.MemoryMiB()) &&
			(disk == 0 || node.Host.Allocated.DiskMib+disk <= node.Host.Facts.Capacity.DiskMib)
	case err.GetReason() == text.VolumeWritten.Name:
		return !slices.ContainsFunc(world.SortedValues(n.VMs), func(o *logv1.VM) bool {
			needsAll := o.Restore != nil || record.IsMigrating(o) // a revert or a move has all volumes of its VM alone
			if o == vm || (o.Deallocated && !needsAll) {
				return false
			}

			return slices.ContainsFunc(o.Volumes, func(a *logv1.VolumeHold) bool {
				onlyReads := a.ReadOnly && !needsAll
				return slices.ContainsFunc(vm.Volumes, func(b *logv1.VolumeHold) bool { return a.Uid == b.Uid && !(onlyReads && b.ReadOnly) })
			})
		})
	}
	return false
}

// loadState recomputes and checks all sums from a whole state.
func (ck *capacityChecker) loadState(w *env, n *newest.State, v *cluster.State) {
	ck.vms = map[string]reservation{}
	ck.used = map[uint64]reservation{}
	ck.touchedNodes = nil
	ck.touchedVMs = nil
	v.VMs("", func(vm *logv1.VM) bool {
		ck.trackVM(vm.Name, vm)
		if vm.Deallocated {
			ck.checkDeallocated(w, n, vm)
		}
		ck.touchedVMs = append(ck.touchedVMs, vm.Name)
		return true
	})
	v.Nodes(func(node *logv1.Node) bool {
		ck.touchNode(node.Id)
		return true
	})
	for _, id := range ck.touchedNodes { // all members, and all nodes with placements
		ck.checkNode(w, n, v, id)
	}
	ck.checkReservations(w, v)
}

// trackVM updates the reservations of a VM, including that of its migration. A nil vm was deleted.
func (ck *capacityChecker) trackVM(name string, vm *logv1.VM) {
	ck.setReservation(name, vm.GetPlacement())
	ck.setReservation(name+"/other", vm.GetMigration().GetOther())
}

func (ck *capacityChecker) setReservation(name string, p *logv1.Placement) {
	was := ck.vms[name]
	is := reservation{}
	if p != nil {
		is = reservation{p.NodeId, uint64(p.Vcpus), p.MemoryMib, p.DiskMib, 1}
	}
	if was == is {
		return
	}
	if was.vm > 0 {
		ck.used[was.node] = ck.used[was.node].minus(was)
		if ck.used[was.node].vm == 0 {
			delete(ck.used, was.node)
		}
		delete(ck.vms, name)
		ck.touchNode(was.node)
	}
	if is.vm > 0 {
		u := ck.used[is.node]
		u.node = is.node
		ck.used[is.node] = u.plus(is)
		ck.vms[name] = is
		ck.touchNode(is.node)
	}
}

func (ck *capacityChecker) touchNode(node uint64) {
	if !slices.Contains(ck.touchedNodes, node) {
		ck.touchedNodes = append(ck.touchedNodes, node)
	}
}

// checkNode compares the sums for a node with its recorded allocation and its real capacity.
func (ck *capacityChecker) checkNode(w *env, n *newest.State, v *cluster.State, id uint64) {
	node := n.Nodes[id]
	u := ck.used[id]
	if node == nil {
		if u.vm > 0 {
			w.FailRun("a VM is placed on a member", "index %d: a VM is placed on %d, which is not a node", n.Index, id)
		}
		return
	}
	h := node.GetHost()
	for _, p := range n.Snapshots {
		if p.NodeId == id {
			u.disk += p.DiskMib
		}
	}
	a := h.GetAllocated()
	if h == nil && u.vm == 0 {
		return // no host any more: its volumes are lost
	}
	u.disk += volumesMiB(n, id)
	before := ck.lastDisk[id]
	ck.lastDisk[id] = u.disk
	if uint64(a.GetVcpus()) != u.vcpus || a.GetMemoryMib() != u.memory || a.GetDiskMib() != u.disk || uint64(h.GetInstances()) != u.vm {
		w.FailRun("the ledger is the sum of the VMs", "index %d, %s: the ledger says %d vcpus, %d MiB, %d VMs; placed are %d, %d, %d",
			n.Index, node.Name, a.GetVcpus(), a.GetMemoryMib(), h.GetInstances(), u.vcpus, u.memory, u.vm)
	}
	if u.vm == 0 && u.disk == 0 {
		return
	}
	w.checks["capacity"]++
	factor := uint64(n.Meta.GetSettings().GetVcpuOvercommitMilli())
	c := w.MachineOf(id).Capacity
	mayExceed := u.disk <= before+foundMiB(n, id)
	if u.vcpus*1000 > uint64(c.Vcpus)*factor || u.memory > c.MemoryMib || u.disk > c.DiskMib && !mayExceed {
		w.FailRun("capacity is never exceeded", "index %d, %s: placed are %d vcpus, %d MiB memory, %d MiB disk; it has %d (x %d/1000), %d, %d",
			n.Index, node.Name, u.vcpus, u.memory, u.disk, c.Vcpus, factor, c.MemoryMib, c.DiskMib)
	}
}

// checkReservations checks that each VM changed by this step reserves enough for every spec that it
// may run.
func (ck *capacityChecker) checkReservations(w *env, v *cluster.State) {
	for _, name := range ck.touchedVMs {
		vm := v.VM(name)
		p := vm.GetPlacement()
		if p == nil {
			continue
		}
		checkOwnVolumes(w, v, vm)
		if need := readOnlyMiB(vm.Spec); p.DiskMib < need && !(vm.Deallocated && vm.Spec.GetBoot().GetProgram() != nil) {
			w.FailRun("what is accounted is what was asked", "VM %s has disks of %d MiB, accounted are %d", vm.Name, need, p.DiskMib)
		}
		if vm.Deallocated {
			continue
		}
		runs := vm.GetStatus().GetSpecGeneration()
		for _, spec := range ck.runnableSpecs(v, vm) {
			if p.Vcpus < spec.Vcpus || p.MemoryMib < spec.MemoryMiB() || runs == vm.SpecGeneration && (p.Vcpus != spec.Vcpus || p.MemoryMib != spec.MemoryMiB()) {
				w.FailRun("what is accounted is what was asked", "VM %s asks for %d vcpus and %d MiB in a spec that may run, accounted are %d and %d",
					vm.Name, spec.Vcpus, spec.MemoryMiB(), p.Vcpus, p.MemoryMib)
			}
		}
	}
	ck.touchedVMs = ck.touchedVMs[:0]
}

// runnableSpecs returns the specs that a VM may run: the newest, the running one and those between.
// If the newest is not built, the last built one is included.
func (ck *capacityChecker) runnableSpecs(v *cluster.State, vm *logv1.VM) []*blixardv1.VMSpec {
	at := incarnation{vm.Uid, vm.Placement.Incarnation.GetIndex()}
	since, ok := ck.since[at]
	if !ok || vm.SpecGeneration < since {
		since = vm.SpecGeneration
		ck.since[at] = since
	}
	list := []*blixardv1.VMSpec{vm.Spec}
	runs := vm.GetStatus().GetSpecGeneration()
	if runs == vm.SpecGeneration {
		return list
	}
	built := vm.Runner != nil || !vmspec.NixBuilt(vm.Spec)
	for _, g := range slices.Backward(v.History(vm.Name)) {
		hasEnded := slices.ContainsFunc(ck.ended[vm.Uid], func(o *logv1.VM) bool { return o.SpecGeneration > g.SpecGeneration })
		mayRun := runs != 0 && (g.SpecGeneration == runs || g.SpecGeneration >= max(runs, since)) && !hasEnded
		isFallback := !built && g.Runner != nil && holdsDisksOf(vm, g.Spec)
		if mayRun || isFallback {
			list = append(list, g.Spec)
		}
		built = built || isFallback
	}
	return list
}

// holdsDisksOf reports whether a VM still holds each own disk of an earlier spec, without which that spec can't start.
func holdsDisksOf(vm *logv1.VM, spec *blixardv1.VMSpec) bool {
	for _, disk := range vmspec.OwnDisks(spec) {
		if !slices.ContainsFunc(vm.Volumes, func(hold *logv1.VolumeHold) bool { return hold.OwnDisk == disk.Name }) {
			return false
		}
	}
	return true
}

// foundMiB returns the space of the volumes whose search the last entry has ended with a file on a host.
func foundMiB(n *newest.State, node uint64) (mib uint64) {
	for _, c := range n.ChangedVolumes {
		if c.Old.GetSearch() != nil && c.New.GetNodeId() == node {
			mib += c.New.Spec.SizeMib
		}
	}
	return mib
}

// readOnlyMiB returns the size of the disks of a spec that are not volumes.
func readOnlyMiB(s *blixardv1.VMSpec) (mib uint64) {
	for _, d := range s.GetBoot().GetDisks() {
		if d.ReadOnly {
			mib += d.SizeMiB()
		}
	}
	return mib
}

// writableMiB returns the size of the own disks of a spec.
func writableMiB(s *blixardv1.VMSpec) uint64 {
	mib := s.GetFlake().GetConfig().DiskMiB()
	for _, d := range s.GetBoot().GetDisks() {
		if !d.ReadOnly {
			mib += d.SizeMiB()
		}
	}
	for _, d := range s.GetNixos().GetDisks() {
		if !strings.HasPrefix(d.Path, "/") {
			mib += d.SizeMiB()
		}
	}
	return mib
}

// checkOwnVolumes checks that the volumes of a VM's own disks are as large as its spec requires.
func checkOwnVolumes(w *env, state *cluster.State, vm *logv1.VM) {
	var mib uint64
	for _, hold := range vm.Volumes {
		if hold.OwnDisk != "" && !hold.Leaving {
			mib += state.Volume(hold.Volume).GetSpec().GetSizeMib()
		}
	}

	if need := writableMiB(vm.Spec); mib < need {
		w.FailRun("what is accounted is what was asked", "VM %s has disks of %d MiB, and their volumes have %d", vm.Name, need, mib)
	}
}

// volumesMiB returns the space that the volumes and copies on a node reserve.
func volumesMiB(n *newest.State, node uint64) (mib uint64) {
	for _, v := range n.Volumes { // any order: a sum
		isFree := v.Idle && v.Replication == nil // see writableLayersChecker
		if v.NodeId == node && !isFree {
			mib += fit.ReservedMiB(v, v.Spec.SizeMib)
		}
		for _, c := range v.Copies {
			if c.NodeId == node {
				mib += fit.ReservedMiB(v, c.SizeMib)
			}
		}
	}
	return mib
}
