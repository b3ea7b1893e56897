package sim

import (
	"slices"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// judgeCapacity checks at every index that the VMs on a host fit the real machine. The judge keeps
// its own sums, which must equal the allocation in the state.
//
// A restored cluster may find volumes that have grown or moved since its backup. Only that difference
// may exceed a disk, and nothing else may then add to it.
type judgeCapacity struct {
	vms          map[string]held // by name
	used         map[uint64]held // by node
	touchedNodes []uint64        // nodes that the entry has touched
	touchedVMs   []string        // VMs that the step has touched
	// since has the oldest spec generation that each incarnation has had.
	since map[incarnation]uint32
	// lastDisk has the MiB of each node at its last check, without what a restored cluster has found.
	lastDisk map[uint64]uint64
	// backupVolumes has the volumes in the backup of a restored cluster, by name.
	backupVolumes map[string]*logv1.ClusterVolume
}

type incarnation struct {
	uid   string
	index uint64 // one entry may place many
}

// held is the reservation of one VM on a node, or the sum for a node.
type held struct {
	node                    uint64
	vcpus, memory, disk, vm uint64
}

func (j *judgeCapacity) subscribe(w *env) {
	eachGeneration(w, func() { *j = judgeCapacity{since: map[incarnation]uint32{}, lastDisk: map[uint64]uint64{}} })
	on(w, func(e EntryApplied) { j.onEntry(w, &w.newest, e.State) })
	on(w, func(e StateFollowed) { j.checkReservations(w, e.State) })
	on(w, func(e StateLoaded) { j.loadState(w, &w.newest, e.State) })
	on(w, func(RestoreBegun) {
		j.backupVolumes = map[string]*logv1.ClusterVolume{}
		w.backup.Volumes(func(v *logv1.ClusterVolume) bool {
			j.backupVolumes[v.Name] = v
			return true
		})
	})
}

func (h held) plus(o held) held {
	return held{h.node, h.vcpus + o.vcpus, h.memory + o.memory, h.disk + o.disk, h.vm + o.vm}
}

func (h held) minus(o held) held {
	return held{h.node, h.vcpus - o.vcpus, h.memory - o.memory, h.disk - o.disk, h.vm - o.vm}
}

// onEntry judges every node that one entry has touched.
func (j *judgeCapacity) onEntry(w *env, n *newest, v *cluster.State) {
	j.touchedNodes = append(j.touchedNodes[:0], n.changedNodes...)
	for _, c := range n.changed {
		j.trackVM(c.name, c.is)
		j.touchedVMs = append(j.touchedVMs, c.name)
	}
	for _, id := range j.touchedNodes {
		j.checkNode(w, n, v, id)
	}
}

// loadState recomputes and checks all sums from a whole state.
func (j *judgeCapacity) loadState(w *env, n *newest, v *cluster.State) {
	j.vms, j.used, j.touchedNodes, j.touchedVMs = map[string]held{}, map[uint64]held{}, nil, nil
	v.VMs("", func(vm *logv1.VM) bool {
		j.trackVM(vm.Name, vm)
		j.touchedVMs = append(j.touchedVMs, vm.Name)
		return true
	})
	v.Nodes(func(node *logv1.Node) bool {
		j.touchNode(node.Id)
		return true
	})
	for _, id := range j.touchedNodes { // all members, and all nodes with placements
		j.checkNode(w, n, v, id)
	}
	j.checkReservations(w, v)
}

// trackVM updates the reservations of a VM, including that of its migration. A nil vm was deleted.
func (j *judgeCapacity) trackVM(name string, vm *logv1.VM) {
	j.setReservation(name, vm.GetPlacement())
	j.setReservation(name+"/other", vm.GetMigration().GetOther())
}

func (j *judgeCapacity) setReservation(name string, p *logv1.Placement) {
	was, is := j.vms[name], held{}
	if p != nil {
		is = held{p.NodeId, uint64(p.Vcpus), p.MemoryMib, p.DiskMib, 1}
	}
	if was == is {
		return
	}
	if was.vm > 0 {
		j.used[was.node] = j.used[was.node].minus(was)
		if j.used[was.node].vm == 0 {
			delete(j.used, was.node)
		}
		delete(j.vms, name)
		j.touchNode(was.node)
	}
	if is.vm > 0 {
		u := j.used[is.node]
		u.node = is.node
		j.used[is.node] = u.plus(is)
		j.vms[name] = is
		j.touchNode(is.node)
	}
}

func (j *judgeCapacity) touchNode(node uint64) {
	if !slices.Contains(j.touchedNodes, node) {
		j.touchedNodes = append(j.touchedNodes, node)
	}
}

// checkNode compares the sums for a node with its recorded allocation and its real capacity.
func (j *judgeCapacity) checkNode(w *env, n *newest, v *cluster.State, id uint64) {
	node, u := n.nodes[id], j.used[id]
	if node == nil {
		if u.vm > 0 {
			w.failRun("a VM is placed on a member", "index %d: a VM is placed on %d, which is not a node", n.index, id)
		}
		return
	}
	h := node.GetHost()
	for _, p := range n.snapshots {
		if p.NodeId == id {
			u.disk += p.DiskMib
		}
	}
	a := h.GetAllocated()
	if h == nil && u.vm == 0 {
		return // no host any more: its volumes are lost
	}
	var found uint64
	for _, name := range n.volumesOn(id) { // accounted beside VMs
		u.disk += n.volumes[name].Spec.SizeMib
		found += j.foundMiB(w, n.volumes[name])
	}
	for _, c := range n.copiesOn(id) {
		u.disk += c.SizeMib
	}
	decided, before := u.disk-found, j.lastDisk[id]
	j.lastDisk[id] = decided
	if uint64(a.GetVcpus()) != u.vcpus || a.GetMemoryMib() != u.memory || a.GetDiskMib() != u.disk || uint64(h.GetInstances()) != u.vm {
		w.failRun("the ledger is the sum of the VMs", "index %d, %s: the ledger says %d vcpus, %d MiB, %d VMs; placed are %d, %d, %d",
			n.index, node.Name, a.GetVcpus(), a.GetMemoryMib(), h.GetInstances(), u.vcpus, u.memory, u.vm)
	}
	if u.vm == 0 && u.disk == 0 {
		return
	}
	w.checks["capacity"]++
	factor, c := uint64(n.meta.GetSettings().GetVcpuOvercommitMilli()), w.machineOf(id).capacity
	mayExceed := decided <= min(before, c.DiskMib)
	if u.vcpus*1000 > uint64(c.Vcpus)*factor || u.memory > c.MemoryMib || u.disk > c.DiskMib && !mayExceed {
		w.failRun("capacity is never exceeded", "index %d, %s: placed are %d vcpus, %d MiB memory, %d MiB disk; it has %d (x %d/1000), %d, %d",
			n.index, node.Name, u.vcpus, u.memory, u.disk, c.Vcpus, factor, c.MemoryMib, c.DiskMib)
	}
}

// foundMiB returns how much of a volume came to its host between the backup and the restore.
func (j *judgeCapacity) foundMiB(w *env, v *logv1.ClusterVolume) uint64 {
	last := w.beforeDisaster.volumes[v.Name]
	if last.GetNodeId() != v.NodeId && !slices.ContainsFunc(last.GetCopies(), func(c *logv1.VolumeCopy) bool { return c.NodeId == v.NodeId }) {
		return 0
	}
	mib := min(v.Spec.SizeMib, last.Spec.SizeMib)
	if saved := j.backupVolumes[v.Name]; saved.GetNodeId() == v.NodeId {
		mib -= min(mib, saved.Spec.SizeMib)
	}
	return mib
}

// checkReservations checks that each VM changed by this step reserves enough for every spec that it
// may run.
func (j *judgeCapacity) checkReservations(w *env, v *cluster.State) {
	for _, name := range j.touchedVMs {
		vm := v.VM(name)
		p := vm.GetPlacement()
		if p == nil {
			continue
		}
		if need := plainDiskMiB(vm.Spec); p.DiskMib < need {
			w.failRun("what is accounted is what was asked", "VM %s has disks of %d MiB, accounted are %d", vm.Name, need, p.DiskMib)
		}
		runs := vm.GetStatus().GetSpecGeneration()
		for _, spec := range j.runnableSpecs(v, vm) {
			if p.Vcpus < spec.Vcpus || p.MemoryMib < spec.MemoryMib || runs == vm.SpecGeneration && (p.Vcpus != spec.Vcpus || p.MemoryMib != spec.MemoryMib) {
				w.failRun("what is accounted is what was asked", "VM %s asks for %d vcpus and %d MiB in a spec that may run, accounted are %d and %d",
					vm.Name, spec.Vcpus, spec.MemoryMib, p.Vcpus, p.MemoryMib)
			}
		}
	}
	j.touchedVMs = j.touchedVMs[:0]
}

// runnableSpecs returns the specs that a VM may run: the newest, the running one and those between.
// If the newest is not built, the last built one is included.
func (j *judgeCapacity) runnableSpecs(v *cluster.State, vm *logv1.VM) []*logv1.VMSpec {
	at := incarnation{vm.Uid, vm.Placement.Incarnation.GetIndex()}
	since, ok := j.since[at]
	if !ok || vm.SpecGeneration < since {
		since = vm.SpecGeneration
		j.since[at] = since
	}
	list, runs := []*logv1.VMSpec{vm.Spec}, vm.GetStatus().GetSpecGeneration()
	if runs == vm.SpecGeneration {
		return list
	}
	built := vm.Runner != nil || !vmspec.NixBuilt(vm.Spec)
	for _, g := range slices.Backward(v.History(vm.Name)) {
		if runs != 0 && (g.SpecGeneration == runs || g.SpecGeneration >= max(runs, since)) || !built && g.Runner != nil {
			list = append(list, g.Spec)
		}
		built = built || g.Runner != nil
	}
	return list
}

// plainDiskMiB returns the size of a spec's disks, without writable layers.
func plainDiskMiB(s *logv1.VMSpec) uint64 {
	mib := s.GetFlake().GetConfig().GetDiskMib()
	for _, d := range s.GetImage().GetDisks() {
		if d.Name != bootspec.LayerDisk {
			mib += d.SizeMib
		}
	}
	for _, v := range s.GetNixos().GetVolumes() {
		mib += v.GetRoot().GetSizeMib() + v.GetData().GetSizeMib()
	}
	return mib
}
