package cluster

import (
	"slices"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
)

// A host reports all its files as an inventory. The leader compares that with the state, and logs only the differences.

// UnrecordedVolumes returns the differences between a host's inventory and the state, or nil if they
// agree. The leader proposes them for applyInventoryDelta.
func (s *State) UnrecordedVolumes(node uint64, inv *logv1.VolumeInventory) *logv1.InventoryDelta {
	return s.UnrecordedVolumesAt(node, inv, s.meta.LoggedTime)
}

// UnrecordedVolumesAt is UnrecordedVolumes at a later logged time, at which the checkpoint of a replication session may be due.
func (s *State) UnrecordedVolumesAt(node uint64, inv *logv1.VolumeInventory, now uint64) *logv1.InventoryDelta {
	host := s.Node(node).GetHost()
	if inv == nil || host == nil {
		return nil
	}
	if inv.Sequence <= host.VolumeSequence { // a late inventory must not undo a newer one
		return nil
	}

	view := s.copyView()
	view.Now = now
	delta := &logv1.InventoryDelta{Revision: inv.Revision, Sequence: inv.Sequence}
	isListed := make(map[string]bool, len(inv.Volumes)) // by uid: the inventory has a report about the recorded file
	namesakes := map[string]int{}
	for _, report := range inv.Volumes {
		volume := s.VolumeByUID(report.Uid)

		// The number of recorded orphans is limited. But decisions depend on the files of known and unlocated
		// volumes, so unknown files must not displace them.
		_, isRepeated := isListed[report.Uid]
		isKnown := volume != nil && !isRepeated
		if volume == nil && s.UnlocatedVolumeFor(report) != nil {
			namesakes[report.Name]++
			isKnown = namesakes[report.Name] <= maxNamesakes
		}
		hasRoom := isKnown || len(delta.Orphans) < s.retention.Orphans

		// If the task is set aside, the file must still count. Otherwise a restore could choose an older one of another host.
		verdict := volumeReportVerdict{isOrphan: volume == nil || volume.GetLocating() != nil}
		s.runTask(task{kind: ReportTask, volume: volume.GetName()}, func() { verdict = judgeVolumeReport(view, node, volume, report, inv.Revision) })
		if verdict.isOrphan && !report.Absent && hasRoom {
			delta.Orphans = append(delta.Orphans, report)
		}
		if verdict.isChanged {
			delta.Changed = append(delta.Changed, report)
		}
		if verdict.isGone {
			delta.Gone = append(delta.Gone, report.Uid)
		}
		isListed[report.Uid] = !isOtherThanDeletedFile(volume, node, report)
	}
	delta.Gone = append(delta.Gone, s.goneByOmission(node, isListed, inv.Revision)...)

	// The unlocated volumes of a restored cluster wait for the host's inventory, even if that changes nothing.
	isSameReport := func(a, b *logv1.VolumeReport) bool { return logv1.Equal(a, b) }
	hasSameOrphans := slices.EqualFunc(delta.Orphans, host.OrphanVolumes, isSameReport)
	hasChanges := !hasSameOrphans || len(delta.Changed) > 0 || len(delta.Gone) > 0
	if !hasChanges && !host.InventoryPending {
		return nil
	}
	return delta
}

// volumeReportVerdict is what the report of one file means for the state.
type volumeReportVerdict struct {
	isChanged bool // the record of the volume must change
	isGone    bool // the host has removed its copy, as requested
	isOrphan  bool // the file, if it exists, is not the one that the state expects on the host
}

