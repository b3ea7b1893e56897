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
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/sim/world/mirrors"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// replicasChecker checks replicated volumes:
//   - Each sector of each in-sync copy has its last acknowledged value or a later one, whatever its cache loses.
//     That includes what a guest could read at its start.
//   - A replication session finds all that earlier ones have acknowledged, also after it has opened.
//   - Whichever hosts would report to a restored cluster, it would choose no other copy.
//   - Only an in-sync copy becomes the writer, unless a user has requested a recovery. The old writer's file is then kept.
//   - A guest uses only the writer's copy, and a volume has one guest that writes.
//   - A snapshot replaces a file only while no other copy is in sync.
//   - A copy is retired only if enough others are in sync, and no in-sync copy is deleted. A VM keeps a host that can take over.
//   - VM.copy_nodes are the hosts that have in-sync copies of all data of the VM.
//
// copyMismatch has what must hold at rest.
type replicasChecker struct {
	records   map[string]*logv1.ClusterVolume // by name, before the change
	versions  []*logv1.ClusterVolume          // of the replicated volumes in the last entry, before each change
	abandoned map[*blocks.Copy]bool           // the complete files that a recovery has passed over
	recovered map[string]*logv1.Incarnation   // by uid: the entry of the last recovery
	triedAt   map[string]int64                // by uid: the last call of checkRestores
}

const (
	inSyncHasWrites       = "an in-sync copy has every acknowledged write"
	opensCurrent          = "a session finds every acknowledged write"
	restoresNewer         = "a restore chooses an in-sync copy"
	restoresAlone         = "a snapshot replaces a disk only without in-sync mirrors"
	startsInSync          = "a VM starts only from an in-sync copy"
	oneReplicationSession = "a disk has one writer"
	keepsCopies           = "the old copy goes last"
	keepsWriter           = "a recovery keeps the old writer's file"
	knowsCopies           = "a VM's copy_nodes are those of its disks"
)

func (ck *replicasChecker) subscribe(w *env) {
	*ck = replicasChecker{
		abandoned: map[*blocks.Copy]bool{},
		recovered: map[string]*logv1.Incarnation{},
		triedAt:   map[string]int64{},
	}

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
	on(w, w.checkSingleWriter)
	on(w, w.checkReplacedAlone)
	on(w, func(e world.VolumeDeleted) { ck.onRemoval(w, e.Machine, e.Volume) })
}

// checkReplacedAlone checks that a snapshot replaces an in-sync copy only if it is the only one.
func (w *env) checkReplacedAlone(e mirrors.Replaced) {
	w.CountEvent("VolumeRestored")
	volume := w.Newest.Volumes[e.Volume.Name]
	if volume.GetUid() != e.Volume.UID {
		return
	}

	if inSync := inSyncCopies(volume); len(inSync) > 1 && isInSyncOn(volume, e.Machine.ID) {
		w.FailRun(restoresAlone, "%s replaces its file of volume %s, whose in-sync copies are %v", e.Machine.Name, volume.Name, inSync)
	}
}

func writerRef(v *logv1.ClusterVolume) *logv1.CopyRef {
	return &logv1.CopyRef{NodeId: v.NodeId, CopyId: v.CopyId}
}
func copyRef(c *logv1.VolumeCopy) *logv1.CopyRef {
	return &logv1.CopyRef{NodeId: c.NodeId, CopyId: c.CopyId}
}

// inSyncCopies returns the copies that the cluster counts as in sync, the writer's first.
func inSyncCopies(volume *logv1.ClusterVolume) (refs []*logv1.CopyRef) {
	if volume.GetReplication() == nil || volume.NodeId == 0 {
		return nil
	}
	if !isLostVolume(volume) {
		refs = append(refs, writerRef(volume))
	}
	for _, c := range volume.Copies {
		if c.GetMirror().IsInSync() {
			refs = append(refs, copyRef(c))
		}
	}
	return refs
}

func isInSyncOn(v *logv1.ClusterVolume, node uint64) bool {
	return slices.ContainsFunc(inSyncCopies(v), func(ref *logv1.CopyRef) bool { return ref.NodeId == node })
}

// fileOf returns the labelled file of a copy, or nil.
func (w *env) fileOf(volume *logv1.ClusterVolume, ref *logv1.CopyRef) *blocks.Copy {
	machine := w.ByID(ref.NodeId)
	if machine == nil {
		return nil
	}
	file := machine.Volumes[volume.Uid]
	if file == nil || file.CopyID != ref.CopyId {
		return nil
	}
	return file.Blocks
}

