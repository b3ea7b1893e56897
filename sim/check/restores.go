package check

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/copies"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/sim/world/newest"
)

// restoresChecker checks the steps after the restore of a cluster (docs/spec/restore.md):
//   - The restore leaves no VM and no volume on a host. Only a request confirms the old machines.
//   - No VM is placed before the confirmation if it is old or has a bridge, and none with an unlocated or unpopulated volume.
//   - Locating ends as an operator has chosen. It ends by itself only after the confirmation, if no machine's report is missing.
//   - If a host that has reported has the newest bytes, the operator is offered those as the newest.
//
// The checkers of volumes and replicas have no rule for restores. They require the newest bytes, until this
// checker tells them that an operator has accepted another file, or an empty volume.
type restoresChecker struct {
	// In both cases, a machine that may have disks will never report.
	mayHaveOtherMachines bool   // the confirmation has not ruled out machines that the backup lacks
	removedUnreported    string // the name of the last node that was removed before its report
}

// The promises of restoresChecker.
const (
	NeverGuesses = "a restore never guesses"
	ListsNewest  = "a restore offers the newest file that its hosts have"
)

func (ck *restoresChecker) subscribe(w *env) {
	on(w, func(world.ClusterRestored) {
		*ck = restoresChecker{}
		checkRestoreIsCold(w, w.Backup)
	})
	on(w, func(e world.EntryApplied) {
		if w.Newest.Meta.GetRecovery() != nil {
			ck.onEntry(w, &w.Newest, w.access.acceptedCommand(e.Changes))
		}
	})
}

func checkRestoreIsCold(w *env, state *cluster.State) {
	for volume := range state.Volumes {
		if volume.GetLocating() == nil && !volume.IsDeleting() {
			w.FailRun(NeverGuesses, "the restored cluster does not try to locate the volume %s", volume.Name)
		}
	}
	for node := range state.Nodes {
		if node.Host.GetInstances() > 0 {
			w.FailRun(NeverGuesses, "the restored cluster has VMs on %s", node.Name)
		}
	}
}

func isUnconfirmed(meta *logv1.Meta) bool {
	return meta.GetRecovery() != nil && !meta.Recovery.Confirmed
}

// awaitsRestore reports whether a VM must not be placed before a step of the restore.
func (w *env) awaitsRestore(vm *logv1.VM) bool {
	latest := &w.Newest
	for _, hold := range vm.Volumes {
		if volume := latest.Volumes[hold.Volume]; volume.GetLocating() != nil || volume.GetPending().GetPopulateFrom() != nil {
			return true
		}
	}
	if !isUnconfirmed(latest.Meta) {
		return false
	}

	// An old machine may still run this VM, or use its address on a bridge.
	return w.Backup.VMByUID(vm.Uid) != nil || slices.ContainsFunc(vm.Attachments, fit.IsBridged)
}

// awaitsFirstUse reports whether a VM, which may be nil, has not been placed since a restore has given it a file, and has not
// lost the host of that file. Even with on_host_loss replace, the VM then gets no other disk (docs/spec/disks.md#new-disks).
func awaitsFirstUse(meta *logv1.Meta, vm *logv1.VM, host *logv1.Node, v *logv1.ClusterVolume) bool {
	isMember := host.GetHost() != nil && !host.Lost
	if vm == nil || !isMember || v.Status.GetPhase() != logv1.VolumePhase_VOLUME_PHASE_READY {
		return false
	}

	// After a restore of the cluster, only the removal of its host gives the file up.
	if vm.AssignmentRevision < meta.Restored {
		return true
	}

	// The same holds after the restore of a VM without a host.
	isJustRestored := strings.Contains(v.Uid, ".restored-") && v.Epoch.GetIndex() > vm.AssignmentRevision
	return isJustRestored && vm.Placement == nil
}