// judgeVolumeReport compares the report of a file on a node with the volume that has its uid, which may be nil. revision is
// that of the desired state which the host had.
func judgeVolumeReport(view copies.View, node uint64, volume *logv1.ClusterVolume, report *logv1.VolumeReport, revision uint64) volumeReportVerdict {
	var verdict volumeReportVerdict

	// Another file in the place of a mirror is an orphan, so that no mirror is planned there again.
	hostCopy := copies.On(volume, node)
	isMirror := hostCopy != nil && volume.Replication != nil
	verdict.isOrphan = isMirror && copies.IsOtherFile(hostCopy, report)

	changesReplication := observeCopy(view, node, report, revision) != nil
	switch {
	case changesReplication:
		verdict.isChanged = true
	case hostCopy != nil:
		hasDesiredState := revision >= volume.DesiredRevision
		verdict.isGone = hasDesiredState && copyGone(hostCopy, report)
	case volume == nil || volume.NodeId != node:
		verdict.isOrphan = true
	case !copies.IsStaleReport(volume, report, revision):
		verdict.isChanged = changesVolume(volume, report)
	}
	return verdict
}

// copyGone reports whether r shows that a copy marked for removal no longer exists. An arriving copy
// that became a full volume counts as gone, and remains as an orphan. This case arises after a
// restore from a backup made during the migration.
func copyGone(c *logv1.VolumeCopy, r *logv1.VolumeReport) bool {
	if !c.IsRemoving() {
		return false
	}

	becameVolume := c.NeverArrived() && !r.Arriving
	return r.Absent || r.CopyId != c.CopyId || becameVolume
}

// confirmsArrival reports whether r confirms a migrated volume on its new host, while an old
// copy waits for that.
func confirmsArrival(v *logv1.ClusterVolume, r *logv1.VolumeReport) bool {
	isUnread := r.Error != "" && r.SizeMib == 0 // a host reports the size of each file that it can open
	isComplete := !r.Absent && !r.Arriving && !isUnread && r.Fault != logv1.FileFault_FILE_FAULT_SHRUNK
	return isComplete && r.CopyId == v.CopyId && slices.ContainsFunc(v.Copies, (*logv1.VolumeCopy).IsOld)
}

// isOtherThanDeletedFile reports whether a node has another copy of a volume than the one that it is to delete, as it
// may after a restore. The deletion then counts as complete, and the file is orphaned.
func isOtherThanDeletedFile(volume *logv1.ClusterVolume, node uint64, report *logv1.VolumeReport) bool {
	isToDelete := volume.IsDeleting() && volume.NodeId == node
	return isToDelete && !report.Absent && report.CopyId != volume.CopyId
}

// goneByOmission returns the uids of the copies and volumes of a node that are gone, because its inventory at a revision
// does not list them.
func (s *State) goneByOmission(node uint64, isListed map[string]bool, revision uint64) (uids []string) {
	s.CopiesOn(node, func(volume *logv1.ClusterVolume, hostCopy *logv1.VolumeCopy) bool {
		if !isListed[volume.Uid] && hasGotRemovalRequest(volume, hostCopy, revision) {
			uids = append(uids, volume.Uid)
		}
		return true
	})

	s.VolumesOn(node, func(volume *logv1.ClusterVolume) bool {
		if !isListed[volume.Uid] && absenceMatters(volume, revision) {
			uids = append(uids, volume.Uid)
		}
		return true
	})
	return uids
}

// hasGotRemovalRequest reports whether the desired state at a revision tells a host to remove its copy. With an older one, the
// host may still create the file.
func hasGotRemovalRequest(volume *logv1.ClusterVolume, hostCopy *logv1.VolumeCopy, revision uint64) bool {
	return hostCopy.IsRemoving() && revision >= volume.DesiredRevision
}

// absenceMatters reports whether the state must change because a volume is absent from an inventory
// at the given desired revision. Either its deletion is complete, or it existed and is now lost.
func absenceMatters(volume *logv1.ClusterVolume, revision uint64) bool {
	// Until the host has got the request to delete the volume, it may still create the file.
	if volume.IsDeleting() {
		mark.ReachIf(revision < volume.DesiredRevision, "volumes: a deleted volume is absent before its host has the desired state")
		return revision >= volume.DesiredRevision
	}

	// The volume may have come to the host after the inventory.
	if copies.IsStaleInventory(volume, revision) {
		mark.ReachIf(volume.IsCreated(), "volumes: an outdated inventory lacks a volume that has data")
		return false
	}
	return volume.IsCreated() && !isLostOnItsHost(volume)
}

