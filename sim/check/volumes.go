package check

import (
	"cmp"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/sim/world/mirrors"
	"github.com/blixard/blixard/vmm/shim"
)

// volumesChecker checks named volumes and the own disks of VMs (docs/spec/disks.md). This file has the rules for files:
//   - A guest finds the newest bytes of each volume, on any host. For an own disk that also holds across a change
//     of its uid, unless its owner has given the old volume up.
//   - A volume with a writer is open in no other guest, and no guest runs with an incomplete copy.
//   - The label of the file that a guest writes is the newest. Before a handover, the label names the target.
//   - No empty file replaces a vanished one, or an upload.
//   - A host deletes data only on request, after a move has completed a newer copy, or after the loss of the host
//     once the VM has started with a new disk.
//   - Deleted data go to the trash, unless a user has waived that. A cause that lets them go early is true.
//
// volumes_records.go has the rules for log entries, and volumes_rest.go those for a healed cluster. From the first
// session of a volume until the end of its replication, replicasChecker checks the bytes.
type volumesChecker struct {
	newest   map[string]lastWrite   // by diskKey
	replaced map[string][]lastWrite // by diskKey: the volumes that a VM has left on lost hosts since its last start

	// These maps are by the uid of a volume.
	completeCopyID  map[string]uint64            // the newest migration that has completed a copy
	lostCopyID      map[string]uint64            // the newest copy of an own disk that was shown as lost
	deleted         map[string]bool              // by a user
	purged          map[string]bool              // by a user who has waived the trash; also has the uids of such VMs
	gaveUp          map[string]bool              // its owner has let it go, so its files may be orphaned
	superseded      map[string]bool              // it was left on a lost host, and its VM has started on another
	destroyed       map[string]bool              // a fault has taken a file
	predatesRestore map[string]bool              // a restored cluster has had to locate it
	unreported      map[string]bool              // its clone was deleted before its host had reported the file
	sessionOf       map[string]uint64            // of a staged or temporary volume
	stagedWith      map[string]*logv1.RestoreKey // by the uid of a staged volume
	firstUID        map[string]string            // the uid before a restore or a renewal has put another file under the same name

	withVolumes map[string]bool        // uids of VMs that were deleted with --volumes
	ran         map[shim.Instance]bool // incarnations whose guest has run, with attempt 0

	// keptReplace has the VMs to which a revert has returned client.LossUnset after their owner chose replace.
	// The key is the name, because a backup or a client may bring that spec to a later VM with the same name.
	keptReplace map[string]bool

	originals map[*world.Machine]*world.Machine // of the clones
	// deletedOnTwin has the files whose deletion another machine with the same identity has confirmed.
	deletedOnTwin map[*world.Volume]bool

	// unwanted has the copies that hosts were still to delete when their volume was given up.
	unwanted []fileID
}

// fileID identifies one file of a volume.
type fileID struct {
	uid          string
	node, copyID uint64
}

// lastWrite is the newest content of a disk, and the file that has got it.
type lastWrite struct {
	uid     string
	data    uint64
	machine *world.Machine
	// The identity of the machine at that time.
	node, generation uint64
}

// writtenInSession stands for data that only the copies of a replicated volume have.
const writtenInSession = 1

const (
	newestBytes = "a VM sees the newest bytes that it has written to its disks"
	keepsBytes  = "the newest bytes of a disk are kept"
	newestLabel = "the newest label leads to the newest bytes"
	deletesData = "the disks of a VM are deleted with it"
	oneWriter   = "no volume is open twice"
	withVolume  = "a VM runs where its volumes are"
	stillHolds  = "what lives has its volumes"
	notEmpty    = "an empty volume never replaces data"
	noVolume    = "an incomplete copy is not used as a volume"
	keepsHost   = "a VM that waits is not taken from its host"
)