// checkKeepsChosenDisks checks a VM that the newest entry has placed.
func checkKeepsChosenDisks(w *env, old, vm *logv1.VM) {
	latest := &w.Newest
	for _, hold := range old.Volumes {
		chosen := w.before.Volume(hold.Volume)
		if chosen == nil || latest.Volumes[hold.Volume].GetUid() == chosen.Uid {
			continue
		}
		if awaitsFirstUse(latest.Meta, old, latest.Nodes[chosen.NodeId], chosen) && vm.Placement.NodeId != chosen.NodeId {
			w.FailRun(NeverGuesses, "index %d: %s gets an empty disk in place of the chosen file of %s", latest.Index, vm.Name, chosen.Name)
		}
	}
}

func (ck *restoresChecker) onEntry(w *env, latest *newest.State, accepted *logv1.Command) {
	w.checks["restores"]++
	ck.followMachines(w, accepted)

	for _, change := range latest.ChangedVMs {
		vm := latest.VMs[change.Name]
		if vm.GetPlacement() == nil {
			continue
		}

		if w.awaitsRestore(vm) {
			w.FailRun(NeverGuesses, "index %d: %s is placed on %s, and must wait for the restore", latest.Index, vm.Name, vm.Placement.Node)
		}
		if change.Old != nil && change.Old.Placement == nil {
			checkKeepsChosenDisks(w, change.Old, vm)
		}
		if change.Old == nil && isUnconfirmed(latest.Meta) {
			w.CountEvent("PlacedBeforeConfirmation")
		}
	}

	for _, change := range latest.ChangedVolumes {
		endsLocating := change.Old.GetLocating() != nil && change.New != nil && change.New.GetLocating() == nil
		if endsLocating {
			ck.onLocated(w, change.Old, change.New, accepted.GetAcceptVolumes().GetChoices())
		}
		if change.Old == nil && change.New.GetOwner() != "" {
			onNewDisk(w, change.New)
		}
	}
}

// followMachines checks the confirmation of the old machines, and records whether one of them will never report.
func (ck *restoresChecker) followMachines(w *env, accepted *logv1.Command) {
	isConfirmedNow := isUnconfirmed(w.before.Meta()) && !isUnconfirmed(w.Newest.Meta)
	if isConfirmedNow {
		confirmation := accepted.GetConfirmOldOff()
		if confirmation == nil {
			w.FailRun(NeverGuesses, "index %d: the old machines are confirmed without a request", w.Newest.Index)
		}
		if !confirmation.GetNoOtherMachines() {
			ck.mayHaveOtherMachines = true
		}
	}

	removal := accepted.GetRemoveNode()
	if removal != nil && w.before.NodeByName(removal.Name).GetHost().GetInventoryPending() {
		ck.removedUnreported = removal.Name
	}
}

// onLocated checks a volume that the newest entry has located, by the operator's choices or by itself.
func (ck *restoresChecker) onLocated(w *env, old, volume *logv1.ClusterVolume, choices []*logv1.VolumeChoice) {
	latest := &w.Newest
	if isUnconfirmed(latest.Meta) {
		w.FailRun(NeverGuesses, "index %d: locating %s ends before the confirmation", latest.Index, volume.Name)
	}
	checkOffersNewest(w, old)

	// The desired state of the lost cluster permits no deletion any more.
	delete(w.volumes.deleted, volume.Uid)
	delete(w.volumes.superseded, volume.Uid)
	delete(w.volumes.completeCopyID, volume.Uid)
	delete(w.volumes.gaveUp, volume.Uid)

	i := slices.IndexFunc(choices, func(choice *logv1.VolumeChoice) bool { return choice.Name == volume.Name })
	if i < 0 {
		ck.onFound(w, volume)
		return
	}

	got := &logv1.VolumeChoice{Name: volume.Name, NodeId: volume.NodeId, Uid: volume.Uid, CopyId: volume.CopyId}
	if volume.NodeId == 0 && volume.Uid != old.Uid {
		got = &logv1.VolumeChoice{Name: volume.Name, Empty: volume.GetPending().GetPopulateFrom() == nil, PopulateFrom: volume.GetPending().GetPopulateFrom()}
	}
	if !logv1.Equal(got, choices[i]) || len(volume.Copies) > 0 {
		w.FailRun(NeverGuesses, "index %d: the operator has chosen {%v}, and the volume is {%v}", latest.Index, choices[i], volume)
	}

	acceptChoice(w, volume)
}