// isLostOnItsHost is like isLost, but false for a plain disk that was lost on the source of a move, until the target
// has reported it. Only that report decides what becomes of the old copy, and lets the move end.
func isLostOnItsHost(volume *logv1.ClusterVolume) bool {
	awaitsTarget := isPlainDisk(volume) && slices.ContainsFunc(volume.Copies, (*logv1.VolumeCopy).IsOld)
	return isLost(volume) && !awaitsTarget
}

// showsCreation reports whether a pending volume has got its file, according to its host's report.
func showsCreation(volume *logv1.ClusterVolume, report *logv1.VolumeReport) bool {
	// A host reports such a disk as absent only if a start has created it.
	isCreatedByStart := isPlainDisk(volume) && volume.AwaitsContent()
	return volume.GetPending() != nil && (!report.Absent || isCreatedByStart)
}

// changesVolume reports whether the report of its host changes the record of a volume.
func changesVolume(volume *logv1.ClusterVolume, report *logv1.VolumeReport) bool {
	hasOtherStatus := !logv1.Equal(reportedStatus(volume, report), volume.Status)
	return hasOtherStatus || showsCreation(volume, report) || confirmsArrival(volume, report)
}

// reportedStatus returns the status that a volume has according to its host's report.
func reportedStatus(volume *logv1.ClusterVolume, report *logv1.VolumeReport) *logv1.VolumeStatus {
	status := &logv1.VolumeStatus{
		Phase:   logv1.VolumePhase_VOLUME_PHASE_READY,
		SizeMib: report.SizeMib,
		Message: report.Error,
		Fault:   report.Fault,
	}
	if volume.Spec.Format == logv1.VolumeFormat_VOLUME_FORMAT_DIRECTORY { // its size is only a reservation
		status.SizeMib = volume.Spec.SizeMib
	}

	hasExisted := volume.IsCreated() || showsCreation(volume, report)
	isUnidentified := report.Error != "" && report.Name == "" && report.CopyId == 0 // the host can't read the record of the file
	lacksFile := report.Absent || (report.CopyId != volume.CopyId && !isUnidentified)
	lacksData := report.Fault == logv1.FileFault_FILE_FAULT_SHRUNK || report.Fault == logv1.FileFault_FILE_FAULT_OUTDATED
	switch {
	case volume.IsDeleting():
		status.Phase = logv1.VolumePhase_VOLUME_PHASE_DELETING
		if status.Message == "" {
			status.Message = text.HostIsDeletingIt.With(volume.Node)
		}

	case lacksFile && hasExisted:
		status.Phase = logv1.VolumePhase_VOLUME_PHASE_LOST
		status.Fault = logv1.FileFault_FILE_FAULT_UNSPECIFIED // a reported fault is that of another copy
		if status.Message == "" {
			status.Message = text.HostLacksIt.With(volume.Node)
		}

	case lacksData:
		status.Phase = logv1.VolumePhase_VOLUME_PHASE_LOST
		if report.Label.GetPartial() { // the file is from the time of a catch-up, so no recovery may accept it
			status.Fault = logv1.FileFault_FILE_FAULT_UNSPECIFIED
		}

	case report.Error != "":
		status.Phase = logv1.VolumePhase_VOLUME_PHASE_FAILED

	case status.SizeMib < volume.Spec.SizeMib:
		status.Message = text.VolumeGrowsLater.With(report.SizeMib)
	}
	return status
}