// holders returns the members that have a labelled file of a volume.
func (w *env) holders(v *logv1.ClusterVolume) (list []*world.Machine) {
	for _, m := range w.Machines {
		file := m.Volumes[v.Uid]
		if file != nil && file.Blocks != nil && w.LiveHost(m.ID) == m {
			list = append(list, m)
		}
	}
	return list
}

// checkFiles checks the files of a volume on all hosts.
func (ck *replicasChecker) checkFiles(w *env, volume *logv1.ClusterVolume) {
	w.checks["replicas"]++
	for _, ref := range inSyncCopies(volume) {
		checkInSyncFile(w, volume, ref)
	}

	holders := w.holders(volume)
	hasOutdatedFile := false
	for _, machine := range holders {
		file := machine.Volumes[volume.Uid].Blocks
		if ck.abandoned[file] && isMirrorSince(file, ck.recovered[volume.Uid]) {
			w.FailRun(keepsWriter, "%s receives writes for its file of volume %s", machine.Name, volume.Name)
		}
		if !hasOutdatedFile && file.Label.LastWriteEpoch != nil {
			hasOutdatedFile = file.Ledger.Lacks(file) != ""
		}
	}

	// A restore can choose wrongly only if a file is outdated. The search is slow, so it runs at most once a second.
	isReplicated := volume.Replication != nil && !volume.IsDeleting()
	isDue := w.Now-ck.triedAt[volume.Uid] > int64(time.Second)
	if hasOutdatedFile && isReplicated && isDue {
		ck.triedAt[volume.Uid] = w.Now
		ck.checkRestores(w, volume, holders)
	}
}

// checkInSyncFile checks that an in-sync copy has all acknowledged writes, unless a fault has taken some or the whole file.
func checkInSyncFile(w *env, volume *logv1.ClusterVolume, ref *logv1.CopyRef) {
	file := w.fileOf(volume, ref)
	if file == nil || volume.IsDeleting() || w.Excuses(exemption.UnnoticedDamage, w.damage.mayLackWrites(file)) {
		return
	}

	machine := w.ByID(ref.NodeId)
	switch {
	case machine.Volumes[volume.Uid].HasReplicationSessions && file.Ledger.Lacks(file) != "":
		w.FailRun(inSyncHasWrites, "index %d: volume %s on %s: %s", w.Newest.Index, volume.Name, machine.Name, file.Ledger.Lacks(file))
	case file.Label.Partial:
		w.FailRun(inSyncHasWrites, "index %d: volume %s on %s is in sync, and its label is partial",
			w.Newest.Index, volume.Name, machine.Name)
	}
}

// isMirrorSince reports whether a file has accepted a replication session that is newer than its own last one as a writer, and than an epoch.
func isMirrorSince(file *blocks.Copy, epoch *logv1.Incarnation) bool {
	session := file.Label.Session
	return replica.CompareEpochs(session, file.Label.LastWriteEpoch) > 0 && replica.CompareEpochs(session, epoch) > 0
}

// checkRestores locates a volume as a restored cluster would, with each subset of the files, as if the others had been deleted.
func (ck *replicasChecker) checkRestores(w *env, volume *logv1.ClusterVolume, holders []*world.Machine) {
	for bits := 1; bits < 1<<len(holders); bits++ {
		var subset []*world.Machine
		for i, machine := range holders {
			if bits&(1<<i) != 0 {
				subset = append(subset, machine)
			}
		}
		ck.checkRestore(w, volume, subset)
	}
}