// onNewDisk accepts that a disk is empty which a user adds to a VM of the backup. If the lost cluster has
// added a disk of that name too, its file stays orphaned.
func onNewDisk(w *env, v *logv1.ClusterVolume) {
	key := diskKey(v.Uid, v.Owner, v.Disk)
	last, isWritten := w.volumes.newest[key]
	wasWrittenInLostCluster := isWritten && last.generation < w.Generation
	isAdded := w.Backup.Volume(v.Name) == nil && !v.IsReplaced()
	if isAdded && wasWrittenInLostCluster {
		w.Excuse(exemption.DiskAddedTwice)
		delete(w.volumes.newest, key)
	}
}

// onFound checks a volume that has become ready without an operator.
func (ck *restoresChecker) onFound(w *env, volume *logv1.ClusterVolume) {
	w.CountEvent("VolumeFound")
	latest := &w.Newest

	ends := fmt.Sprintf("index %d: locating %s ends by itself", latest.Index, volume.Name)
	for _, node := range world.SortedValues(latest.Nodes) {
		if node.Host.GetInventoryPending() {
			w.FailRun(NeverGuesses, "%s, although the node %s has not reported its disks yet", ends, node.Name)
		}
	}
	if ck.removedUnreported != "" {
		w.FailRun(NeverGuesses, "%s, although the node %s was removed before it reported its disks", ends, ck.removedUnreported)
	}
	if ck.mayHaveOtherMachines {
		w.FailRun(NeverGuesses, "%s, although the confirmation has not ruled out machines that the backup lacks", ends)
	}
	if volume.NodeId == 0 {
		w.FailRun(NeverGuesses, "%s, without a file", ends)
	}
	w.damage.onFound(w, volume)
}

// checkOffersNewest checks the file that 'cluster accept-disks' shows first. replicasChecker judges the copies of replication sessions.
func checkOffersNewest(w *env, volume *logv1.ClusterVolume) {
	last := w.volumes.newest[diskKey(volume.Uid, volume.Owner, volume.Disk)]
	if last.uid != volume.Uid || last.data == writtenInSession || w.volumes.destroyed[volume.Uid] {
		return
	}

	machine := last.machine
	hasReported := w.LiveHost(last.node) == machine && !w.Newest.Nodes[machine.ID].Host.InventoryPending
	file := machine.Volumes[volume.Uid]
	if !hasReported || file == nil || file.Arriving {
		return
	}

	offered := copies.Newest(volume)
	if offered == nil {
		w.FailRun(ListsNewest, "no file of the volume %s is offered, and %s has one", volume.Name, machine.Name)
		return
	}

	host := w.ByID(offered.NodeId)
	if host == nil || offered.Report.Uid != volume.Uid {
		return
	}
	if offeredFile := host.Volumes[volume.Uid]; offeredFile != nil && dataOf(offeredFile) != last.data {
		w.FailRun(ListsNewest, "%s has the newest bytes of the volume %s, and {%v} is offered", machine.Name, volume.Name, offered)
	}
}

// acceptChoice makes the content that an operator has chosen the newest of a volume.
func acceptChoice(w *env, volume *logv1.ClusterVolume) {
	w.Excuse(exemption.AcceptedDisk)
	key := diskKey(volume.Uid, volume.Owner, volume.Disk)
	delete(w.volumes.newest, key)
	delete(w.volumes.replaced, key)
	if volume.GetPending().GetPopulateFrom() != nil {
		w.CountEvent("BackupAccepted")
		return
	}
	if volume.NodeId == 0 {
		w.CountEvent("EmptyVolumeAccepted")
		return
	}

	w.CountEvent("FileAccepted")
	if machine := w.ByID(volume.NodeId); machine != nil && machine.Volumes[volume.Uid] != nil {
		file := machine.Volumes[volume.Uid]
		w.volumes.recordWrite(machine, file, dataOf(file))
	}

	now := &logv1.Incarnation{Generation: w.Generation, Index: w.Newest.Index}
	w.replicas.recovered[volume.Uid] = now
	w.Replicator.AbandonWrites(volume.Uid, now)
	delete(w.replicas.abandoned, w.writerFileOf(volume))
}