func (ck *volumesChecker) subscribe(w *env) {
	*ck = volumesChecker{
		newest:          map[string]lastWrite{},
		replaced:        map[string][]lastWrite{},
		completeCopyID:  map[string]uint64{},
		lostCopyID:      map[string]uint64{},
		deleted:         map[string]bool{},
		purged:          map[string]bool{},
		gaveUp:          map[string]bool{},
		superseded:      map[string]bool{},
		destroyed:       map[string]bool{},
		predatesRestore: map[string]bool{},
		unreported:      map[string]bool{},
		sessionOf:       map[string]uint64{},
		stagedWith:      map[string]*logv1.RestoreKey{},
		firstUID:        map[string]string{},
		withVolumes:     map[string]bool{},
		ran:             map[shim.Instance]bool{},
		keptReplace:     map[string]bool{},
		originals:       map[*world.Machine]*world.Machine{},

		deletedOnTwin: map[*world.Volume]bool{},
	}

	on(w, func(e world.EntryApplied) { ck.followReuse(w, e) })
	on(w, func(e world.EntryApplied) { ck.onEntry(w, &w.Newest, w.access.acceptedCommand(e.Changes)) })
	on(w, func(e world.MachineCloned) { ck.originals[e.Clone] = e.Clone.CloneOf })
	on(w, func(e world.GuestStarted) { ck.onGuestStart(w, e.Guest) })
	on(w, func(e world.VolumeCreated) { ck.onCreation(w, e.Machine, e.Volume) })
	on(w, func(e world.VolumeWritten) { ck.recordWrite(e.Machine, e.Volume, dataOf(e.Volume)) })
	on(w, func(e world.VolumeHandedOver) { ck.onHandover(w, e) })
	on(w, func(e world.VolumeReceived) { ck.onArrival(w, e.Machine, e.Volume) })
	on(w, func(e world.VolumeVanished) { ck.destroyed[e.UID] = true })
	on(w, func(e world.VolumeDeleted) { ck.onRemoval(w, e.Machine, e.Volume) })
	on(w, func(e world.VolumeDeleted) { ck.checkTrashed(w, e) })
	on(w, func(e world.VolumeDeleted) { ck.recordTwins(w, e.Machine, e.Volume) })
	on(w, func(e mirrors.SessionStarting) { ck.onSession(w, e.Machine, e.Volume) })
	on(w, func(e mirrors.Ending) { ck.onLastCopy(w, e.Machine, e.Volume) })
}

// diskKey identifies what a user regards as one disk. An own disk keeps its key when it gets another volume.
func diskKey(uid, owner, disk string) string {
	if owner == "" {
		return uid
	}
	return owner + "/" + disk
}

func keyOfFile(file *world.Volume) string { return diskKey(file.UID, file.Owner, file.Disk) }

func dataOf(file *world.Volume) uint64 {
	if file.HasReplicationSessions {
		return writtenInSession
	}
	return file.Data
}

func (ck *volumesChecker) recordWrite(m *world.Machine, file *world.Volume, data uint64) {
	ck.newest[keyOfFile(file)] = lastWrite{uid: file.UID, data: data, machine: m, node: m.ID, generation: m.Generation}
}

func (ck *volumesChecker) onGuestStart(w *env, guest *world.Guest) {
	w.checks["volumes"]++
	ck.ran[shim.Instance{UID: guest.Instance.UID, Generation: guest.Instance.Generation, Index: guest.Instance.Index}] = true

	for _, other := range guest.Machine.Guests {
		if other != guest && other.Dir == guest.Dir {
			w.FailRun(oneWriter, "%s: %s and %s run in one directory", guest.Machine.Name, other.Instance, guest.Instance)
		}
	}

	for _, mount := range guest.Mounts {
		ck.checkMount(w, guest, mount)
	}
	ck.checkGuestHolds(w, guest)
}

// checkMount checks a volume of a starting guest.
func (ck *volumesChecker) checkMount(w *env, guest *world.Guest, mount *logv1.VolumeConfig) {
	m := guest.Machine
	file := m.Volumes[mount.Volume.Uid]
	if file == nil {
		w.FailRun(withVolume, "%s runs on %s, and volume %s (%s) is not there", guest.Instance, m.Name, mount.Volume.Name, mount.Volume.Uid)
		return
	}
	if file.Arriving {
		w.FailRun(noVolume, "%s runs on %s with the unconfirmed copy %d of volume %s", guest.Instance, m.Name, file.CopyID, file.Name)
	}

	ck.countMount(w, guest, file)
	ck.checkData(w, m, file)
	if file.Owner == "" { // only the instances of one VM could share an own disk, and instancesChecker counts those
		checkOpenOnce(w, guest, mount)
	}
	if mount.ReadOnly {
		return
	}
	hasOneCopy := file.Blocks == nil
	if hasOneCopy && !w.isOutsideCluster(guest) {
		checkLabel(w, m, file)
	}

	ck.recordWrite(m, file, dataOf(file))
	for _, old := range ck.replaced[keyOfFile(file)] {
		// "If the VM goes back to that host before it has started elsewhere, they are orphaned" (docs/spec/disks.md).
		isBackOnOldHost := old.node == m.ID
		ck.superseded[old.uid] = !isBackOnOldHost
	}
	delete(ck.replaced, keyOfFile(file))
	delete(ck.superseded, file.UID)
}