// applyInventoryDelta updates the state from a host's volume inventory. Each item is checked again, because the state may
// have changed since UnrecordedVolumes. The caller must store the modified node.
func (tx *tx) applyInventoryDelta(node *logv1.Node, delta *logv1.InventoryDelta) {
	// A late inventory must not undo a newer one.
	if delta == nil || delta.Sequence <= node.Host.VolumeSequence {
		return
	}
	node.Host.VolumeSequence = delta.Sequence

	tx.applyChangedVolumes(node, delta)
	for _, uid := range delta.Gone {
		tx.runTask(tx.volumeReportTask(uid), func() { tx.applyGoneVolume(node, uid, delta.Revision) })
	}
	node.Host.OrphanVolumes = tx.withoutRecorded(node.Id, delta.Orphans)
	node.Host.InventoryPending = false
}

// applyChangedVolumes applies the reports of delta.Changed. The caller must store the modified node.
func (tx *tx) applyChangedVolumes(node *logv1.Node, delta *logv1.InventoryDelta) {
	view := tx.copyView()
	view.WallTime = tx.wallTime()

	for _, report := range delta.Changed {
		tx.runTask(tx.volumeReportTask(report.Uid), func() {
			// Decide this first: the edit below may change the desired state, and the report would then look stale.
			old := tx.VolumeByUID(report.Uid)
			isStale := old == nil || copies.IsStaleReport(old, report, delta.Revision)

			if edit := observeCopy(view, node.Id, report, delta.Revision); edit != nil {
				tx.storeEdit(edit)
				old = edit.Volume
			}

			// Only a current report of the writer's host sets the status of a volume.
			if !isStale && old.NodeId == node.Id {
				tx.observeVolume(node, old, report)
			}
		})
	}
}

func (s *State) volumeReportTask(uid string) task {
	return task{kind: ReportTask, volume: s.VolumeByUID(uid).GetName()}
}

// applyGoneVolume handles a file that a host no longer has, according to its inventory at a revision. If the removal was
// not requested, the volume is lost. The caller must store the modified node.
func (tx *tx) applyGoneVolume(node *logv1.Node, uid string, revision uint64) {
	volume := tx.VolumeByUID(uid)
	if hostCopy := copies.On(volume, node.Id); hostCopy != nil {
		if hasGotRemovalRequest(volume, hostCopy, revision) {
			tx.dropCopy(volume, node, node.Id)
		}
		return
	}

	isOnNode := volume != nil && volume.NodeId == node.Id
	if !isOnNode || !absenceMatters(volume, revision) {
		return
	}

	if volume.IsDeleting() {
		tx.dropVolume(volume, node)
	} else {
		tx.loseVolume(volume, text.HostLacksIt.With(node.Name))
	}
}

// observeVolume applies the report of a volume's host. The caller must store the modified node.
func (tx *tx) observeVolume(node *logv1.Node, old *logv1.ClusterVolume, report *logv1.VolumeReport) {
	if !changesVolume(old, report) {
		return
	}

	status := reportedStatus(old, report)
	volume := clone(old)
	volume.Status = status
	if showsCreation(old, report) {
		volume.SetCreated()
	}
	if volume.IsCreated() && old.GetPending().GetPopulateFrom() != nil {
		tx.requestBackup(volume.Uid) // no backup has the new uid
		tx.retryPending()            // the VM must reserve its memory before the next volume gets a host
	}
	if volume.IsCreated() && old.GetPending().GetTakeOver() != "" { // see followImports
		tx.touchedVMs = append(tx.touchedVMs, tx.VMByUID(volume.Owner).GetName())
	}
	tx.recordArrival(volume, report)

	// A file that was taken over may be larger than its spec. Reserve the space even if it exceeds the host's capacity.
	followsFileSize := !volume.IsDeleting() && volume.Replication == nil
	if followsFileSize && status.SizeMib > volume.Spec.SizeMib {
		volume.Spec.SizeMib = status.SizeMib
		addedMiB := record.VolumeMiB(volume) - record.VolumeMiB(old)
		record.ReserveDisk(node, int64(addedMiB))

		message := text.VolumeFoundLarger.With(volume.Name, volume.Spec.SizeMib, old.Spec.SizeMib)
		tx.addEvent(vocab.EventVolumeGrown, "", node.Name, message)
	}
	tx.putRecord(volumeKey(volume.Name), volume)

	isNewlyLost := isLost(volume) && !isLostOnItsHost(old)
	if isPlainDisk(volume) && isNewlyLost {
		tx.loseDisk(volume)
	} else {
		tx.announceStatus(old, volume)
	}
}