// checkRestore checks the copy that a restored cluster would choose by itself among the files on some machines.
func (ck *replicasChecker) checkRestore(w *env, volume *logv1.ClusterVolume, machines []*world.Machine) {
	// The backup is from just after the last recovery, because a subset may lack each file that has a trace of that.
	unlocated := &logv1.ClusterVolume{Uid: volume.Uid, Epoch: ck.recovered[volume.Uid], State: &logv1.ClusterVolume_Locating{Locating: &logv1.LocateState{}}}
	if unlocated.Epoch != nil {
		w.Excuse(exemption.RecoveryWithoutTrace)
	}

	for _, machine := range machines {
		file := machine.Volumes[volume.Uid]
		if w.Excuses(exemption.RestoreBelievesLabels, w.damage.hasGoneBack(file.Blocks)) {
			return
		}
		report := &logv1.VolumeReport{Uid: volume.Uid, CopyId: file.CopyID, Label: file.Label()}
		unlocated.GetLocating().Found = append(unlocated.GetLocating().Found, &logv1.FoundCopy{NodeId: machine.ID, Report: report})
	}
	if copies.WhyInDoubt(unlocated) != "" { // an operator would have to choose
		return
	}

	host := w.ByID(copies.Newest(unlocated).NodeId)
	chosen := host.Volumes[volume.Uid].Blocks
	if lack := chosen.Ledger.Lacks(chosen); lack != "" && !w.Excuses(exemption.UnnoticedDamage, w.damage.mayLackWrites(chosen)) {
		w.FailRun(restoresNewer, "volume %s on %s would be chosen among %v: %s", volume.Name, host.Name, unlocated.GetLocating().Found, lack)
	}
}

func (ck *replicasChecker) onEntry(w *env, latest *newest.State, entry []cluster.Change) {
	ck.versions = nil
	for i := range entry {
		if name, ok := entry[i].Volume(); ok {
			volume, _ := entry[i].Record.(*logv1.ClusterVolume)
			ck.onRecord(w, ck.records[name], volume, w.access.acceptedCommand(entry))
			ck.records[name] = volume
		}
	}

	for _, old := range ck.versions {
		if volume := latest.Volumes[old.Name]; volume != nil {
			ck.checkFiles(w, volume)
		}
	}

	// The change of a replicated volume may affect VMs that the entry has not changed.
	if len(ck.versions) > 0 {
		for _, vm := range world.SortedValues(latest.VMs) {
			w.checkCopyNodes(latest, vm)
			w.checkSameCopyCount(vm)
		}
	}
	for _, change := range latest.ChangedVMs {
		w.checkCopyNodes(latest, latest.VMs[change.Name])
		w.checkSameCopyCount(latest.VMs[change.Name])
	}
}

// onRecord checks one change of the record under a volume's name. Both versions may be nil.
func (ck *replicasChecker) onRecord(w *env, old, volume *logv1.ClusterVolume, accepted *logv1.Command) {
	if old == nil || volume == nil {
		return
	}

	if old.Uid != volume.Uid {
		isSameOwnDisk := old.Owner != "" && old.Owner == volume.Owner
		if isSameOwnDisk && old.GetLocating() == nil { // restoresChecker checks how a volume is located
			ck.onRenewal(w, old, accepted)
		}
		return
	}

	w.checkFewerCopies(old, volume, accepted)
	if volume.Replication != nil && !volume.IsDeleting() {
		ck.checkWriter(w, old, volume, accepted)
		checkRetirements(w, old, volume)
		ck.versions = append(ck.versions, old)
	}

	// One change can complete a recovery, and end the replication.
	endsReplication := old.Replication != nil && volume.Replication == nil
	if endsReplication && volume.NodeId != 0 && !volume.IsDeleting() {
		ck.checkWriter(w, old, volume, accepted)
	}
}

// checkWriter checks that a replicated volume gets a writer that is in sync, or that a user has named for a recovery.
func (ck *replicasChecker) checkWriter(w *env, old, volume *logv1.ClusterVolume, accepted *logv1.Command) {
	index := w.Newest.Index
	source := old.Replication.GetRecoverFrom()
	nextSource := volume.Replication.GetRecoverFrom()
	beginsRecovery := nextSource != 0 && nextSource != source
	if beginsRecovery && w.Newest.Nodes[nextSource].GetName() != accepted.GetRecoverVolume().GetFrom() {
		w.FailRun(startsInSync, "index %d: volume %s is recovered from node %d without a request", index, volume.Name, nextSource)
	}

	isSourceOutdated := !isInSyncOn(old, source)
	hasNewWriter := old.NodeId != 0 && volume.NodeId != old.NodeId
	if !hasNewWriter {
		// A user may also accept the outdated file of the writer itself.
		recoversFromWriter := source != 0 && source == old.NodeId
		if recoversFromWriter && isSourceOutdated && !isLostVolume(volume) {
			ck.onRecovery(w, old, volume)
		}
		return
	}

	switch {
	case volume.NodeId == source && isSourceOutdated:
		ck.onRecovery(w, old, volume)
	case isInSyncOn(old, volume.NodeId):
		w.CountEvent("CopyPromoted")
	default:
		w.FailRun(startsInSync, "index %d: node %d becomes the writer of volume %s, and was not among the in-sync copies %v",
			index, volume.NodeId, volume.Name, inSyncCopies(old))
	}
}