// countMount counts the cases that a soak must reach.
func (ck *volumesChecker) countMount(w *env, guest *world.Guest, file *world.Volume) {
	hasMoved := file.CopyID == guest.Instance.Index
	last := ck.newest[keyOfFile(file)]
	switch {
	case file.Owner == "" && hasMoved:
		w.CountEvent("MigratedWithVolume")
	case file.Owner == "":
		w.CountEvent("VolumeOpened")
	case hasMoved:
		w.CountEvent("MigratedWithDisks")
	case last.uid == file.UID:
		w.CountEvent("DiskReused")
	}
}

// checkOpenOnce checks that only readers share a volume. Both hosts of a live migration have it open. A suspended guest
// keeps its files from other uses, also after its fence, but not the copies of a replicated volume on other hosts.
func checkOpenOnce(w *env, guest *world.Guest, mount *logv1.VolumeConfig) {
	w.EachGuest(func(other *world.Guest) {
		isHaltedForMove := other.Incoming != 0 || other.Dir.HandedOver != 0
		if other == guest || isHaltedForMove {
			return
		}

		file := other.Machine.Volumes[mount.Volume.Uid]
		hasOtherCopy := other.Machine != guest.Machine && (file == nil || file.Blocks != nil)
		isFenced := hasOtherCopy && w.isSuspendedForGood(other)

		for _, theirs := range other.Mounts {
			bothOnlyRead := theirs.ReadOnly && mount.ReadOnly
			if theirs.Volume.Uid == mount.Volume.Uid && !bothOnlyRead && !w.Excuses(exemption.FencedGuest, isFenced) {
				w.FailRun(oneWriter, "%s (read-only: %t) and %s (read-only: %t) have volume %s open",
					guest.Instance, mount.ReadOnly, other.Instance, theirs.ReadOnly, mount.Volume.Name)
			}
		}
	})
}

// checkData checks that a file which a host uses as the volume has the newest bytes.
func (ck *volumesChecker) checkData(w *env, machine *world.Machine, file *world.Volume) {
	last, isWritten := ck.newest[keyOfFile(file)]
	if !isWritten || last.data == dataOf(file) {
		return
	}
	if last.uid != file.UID && ck.gaveUp[last.uid] { // the owner has given up the volume that got the write
		w.Excuse(exemption.GivenUpDisk)
		return
	}
	if ck.isOldClone(machine, last) && file.Owner != "" {
		w.Excuse(exemption.OldCloneOfHost)
		return
	}

	if w.Excuses(exemption.NewerDiskWasDeleted, last.uid != file.UID && ck.wasDeletedBeforeRestore(w, last)) {
		return
	}
	w.FailRun(newestBytes, "%s uses volume %s (%s), which holds %x; %x had been written to %s on %s",
		machine.Name, file.Name, file.UID, dataOf(file), last.data, last.uid, last.machine.Name)
}

// wasDeletedBeforeRestore reports whether a user of a lost cluster has deleted the volume of a write, and no file of it is left.
func (ck *volumesChecker) wasDeletedBeforeRestore(w *env, write lastWrite) bool {
	hasFile := func(m *world.Machine) bool { return m.Volumes[write.uid] != nil }
	return write.generation < w.Generation && ck.deleted[write.uid] && !slices.ContainsFunc(w.Machines, hasFile)
}

// isOldClone reports whether a machine is a clone of the one that has got a write. A clone that gets the leases has the
// disks of an earlier moment (docs/spec/cluster.md).
func (ck *volumesChecker) isOldClone(m *world.Machine, write lastWrite) bool {
	return write.machine == ck.originals[m] && write.node == m.ID
}

// recordTwins notes that the clone of a machine, or its original, still has a file that the machine has deleted.
// The cluster takes both for one host, so it ends its request.
func (ck *volumesChecker) recordTwins(w *env, machine *world.Machine, deleted *world.Volume) {
	for _, other := range w.Machines {
		isTwin := other.CloneOf == machine || machine.CloneOf == other
		if file := other.Volumes[deleted.UID]; isTwin && file != nil {
			ck.deletedOnTwin[file] = true
		}
	}
}

