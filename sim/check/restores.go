package check

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/copies"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// restoresChecker checks the steps after the restore of a cluster (docs/backup.md):
//   - The restore leaves no VM and no volume on a host. Only a request confirms the old machines.
//   - No VM is placed before the confirmation if it is old or has a bridge, and none with a searched volume.
//   - A search ends as an operator has chosen. It ends by itself only after the confirmation, if no machine's report is missing.
//   - If a host that has reported has the newest bytes, the operator is offered those as the newest.
//
// The checkers of volumes and replicas have no rule for restores. They require the newest bytes, until this
// checker tells them that an operator has accepted another file, or an empty volume.
type restoresChecker struct {
	lacksMachine bool // a machine that may have disks will never report
}

// The promises of restoresChecker.
const (
	NeverGuesses = "a restore never guesses"
	ListsNewest  = "a restore offers the newest file that its hosts have"
)

func (ck *restoresChecker) subscribe(w *env) {
	on(w, func(world.ClusterRestored) {
		ck.lacksMachine = false
		checkRestoreIsCold(w, w.Backup)
	})
	on(w, func(e world.EntryApplied) {
		if w.Newest.Meta.GetRecovery() != nil {
			ck.onEntry(w, &w.Newest, w.access.acceptedCommand(e.Changes))
		}
	})
}

func checkRestoreIsCold(w *env, state *cluster.State) {
	for v := range state.Volumes {
		if v.Search == nil && !v.Deleting {
			w.FailRun(NeverGuesses, "the restored cluster does not search the volume %s", v.Name)
		}
	}
	for n := range state.Nodes {
		if n.Host.GetInstances() > 0 {
			w.FailRun(NeverGuesses, "the restored cluster has VMs on %s", n.Name)
		}
	}
}

func isUnconfirmed(meta *logv1.Meta) bool {
	return meta.GetRecovery() != nil && !meta.Recovery.Confirmed
}

// awaitsRestore reports whether a VM must not be placed before a step of the restore.
func (w *env) awaitsRestore(vm *logv1.VM) bool {
	n := &w.Newest
	if slices.ContainsFunc(vm.Volumes, func(h *logv1.VolumeHold) bool { return n.Volumes[h.Volume].GetSearch() != nil }) {
		return true
	}
	return isUnconfirmed(n.Meta) && (w.Backup.VMByUID(vm.Uid) != nil || slices.ContainsFunc(vm.Attachments, fit.IsBridged))
}

// awaitsFirstUse reports whether a VM has not been placed since the restore, and its chosen file is on a host that was not removed.
// Even with on_host_loss replace, the VM then gets no other disk.
func awaitsFirstUse(meta *logv1.Meta, vm *logv1.VM, host *logv1.Node, v *logv1.ClusterVolume) bool {
	isUnplacedSinceRestore := vm != nil && vm.AssignmentRevision < meta.Restored
	isMember := host.GetHost() != nil && !host.Lost
	return isUnplacedSinceRestore && isMember && v.Status.GetPhase() == logv1.VolumePhase_VOLUME_PHASE_READY
}

// checkKeepsChosenDisks checks a VM that the newest entry has placed.
func checkKeepsChosenDisks(w *env, old, vm *logv1.VM) {
	n := &w.Newest
	for _, hold := range old.Volumes {
		was := w.before.Volume(hold.Volume)
		if was == nil || n.Volumes[hold.Volume].GetUid() == was.Uid {
			continue
		}
		if awaitsFirstUse(n.Meta, old, n.Nodes[was.NodeId], was) && vm.Placement.NodeId != was.NodeId {
			w.FailRun(NeverGuesses, "index %d: %s gets an empty disk in place of the chosen file of %s", n.Index, vm.Name, was.Name)
		}
	}
}

func (ck *restoresChecker) onEntry(w *env, n *newest.State, accepted *logv1.Command) {
	w.checks["restores"]++
	if isUnconfirmed(w.before.Meta()) && !isUnconfirmed(n.Meta) {
		op := accepted.GetConfirmOldOff()
		if op == nil {
			w.FailRun(NeverGuesses, "index %d: the old machines are confirmed without a request", n.Index)
		}
		ck.lacksMachine = ck.lacksMachine || !op.GetNoOtherMachines()
	}
	if op := accepted.GetRemoveNode(); op != nil && w.before.NodeByName(op.Name).GetHost().GetUnsearched() {
		ck.lacksMachine = true
	}

	for _, change := range n.ChangedVMs {
		vm := n.VMs[change.Name]
		if vm.GetPlacement() != nil && w.awaitsRestore(vm) {
			w.FailRun(NeverGuesses, "index %d: %s is placed on %s, and must wait for the restore", n.Index, vm.Name, vm.Placement.Node)
		}
		if change.Old != nil && change.Old.Placement == nil && vm.GetPlacement() != nil {
			checkKeepsChosenDisks(w, change.Old, vm)
		}
		if change.Old == nil && vm.GetPlacement() != nil && isUnconfirmed(n.Meta) {
			w.CountEvent("PlacedBeforeConfirmation")
		}
	}

	for _, change := range n.ChangedVolumes {
		if change.Old.GetSearch() != nil && change.New != nil && change.New.Search == nil {
			ck.onSearchEnd(w, change.Old, change.New, accepted.GetAcceptVolumes().GetChoices())
		}
		if change.Old == nil && change.New.GetOwner() != "" {
			onNewDisk(w, change.New)
		}
	}
}