// checkRetirements checks the existing copies that a change of a replicated volume retires or removes.
func checkRetirements(w *env, old, volume *logv1.ClusterVolume) {
	isRetiring := func(ref *logv1.CopyRef) bool { return copies.On(volume, ref.NodeId).GetMirror().GetRetiring() }
	staying := slices.DeleteFunc(inSyncCopies(volume), isRetiring)

	for _, record := range volume.Copies {
		oldMirror := copies.On(old, record.NodeId).GetMirror()
		beginsToRetire := record.GetMirror().GetRetiring() && !oldMirror.GetRetiring()
		if !beginsToRetire && !record.IsRemoving() {
			continue
		}
		if !oldMirror.IsCreated() || w.fileOf(volume, copyRef(record)) == nil { // no data is given up
			continue
		}

		w.CountEvent("CopyRetired")
		removesInSyncCopy := record.IsRemoving() && oldMirror.IsInSync()
		if len(staying) < int(volume.Spec.CopyCount) || removesInSyncCopy {
			w.FailRun(keepsCopies, "index %d: volume %s needs %d copies, has %v, and gives up that on node %d",
				w.Newest.Index, volume.Name, volume.Spec.CopyCount, staying, record.NodeId)
		}
		if !record.IsRemoving() {
			w.checkKeepsTakeover(volume, record.NodeId)
		}
	}
}

// checkKeepsTakeover checks that a retired copy is not on the only host that could take over the VM of a volume.
func (w *env) checkKeepsTakeover(volume *logv1.ClusterVolume, retired uint64) {
	latest := &w.Newest
	wantsOneCopy := func(hold *logv1.VolumeHold) bool { return latest.Volumes[hold.Volume].GetSpec().GetCopyCount() < 2 }

	for _, vm := range world.SortedValues(latest.VMs) {
		usesWriter := newest.Holds(vm, volume) && vm.Placement.GetNodeId() == volume.NodeId
		if !usesWriter || vm.Deallocated || vm.Deleting {
			continue
		}

		isOnlyStandby := slices.Equal(expectedCopyNodes(latest, vm), []uint64{retired})
		if isOnlyStandby && !slices.ContainsFunc(vm.Volumes, wantsOneCopy) {
			w.FailRun(keepsCopies, "index %d: volume %s gives up its copy on node %d, and no other host has all disks of %s",
				latest.Index, volume.Name, retired, vm.Name)
		}
	}
}

// onRecovery accepts the loss of all writes so far.
func (ck *replicasChecker) onRecovery(w *env, old, volume *logv1.ClusterVolume) {
	w.CountEvent("VolumeRecovered")
	w.Excuse(exemption.RecoveredVolume)
	w.damage.forgetHistory(w, volume.Uid)
	ck.recovered[volume.Uid] = &logv1.Incarnation{Generation: w.Generation, Index: w.Newest.Index}

	for _, machine := range w.holders(volume) {
		file := machine.Volumes[volume.Uid].Blocks
		file.Ledger.Reset(ck.recovered[volume.Uid])

		// A complete third copy is kept too, because it may be newer than the chosen one (docs/spec/copies.md).
		mirror := copies.On(old, machine.ID).GetMirror()
		isComplete := machine.ID == old.NodeId || (mirror.IsCreated() && !mirror.Partial)
		if !isComplete || machine.ID == volume.NodeId {
			continue
		}

		ck.abandoned[file] = true
		if c := copies.On(volume, machine.ID); c != nil && c.CopyId == machine.Volumes[volume.Uid].CopyID {
			w.FailRun(keepsWriter, "index %d: the file of volume %s on %s is not orphaned", w.Newest.Index, volume.Name, machine.Name)
		}
	}
}

// onRenewal checks that a VM's own volume is replaced by an empty one only on request, and without an in-sync copy.
func (ck *replicasChecker) onRenewal(w *env, old *logv1.ClusterVolume, accepted *logv1.Command) {
	w.CountEvent("VolumeGivenUp")
	ck.recovered[old.Uid] = &logv1.Incarnation{Generation: w.Generation, Index: w.Newest.Index}
	if len(accepted.GetPower().GetNewDisks()) == 0 || len(inSyncCopies(old)) > 0 {
		w.FailRun(startsInSync, "index %d: volume %s, whose in-sync copies are %v, is replaced by an empty one",
			w.Newest.Index, old.Name, inSyncCopies(old))
	}
}

