package check

import (
	"slices"
	"time"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/blocks"
	"github.com/blixard/blixard/sim/world/mirrors"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// replicasChecker checks replicated volumes:
//   - Each sector of each in-sync copy has its last acknowledged value or a later one, whatever its cache loses.
//     That includes what a guest could read at its start.
//   - A session finds all that earlier ones have acknowledged, also after it has opened.
//   - Whichever hosts would report to a restored cluster, it would choose no other copy.
//   - Only an in-sync copy becomes the writer, unless a user has ordered a recovery. The old writer's file is then kept.
//   - A guest uses only the writer's copy, and a volume has one guest that writes.
//   - A snapshot replaces a file only while no other copy is in sync.
//   - A copy is retired only if enough others are in sync, and no in-sync copy is deleted. A VM keeps a host that can take over.
//   - VM.copy_nodes are the hosts that have in-sync copies of all data of the VM.
//
// copyMismatch has what must hold at rest.
type replicasChecker struct {
	records   map[string]*logv1.ClusterVolume // by name, before the change
	versions  []*logv1.ClusterVolume          // of the replicated volumes in the last entry, before each change
	abandoned map[*blocks.Copy]bool           // the old writers of recovered volumes
	recovered map[string]*logv1.Incarnation   // by uid: the entry of the last recovery
	triedAt   map[string]int64                // by uid: the last call of checkRestores
}

const (
	inSyncHasWrites = "an in-sync copy has every acknowledged write"
	opensCurrent    = "a session finds every acknowledged write"
	restoresNewer   = "a restore chooses an in-sync copy"
	restoresAlone   = "a snapshot replaces a disk only without in-sync mirrors"
	startsInSync    = "a VM starts only from an in-sync copy"
	oneSession      = "a disk has one writer"
	keepsCopies     = "the old copy goes last"
	keepsWriter     = "a recovery keeps the old writer's file"
	knowsCopies     = "a VM's copy_nodes are those of its disks"
)

func (ck *replicasChecker) subscribe(w *env) {
	*ck = replicasChecker{abandoned: map[*blocks.Copy]bool{}, recovered: map[string]*logv1.Incarnation{}, triedAt: map[string]int64{}}
	w.onGap(func(*cluster.State) {
		ck.records = map[string]*logv1.ClusterVolume{}
		for _, v := range world.SortedValues(w.Newest.Volumes) {
			ck.records[v.Name] = v
		}
	})
	on(w, func(e world.EntryApplied) { ck.onEntry(w, &w.Newest, e.Changes) })
	on(w, func(e mirrors.Changed) {
		if v := w.Newest.Volumes[e.Name]; v.GetUid() == e.UID {
			ck.checkFiles(w, v)
		}
	})
	on(w, func(e mirrors.DataLost) { w.FailRun(opensCurrent, "volume %s: %s", e.Name, e.Text) })
	on(w, func(e world.GuestStarted) { w.checkUsesWriters(e.Guest) })
	on(w, func(e mirrors.SessionStarting) {
		w.checkSingleWriter(e)
	})
	on(w, func(e mirrors.Replaced) {
		v := w.Newest.Volumes[e.Volume.Name]
		w.CountEvent("VolumeRestored")
		if v.GetUid() == e.Volume.UID && isInSyncOn(v, e.Machine.ID) && len(inSyncCopies(v)) > 1 {
			w.FailRun(restoresAlone, "%s replaces its file of volume %s, whose in-sync copies are %v", e.Machine.Name, v.Name, inSyncCopies(v))
		}
	})
	on(w, func(e world.VolumeDeleted) { ck.onRemoval(w, e.Machine, e.Volume) })
}

// inSyncCopies returns the copies that the cluster counts as in sync, the writer's first.
func inSyncCopies(v *logv1.ClusterVolume) (ids []*logv1.CopyID) {
	if v.GetReplication() == nil || v.NodeId == 0 {
		return nil
	}
	if v.Status.GetPhase() != logv1.VolumePhase_VOLUME_PHASE_LOST {
		ids = append(ids, &logv1.CopyID{NodeId: v.NodeId, Copy: v.Copy})
	}
	for _, c := range v.Copies {
		if c.Mirror.GetInSync() {
			ids = append(ids, &logv1.CopyID{NodeId: c.NodeId, Copy: c.Copy})
		}
	}
	return ids
}

func isInSyncOn(v *logv1.ClusterVolume, node uint64) bool {
	return slices.ContainsFunc(inSyncCopies(v), func(id *logv1.CopyID) bool { return id.NodeId == node })
}

// fileOf returns the labelled file of a copy, or nil.
func (w *env) fileOf(v *logv1.ClusterVolume, id *logv1.CopyID) *blocks.Copy {
	if m := w.ByID(id.NodeId); m != nil && m.Volumes[v.Uid] != nil && m.Volumes[v.Uid].Copy == id.Copy {
		return m.Volumes[v.Uid].Blocks
	}
	return nil
}

// holders returns the members that have a labelled file of a volume.
func (w *env) holders(v *logv1.ClusterVolume) []*world.Machine {
	return slices.DeleteFunc(slices.Clone(w.Machines), func(m *world.Machine) bool {
		return m.Volumes[v.Uid] == nil || m.Volumes[v.Uid].Blocks == nil || w.LiveHost(m.ID) != m
	})
}

func (ck *replicasChecker) checkFiles(w *env, v *logv1.ClusterVolume) {
	w.checks["replicas"]++
	for _, id := range inSyncCopies(v) {
		c := w.fileOf(v, id)
		m := w.ByID(id.NodeId)
		switch {
		case c == nil, v.Deleting, w.damage.mayLackWrites(c):
		case m.Volumes[v.Uid].HasSessions && c.Ledger.Lacks(c) != "":
			w.FailRun(inSyncHasWrites, "index %d: volume %s on %s: %s", w.Newest.Index, v.Name, m.Name, c.Ledger.Lacks(c))
		case c.Label.Partial:
			w.FailRun(inSyncHasWrites, "index %d: volume %s on %s is in sync, and its label is partial", w.Newest.Index, v.Name, m.Name)
		}
	}
	holders := w.holders(v)
	isOutdated := false
	for _, m := range holders {
		c := m.Volumes[v.Uid].Blocks
		if ck.abandoned[c] && replica.CompareEpochs(c.Label.Session, c.Label.Wrote) > 0 && replica.CompareEpochs(c.Label.Session, ck.recovered[v.Uid]) > 0 {
			w.FailRun(keepsWriter, "%s receives writes for its file of volume %s", m.Name, v.Name)
		}
		isOutdated = isOutdated || c.Label.Wrote != nil && c.Ledger.Lacks(c) != ""
	}
	if isOutdated && v.Replication != nil && !v.Deleting && w.Now-ck.triedAt[v.Uid] > int64(time.Second) {
		ck.triedAt[v.Uid] = w.Now
		ck.checkRestores(w, v, holders)
	}
}

// checkRestores runs the search of a restored cluster with each subset of the files, as if the others had been deleted.
func (ck *replicasChecker) checkRestores(w *env, v *logv1.ClusterVolume, holders []*world.Machine) {
	for subset := 1; subset < 1<<len(holders); subset++ {
		// The backup is from just after the last recovery, because a subset may lack each file that has a trace of that.
		searched := &logv1.ClusterVolume{Uid: v.Uid, Epoch: ck.recovered[v.Uid], Search: &logv1.VolumeSearch{}}
		hasOldLabel := false
		for i, m := range holders {
			if subset>>i&1 == 0 {
				continue
			}
			file := m.Volumes[v.Uid]
			hasOldLabel = hasOldLabel || w.damage.hasGoneBack(file.Blocks)
			report := &logv1.VolumeReport{Uid: v.Uid, Copy: file.Copy, Label: file.Label()}
			searched.Search.Found = append(searched.Search.Found, &logv1.FoundCopy{NodeId: m.ID, Report: report})
		}
		if hasOldLabel || copies.WhyInDoubt(searched) != "" { // a restored cluster has only the labels
			continue
		}

		host := w.ByID(copies.Newest(searched).NodeId)
		chosen := host.Volumes[v.Uid].Blocks
		if lack := chosen.Ledger.Lacks(chosen); lack != "" && !w.damage.mayLackWrites(chosen) {
			w.FailRun(restoresNewer, "volume %s on %s would be chosen among %v: %s", v.Name, host.Name, searched.Search.Found, lack)
		}
	}
}

func (ck *replicasChecker) onEntry(w *env, n *newest.State, entry []cluster.Change) {
	ck.versions = nil
	for i := range entry {
		if name, ok := entry[i].Volume(); ok {
			is, _ := entry[i].Record.(*logv1.ClusterVolume)
			if was := ck.records[name]; is != nil && was.GetUid() == is.Uid {
				w.checkFewerCopies(was, is, w.access.acceptedCommand(entry))
			}
			if was := ck.records[name]; is.GetReplication() != nil && was.GetUid() == is.Uid && !is.Deleting {
				ck.checkChange(w, was, is, w.access.acceptedCommand(entry))
				ck.versions = append(ck.versions, was)
			} else if was.GetOwner() != "" && was.Search == nil && was.Owner == is.GetOwner() && was.Uid != is.Uid {
				ck.onRenewal(w, was, w.access.acceptedCommand(entry))
			}
			ck.records[name] = is
		}
	}
	for _, was := range ck.versions {
		if v := n.Volumes[was.Name]; v != nil {
			ck.checkFiles(w, v)
		}
	}
	if len(ck.versions) > 0 {
		for _, vm := range world.SortedValues(n.VMs) {
			w.checkCopyNodes(n, vm)
			w.checkSameCopies(vm)
		}
	}
	for _, c := range n.ChangedVMs {
		w.checkCopyNodes(n, n.VMs[c.Name])
		w.checkSameCopies(n.VMs[c.Name])
	}
}

// checkChange checks a new writer, and the copies that are retired or removed.
func (ck *replicasChecker) checkChange(w *env, was, is *logv1.ClusterVolume, accepted *logv1.Command) {
	index := w.Newest.Index
	from := was.Replication.GetRecoverFrom()
	if next := is.Replication.RecoverFrom; next != 0 && next != from && w.Newest.Nodes[next].GetName() != accepted.GetRecoverVolume().GetFrom() {
		w.FailRun(startsInSync, "index %d: volume %s is recovered from node %d without a request", index, is.Name, next)
	}
	hasWriter := is.NodeId != was.NodeId && was.NodeId != 0
	keepsOutdatedWriter := from != 0 && from == was.NodeId && !isInSyncOn(was, from) && isInSyncOn(is, from)
	switch {
	case keepsOutdatedWriter && !hasWriter:
		ck.onRecovery(w, was, is)
	case !hasWriter:
	case from == is.NodeId && !isInSyncOn(was, from):
		ck.onRecovery(w, was, is)
	case isInSyncOn(was, is.NodeId):
		w.CountEvent("CopyPromoted")
	default:
		w.FailRun(startsInSync, "index %d: node %d becomes the writer of volume %s, and was not among the in-sync copies %v", index, is.NodeId, is.Name, inSyncCopies(was))
	}
	staying := slices.DeleteFunc(inSyncCopies(is), func(id *logv1.CopyID) bool { return copies.On(is, id.NodeId).GetMirror().GetRetiring() })
	for _, c := range is.Copies {
		old := copies.On(was, c.NodeId).GetMirror()
		goes := c.Mirror.GetRetiring() && !old.GetRetiring() || c.Removing
		if old.GetMade() && goes && w.fileOf(is, &logv1.CopyID{NodeId: c.NodeId, Copy: c.Copy}) != nil {
			w.CountEvent("CopyRetired")
			if len(staying) < int(is.Spec.Copies) || c.Removing && old.InSync {
				w.FailRun(keepsCopies, "index %d: volume %s needs %d copies, has %v, and gives up that on node %d",
					index, is.Name, is.Spec.Copies, staying, c.NodeId)
			}
			if !c.Removing {
				w.checkKeepsTakeover(is, c.NodeId)
			}
		}
	}
}

// checkKeepsTakeover checks that a retired copy is not on the only host that could take over the VM of a volume.
func (w *env) checkKeepsTakeover(v *logv1.ClusterVolume, retired uint64) {
	n := &w.Newest
	for _, vm := range world.SortedValues(n.VMs) {
		wantsOne := func(h *logv1.VolumeHold) bool { return n.Volumes[h.Volume].GetSpec().GetCopies() < 2 }
		if newest.Holds(vm, v) && vm.Placement.GetNodeId() == v.NodeId && !vm.Deallocated && !vm.Deleting &&
			slices.Equal(vm.CopyNodes, []uint64{retired}) && !slices.ContainsFunc(vm.Volumes, wantsOne) {
			w.FailRun(keepsCopies, "index %d: volume %s gives up its copy on node %d, and no other host has all disks of %s", n.Index, v.Name, retired, vm.Name)
		}
	}
}

// onRecovery accepts the loss of all writes so far.
func (ck *replicasChecker) onRecovery(w *env, was, is *logv1.ClusterVolume) {
	w.CountEvent("VolumeRecovered")
	w.damage.forgetHistory(w, is.Uid)
	ck.recovered[is.Uid] = &logv1.Incarnation{Generation: w.Generation, Index: w.Newest.Index}
	for _, m := range w.holders(is) {
		c := m.Volumes[is.Uid].Blocks
		c.Ledger.Reset(ck.recovered[is.Uid])
		if m.ID == was.NodeId && m.ID != is.NodeId {
			ck.abandoned[c] = true
		}
	}
}

// onRenewal checks that a VM's own volume is replaced by an empty one only on request, and without an in-sync copy.
func (ck *replicasChecker) onRenewal(w *env, was *logv1.ClusterVolume, accepted *logv1.Command) {
	w.CountEvent("VolumeGivenUp")
	ck.recovered[was.Uid] = &logv1.Incarnation{Generation: w.Generation, Index: w.Newest.Index}
	if len(accepted.GetPower().GetNewDisks()) == 0 || len(inSyncCopies(was)) > 0 {
		w.FailRun(startsInSync, "index %d: volume %s, whose in-sync copies are %v, is replaced by an empty one", w.Newest.Index, was.Name, inSyncCopies(was))
	}
}

// onRemoval checks the deletion of a labelled file whose volume no user has deleted.
func (ck *replicasChecker) onRemoval(w *env, m *world.Machine, file *world.Volume) {
	v := w.Newest.Volumes[file.Name]
	switch {
	case file.Blocks == nil || w.volumes.deleted[file.UID]:
	case ck.abandoned[file.Blocks]:
		w.FailRun(keepsWriter, "%s deletes its file of volume %s", m.Name, file.Name)
	case slices.ContainsFunc(inSyncCopies(v), func(id *logv1.CopyID) bool { return id.NodeId == m.ID && id.Copy == file.Copy }):
		w.FailRun(keepsCopies, "%s deletes its copy of volume %s, which is in sync", m.Name, file.Name)
	}
}

// checkCopyNodes compares VM.copy_nodes with the in-sync copies. The VM may be nil.
func (w *env) checkCopyNodes(n *newest.State, vm *logv1.VM) {
	if len(vm.GetVolumes())+len(vm.GetCopyNodes()) == 0 {
		return
	}
	hasMirrors := len(vm.Volumes) > 0 && len(n.Volumes[vm.Volumes[0].Volume].GetCopies()) > 0
	if !hasMirrors && len(vm.CopyNodes) == 0 {
		return
	}

	var want []uint64
	for _, node := range world.SortedValues(n.Nodes) {
		lacks := func(h *logv1.VolumeHold) bool { return h.ReadOnly || !isInSyncOn(n.Volumes[h.Volume], node.Id) }
		if len(vm.Volumes) > 0 && !record.IsTiedByShare(vm) && node.Id != vm.Placement.GetNodeId() && !slices.ContainsFunc(vm.Volumes, lacks) {
			want = append(want, node.Id)
		}
	}
	if has := slices.DeleteFunc(slices.Clone(vm.CopyNodes), func(id uint64) bool { return n.Nodes[id] == nil }); !slices.Equal(has, want) {
		w.FailRun(knowsCopies, "index %d: %s has %v, want %v", n.Index, vm.Name, vm.CopyNodes, want)
	}
}

// checkUsesWriters checks that a guest starts with the writer's copy of each replicated volume.
func (w *env) checkUsesWriters(g *world.Guest) {
	for _, c := range g.Mounts {
		v := w.Newest.Volumes[c.Volume.Name]
		file := g.Machine.Volumes[c.Volume.Uid]
		if file == nil || v.GetUid() != file.UID || v.Replication == nil || w.isOutsideCluster(g) {
			continue
		}
		if v.NodeId != g.Machine.ID || v.Copy != file.Copy {
			w.FailRun(startsInSync, "%s runs on %s with copy %d of volume %s, whose in-sync copies are %v", g.Instance, g.Machine.Name, file.Copy, v.Name, inSyncCopies(v))
		}
	}
}

// checkSingleWriter checks that no other guest may write the volume of a new session.
func (w *env) checkSingleWriter(e mirrors.SessionStarting) {
	for _, m := range w.Machines {
		if v := m.Volumes[e.Volume.UID]; e.Guest != nil && v != nil && v.Blocks != nil && v.Blocks.Session != nil {
			if s := v.Blocks.Session; s.Guest != nil && s.Guest.MayWrite() {
				w.FailRun(oneSession, "%s begins a session of volume %s for %s, while a guest writes on %s", e.Machine.Name, v.Name, e.Guest.Instance, m.Name)
			}
		}
	}
}