// recordArrival marks the old copies of v for removal, if r shows that the move is complete.
func (tx *tx) recordArrival(v *logv1.ClusterVolume, r *logv1.VolumeReport) {
	if !confirmsArrival(v, r) {
		return
	}

	for _, c := range v.Copies {
		if c.IsOld() {
			c.SetRemoving(tx.newDeletion(v, logv1.DeletionCause_DELETION_CAUSE_VERIFIED_COPY))
		}
	}
}

// announceStatus adds the events for a reported change of a volume.
func (tx *tx) announceStatus(old, volume *logv1.ClusterVolume) {
	const outdated = logv1.FileFault_FILE_FAULT_OUTDATED
	status := volume.Status

	isNewlyOutdated := status.Fault == outdated && old.Status.GetFault() != outdated
	if isNewlyOutdated && volume.Replication != nil {
		writer, _ := tx.usersOf(volume)
		tx.addEvent(vocab.EventCopyOutdated, writer.GetName(), volume.Node, text.CopyOutdated.With(volume.Name, volume.Node))
	}

	isFoundAgain := isLost(old) && !isLost(volume)
	isNewlyCreated := volume.IsCreated() && !old.IsCreated()
	hasOtherPhase := status.Phase != old.Status.GetPhase()
	switch {
	case isFoundAgain && isPlainDisk(volume):
		mark.Reach("volumes: a lost disk is found again")
		owner := tx.VMByUID(volume.Owner)
		tx.addEvent(vocab.EventDiskFound, owner.GetName(), volume.Node, text.DiskFound.With(volume.Disk))
	case isNewlyCreated && isWatched(volume):
		tx.addEvent(vocab.EventVolumeProvisioned, "", volume.Node, text.VolumeNamed.With(volume.Name))
	case hasOtherPhase && status.Phase != logv1.VolumePhase_VOLUME_PHASE_READY:
		tx.addEvent(vocab.EventVolumeFailed, "", volume.Node, text.VolumeNote.With(volume.Name, status.Message))
	}
}

// loseVolume marks a volume as lost.
func (tx *tx) loseVolume(old *logv1.ClusterVolume, why string) {
	volume := clone(old)
	volume.Status.Phase = logv1.VolumePhase_VOLUME_PHASE_LOST
	volume.Status.Message = why
	if volume.GetPending().GetPopulateFrom() != nil { // no server tries the backup again
		volume.SetWritten()
	}
	volume.Status.Fault = logv1.FileFault_FILE_FAULT_UNSPECIFIED
	tx.putRecord(volumeKey(volume.Name), volume)

	if !isPlainDisk(volume) {
		tx.addEvent(vocab.EventVolumeLost, "", volume.Node, text.VolumeNote.With(volume.Name, why))
	} else if !isLostOnItsHost(old) {
		tx.loseDisk(volume)
	}
}

// loseVolumes marks the volumes of a permanently lost host as lost, and drops the copies there. A
// lost volume keeps its record until a user deletes it.
func (tx *tx) loseVolumes(node *logv1.Node) {
	for _, volume := range tx.volumesOf(node.Id) {
		// An earlier round of this loop may have orphaned the volume, by the loss of its successor.
		if tx.Volume(volume.Name) == nil {
			continue
		}

		if volume.IsDeleting() {
			tx.dropVolume(volume, nil)
		} else {
			tx.loseVolume(volume, text.HostLostPermanently.With(node.Name))
		}
	}

	for _, volume := range tx.copiesOf(node.Id) {
		tx.dropCopy(volume, nil, node.Id)
	}
}