// checkLabel checks that the only copy of a volume has a newer label than all files that other hosts have kept.
func checkLabel(w *env, machine *world.Machine, file *world.Volume) {
	label := file.Label()
	namesItself := slices.ContainsFunc(label.GetInSyncCopies(), func(ref *logv1.CopyRef) bool { return ref.NodeId == machine.ID && ref.CopyId == file.CopyID })
	if label.GetLastWriteEpoch() == nil || !namesItself {
		w.FailRun(newestLabel, "%s uses copy %d of volume %s with the label %v", machine.Name, file.CopyID, file.Name, label)
		return
	}

	for _, other := range w.Machines {
		theirs := other.Volumes[file.UID]
		if theirs == nil || other.ID == machine.ID {
			continue
		}

		wrote := theirs.Label().GetLastWriteEpoch()
		order := cmp.Or(cmp.Compare(label.LastWriteEpoch.Generation, wrote.GetGeneration()), cmp.Compare(label.LastWriteEpoch.Index, wrote.GetIndex()))
		if order <= 0 {
			w.FailRun(newestLabel, "%s uses volume %s with the label %v, and %s has %v",
				machine.Name, file.Name, label, other.Name, theirs.Label())
		}
	}
}

// onHandover checks that the file which stays behind shows where the volume may continue.
func (ck *volumesChecker) onHandover(w *env, e world.VolumeHandedOver) {
	file := e.Volume
	record := w.Newest.Volumes[file.Name]
	awaitsMove := func(c *logv1.VolumeCopy) bool { return c.CopyId == e.Migration && c.IsArriving() }
	mayArrive := slices.ContainsFunc(record.GetCopies(), awaitsMove)
	namesTarget := slices.ContainsFunc(file.Label().GetInSyncCopies(), func(ref *logv1.CopyRef) bool { return ref.CopyId == e.Migration })
	if mayArrive && !namesTarget {
		w.FailRun(newestLabel, "%s hands volume %s over to the move %d with the label %v",
			e.Machine.Name, file.Name, e.Migration, file.Label())
	}

	// The stale disks of a clone move like any others.
	last, isWritten := ck.newest[keyOfFile(file)]
	if isWritten && file.Owner != "" && ck.isOldClone(e.Machine, last) {
		w.Excuse(exemption.OldCloneOfHost)
		ck.recordWrite(e.Machine, file, file.Data)
	}
}

// onArrival checks a copy that its host has marked as complete, because the source may now delete its own.
func (ck *volumesChecker) onArrival(w *env, m *world.Machine, file *world.Volume) {
	ck.completeCopyID[file.UID] = max(ck.completeCopyID[file.UID], file.CopyID)
	if !ck.gaveUp[file.UID] {
		ck.checkData(w, m, file)
	}
}

// onSession checks that the copies of a volume begin with its newest bytes.
func (ck *volumesChecker) onSession(w *env, m *world.Machine, file *world.Volume) {
	if !file.HasReplicationSessions && !ck.gaveUp[file.UID] {
		ck.checkData(w, m, file)
		ck.recordWrite(m, file, writtenInSession)
	}
}

// onLastCopy checks that a replication ends with a copy that has every acknowledged write.
func (ck *volumesChecker) onLastCopy(w *env, m *world.Machine, file *world.Volume) {
	// A shrunk file counts as vanished from now on, which excuses the loss of its volume.
	fault, _ := file.Blocks.Fault()
	if fault == logv1.FileFault_FILE_FAULT_SHRUNK && !w.damage.isDamaged(file.Blocks) {
		w.FailRun(keepsBytes, "%s takes the last copy of volume %s for shrunk, although no fault has damaged it", m.Name, file.Name)
	}

	if !file.HasReplicationSessions {
		return
	}
	if why := file.Blocks.Ledger.Lacks(file.Blocks); why != "" && !w.Excuses(exemption.UnnoticedDamage, w.damage.mayLackWrites(file.Blocks)) {
		w.FailRun(newestBytes, "%s keeps the last copy of volume %s: %s", m.Name, file.Name, why)
	}
}

// onCreation checks that a host may create an empty volume.
func (ck *volumesChecker) onCreation(w *env, machine *world.Machine, file *world.Volume) {
	record := w.Newest.Volumes[file.Name]
	if record.GetUid() != file.UID {
		return
	}

	hasOtherContent := record.AwaitsContent() || record.IsCreated()
	isUploaded := (hasOtherContent && record.Owner == "") || world.IsVolumeFromBackup(file.UID)
	if isUploaded || w.VanishedVolumes[file.UID] != nil {
		w.FailRun(notEmpty, "%s creates volume %s (%s), which has vanished or is to be uploaded", machine.Name, file.Name, file.UID)
	}
}