// onRemoval checks the deletion of a labelled file whose volume no user has deleted.
func (ck *replicasChecker) onRemoval(w *env, machine *world.Machine, file *world.Volume) {
	if file.Blocks == nil || w.volumes.deleted[file.UID] {
		return
	}

	isThisFile := func(ref *logv1.CopyRef) bool { return ref.NodeId == machine.ID && ref.CopyId == file.CopyID }
	switch {
	case ck.abandoned[file.Blocks]:
		w.FailRun(keepsWriter, "%s deletes its file of volume %s", machine.Name, file.Name)
	case slices.ContainsFunc(inSyncCopies(w.Newest.Volumes[file.Name]), isThisFile):
		w.FailRun(keepsCopies, "%s deletes its copy of volume %s, which is in sync", machine.Name, file.Name)
	}
}

// checkCopyNodes compares VM.copy_nodes with the in-sync copies. The VM may be nil.
func (w *env) checkCopyNodes(latest *newest.State, vm *logv1.VM) {
	if vm == nil {
		return
	}
	hasMirrors := len(vm.Volumes) > 0 && len(latest.Volumes[vm.Volumes[0].Volume].GetCopies()) > 0
	if !hasMirrors && len(vm.CopyNodes) == 0 {
		return
	}

	isRemoved := func(id uint64) bool { return latest.Nodes[id] == nil }
	got := slices.DeleteFunc(slices.Clone(vm.CopyNodes), isRemoved)
	if want := expectedCopyNodes(latest, vm); !slices.Equal(got, want) && !w.excusesVMTask(cluster.CopiesTask, vm.Name) {
		w.FailRun(knowsCopies, "index %d: %s has %v, want %v", latest.Index, vm.Name, vm.CopyNodes, want)
	}
}

// expectedCopyNodes returns the other hosts on which a VM could write an in-sync copy of each of its volumes.
func expectedCopyNodes(latest *newest.State, vm *logv1.VM) (ids []uint64) {
	if len(vm.Volumes) == 0 || record.IsTiedByShare(vm) {
		return nil
	}

	for _, node := range world.SortedValues(latest.Nodes) {
		isLacking := func(hold *logv1.VolumeHold) bool {
			return hold.ReadOnly || !isInSyncOn(latest.Volumes[hold.Volume], node.Id)
		}
		if node.Id != vm.Placement.GetNodeId() && !slices.ContainsFunc(vm.Volumes, isLacking) {
			ids = append(ids, node.Id)
		}
	}
	return ids
}

// checkUsesWriters checks that a guest starts with the writer's copy of each replicated volume.
func (w *env) checkUsesWriters(guest *world.Guest) {
	for _, mount := range guest.Mounts {
		volume := w.Newest.Volumes[mount.Volume.Name]
		file := guest.Machine.Volumes[mount.Volume.Uid]
		isReplicated := file != nil && volume != nil && volume.Uid == file.UID && volume.Replication != nil
		if !isReplicated || w.isOutsideCluster(guest) {
			continue
		}

		if volume.NodeId != guest.Machine.ID || volume.CopyId != file.CopyID {
			w.FailRun(startsInSync, "%s runs on %s with copy %d of volume %s, whose in-sync copies are %v",
				guest.Instance, guest.Machine.Name, file.CopyID, volume.Name, inSyncCopies(volume))
		}
	}
}

// checkSingleWriter checks that no other guest may write the volume of a new replication session.
func (w *env) checkSingleWriter(e mirrors.SessionStarting) {
	if e.Guest == nil {
		return
	}
	for _, machine := range w.Machines {
		if file := machine.Volumes[e.Volume.UID]; file != nil && hasWritingGuest(file) {
			w.FailRun(oneReplicationSession, "%s begins a session of volume %s for %s, while a guest writes on %s",
				e.Machine.Name, file.Name, e.Guest.Instance, machine.Name)
		}
	}
}

// hasWritingGuest reports whether a file has a replication session whose guest may write.
func hasWritingGuest(file *world.Volume) bool {
	if file.Blocks == nil || file.Blocks.Session == nil {
		return false
	}
	guest := file.Blocks.Session.Guest
	return guest != nil && guest.MayWrite()
}