func (ck *restoresChecker) onSearchEnd(w *env, was, is *logv1.ClusterVolume, choices []*logv1.VolumeChoice) {
	n := &w.Newest
	if isUnconfirmed(n.Meta) {
		w.FailRun(NeverGuesses, "index %d: the search for %s ends before the confirmation", n.Index, is.Name)
	}
	checkOffersNewest(w, was)

	// The orders of the lost cluster permit no deletion any more.
	delete(w.volumes.deleted, is.Uid)
	delete(w.volumes.superseded, is.Uid)
	delete(w.volumes.completeCopy, is.Uid)
	delete(w.volumes.gaveUp, is.Uid)

	i := slices.IndexFunc(choices, func(choice *logv1.VolumeChoice) bool { return choice.Name == is.Name })
	if i < 0 {
		ck.onFound(w, is)
		return
	}

	got := &logv1.VolumeChoice{Name: is.Name, NodeId: is.NodeId, Uid: is.Uid, Copy: is.Copy}
	if is.NodeId == 0 && is.Uid != was.Uid {
		got = &logv1.VolumeChoice{Name: is.Name, Empty: true}
	}
	if !logv1.Equal(got, choices[i]) || len(is.Copies) > 0 {
		w.FailRun(NeverGuesses, "index %d: the operator has chosen {%v}, and the volume is {%v}", n.Index, choices[i], is)
	}
	w.volumes.firstUID[is.Uid] = cmp.Or(w.volumes.firstUID[was.Uid], was.Uid)
	acceptChoice(w, is)
}

// onNewDisk accepts that a disk is empty which a user adds to a VM of the backup. If the lost cluster has
// added a disk of that name too, its file stays orphaned.
func onNewDisk(w *env, v *logv1.ClusterVolume) {
	key := diskKey(v.Uid, v.Owner, v.Disk)
	if w.Backup.Volume(v.Name) == nil && !v.Replaced && w.volumes.newest[key].generation < w.Generation {
		delete(w.volumes.newest, key)
	}
}

// onFound checks a volume that has become ready without an operator.
func (ck *restoresChecker) onFound(w *env, v *logv1.ClusterVolume) {
	w.CountEvent("VolumeFound")
	n := &w.Newest

	hasUnreported := slices.ContainsFunc(world.SortedValues(n.Nodes), func(node *logv1.Node) bool { return node.Host.GetUnsearched() })
	if hasUnreported || ck.lacksMachine || v.NodeId == 0 {
		w.FailRun(NeverGuesses, "index %d: the search for %s ends by itself, without a file or without all reports", n.Index, v.Name)
	}
	w.damage.onFound(w, v)
}

// checkOffersNewest checks the file that 'cluster accept-disks' shows first. replicasChecker judges the copies of sessions.
func checkOffersNewest(w *env, v *logv1.ClusterVolume) {
	last := w.volumes.newest[diskKey(v.Uid, v.Owner, v.Disk)]
	if last.uid != v.Uid || last.data == writtenInSession || w.volumes.destroyed[v.Uid] {
		return
	}

	m := last.machine
	hasReported := w.LiveHost(last.node) == m && !w.Newest.Nodes[m.ID].Host.Unsearched
	if file := m.Volumes[v.Uid]; !hasReported || file == nil || file.Arriving {
		return
	}

	offered := copies.Newest(v)
	if offered == nil {
		w.FailRun(ListsNewest, "no file of the volume %s is offered, and %s has one", v.Name, m.Name)
		return
	}
	if host := w.ByID(offered.NodeId); host != nil && offered.Report.Uid == v.Uid {
		if file := host.Volumes[v.Uid]; file != nil && dataOf(file) != last.data {
			w.FailRun(ListsNewest, "%s has the newest bytes of the volume %s, and {%v} is offered", m.Name, v.Name, offered)
		}
	}
}

// acceptChoice makes the content that an operator has chosen the newest of a volume.
func acceptChoice(w *env, v *logv1.ClusterVolume) {
	key := diskKey(v.Uid, v.Owner, v.Disk)
	delete(w.volumes.newest, key)
	delete(w.volumes.replaced, key)
	if v.NodeId == 0 {
		w.CountEvent("EmptyVolumeAccepted")
		return
	}

	w.CountEvent("FileAccepted")
	if m := w.ByID(v.NodeId); m != nil && m.Volumes[v.Uid] != nil {
		w.volumes.recordWrite(m, m.Volumes[v.Uid], dataOf(m.Volumes[v.Uid]))
	}

	now := &logv1.Incarnation{Generation: w.Generation, Index: w.Newest.Index}
	w.replicas.recovered[v.Uid] = now
	for _, file := range w.filesOf(v.Uid) {
		file.Ledger.Reset(now)
	}
	delete(w.replicas.abandoned, w.fileOf(v, &logv1.CopyID{NodeId: v.NodeId, Copy: v.Copy}))
}