// onRemoval checks that a host may delete a file.
func (ck *volumesChecker) onRemoval(w *env, machine *world.Machine, file *world.Volume) {
	w.checks["volumes"]++
	isOfOldCluster := machine.Generation < w.Generation
	hasRecord := w.Newest.Volumes[file.Name].GetUid() == file.UID || isOfOldCluster
	isLabelled := file.Blocks != nil

	switch {
	case file.Arriving: // the copy of a move that is not complete
	case ck.deleted[file.UID]: // a user has asked for it
	case isLabelled && hasRecord: // see replicasChecker
	case isLabelled && slices.Contains(ck.unwanted, fileID{file.UID, machine.ID, file.CopyID}): // a request from before the end of the record
	case ck.completeCopyID[file.UID] > file.CopyID:
		w.CountEvent("OldCopyRemoved")
	case ck.superseded[file.UID]:
		w.CountEvent("ReplacedDiskRemoved")
		w.Excuse(exemption.ReplacedDisk)
	case file.Owner != "" && dataOf(file) == 0: // no guest has run with the disk
		w.Excuse(exemption.DiskThatNeverRan)
	default:
		w.FailRun(keepsBytes, "%s deletes volume %s (%s) without a request, a newer copy, or a successor that has run",
			machine.Name, file.Name, file.UID)
	}
}

// KeepsInTrash is the promise about the cause and the period of a deletion.
const KeepsInTrash = "a deleted disk stays in the trash as long as its true cause requires"

// checkDeletionBegins checks the instruction with which the newest entry deletes a volume.
func (ck *volumesChecker) checkDeletionBegins(w *env, volume *logv1.ClusterVolume) {
	deletion := volume.GetDeleting()
	settings := w.Newest.Meta.GetSettings()

	periodMs := settings.GetTrashInferredMs()
	switch deletion.Cause {
	case logv1.DeletionCause_DELETION_CAUSE_PURGED:
		return
	case logv1.DeletionCause_DELETION_CAUSE_REQUESTED:
		periodMs = settings.GetTrashRequestedMs()
	}
	if deletion.KeepMs != periodMs {
		w.FailRun(KeepsInTrash, "index %d: volume %s is deleted as %s for %d ms, and the setting has %d",
			w.Newest.Index, volume.Name, deletion.Cause, deletion.KeepMs, periodMs)
	}

	isScratch := volume.Ephemeral || deletion.Cause == logv1.DeletionCause_DELETION_CAUSE_TEMPORARY
	mayHaveBeenKept := !isScratch || ck.predatesRestore[volume.Uid]
	if deletion.Disposable && mayHaveBeenKept {
		w.FailRun(KeepsInTrash, "index %d: volume %s is deleted as %s, and is not disposable", w.Newest.Index, volume.Name, deletion.Cause)
	}
}

// checkTrashed checks the instruction with which a host has deleted a file.
func (ck *volumesChecker) checkTrashed(w *env, e world.VolumeDeleted) {
	file := e.Volume
	cause := e.Deletion.GetCause()

	isTrue := false
	switch cause {
	case logv1.DeletionCause_DELETION_CAUSE_PURGED:
		isTrue = ck.purged[file.UID]
	case logv1.DeletionCause_DELETION_CAUSE_REQUESTED, logv1.DeletionCause_DELETION_CAUSE_TEMPORARY:
		isTrue = ck.deleted[file.UID]
	case logv1.DeletionCause_DELETION_CAUSE_REPLACED:
		isTrue = ck.gaveUp[file.UID]
	case logv1.DeletionCause_DELETION_CAUSE_VERIFIED_COPY: // scrubsChecker has the rule for mirrors
		isTrue = file.Blocks != nil || ck.completeCopyID[file.UID] > file.CopyID
	case logv1.DeletionCause_DELETION_CAUSE_UNVERIFIED_COPY, logv1.DeletionCause_DELETION_CAUSE_NEVER_RAN: // these causes let no file go early
		isTrue = true
	}

	hasPeriod := e.Deletion.GetKeepMs() > 0 || cause == logv1.DeletionCause_DELETION_CAUSE_PURGED
	if !isTrue || !hasPeriod {
		w.FailRun(KeepsInTrash, "%s deletes volume %s (%s) as %s, for %d ms", e.Machine.Name, file.Name, file.UID, cause, e.Deletion.GetKeepMs())
	}
}
