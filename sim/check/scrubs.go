package check

import (
	"slices"

	"github.com/blixard/blixard/core/copies"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/blocks"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/sim/world/mirrors"
)

// scrubsChecker compares the results of verifications with the files:
//   - A cold sector that differs throughout a verification is among the mirror's differences afterwards.
//   - A difference is reported only where a fault has struck.
//   - A mirror is not deleted with a cold sector that was reported as different, or that differed when the mirror was retired.
type scrubsChecker struct {
	mirrors map[*blocks.Copy]*scrubbedMirror
	struck  map[string]*[blocks.MaxSectors]bool // by uid: the sectors that a fault may have changed, on any copy
}

// scrubbedMirror has the differences of a mirror that the cluster must find.
type scrubbedMirror struct {
	verification               uint64       // the id of the one that is under way
	toFind                     []difference // at the start of that verification
	isRetiring                 bool
	hasRetiredWithVerification bool
	isUnverified               bool            // the last verification of a retiring mirror has not ended
	toKeep                     []difference    // at the start of the retirement
	reported                   []*logv1.Extent // in the last record
}

// difference is a cold sector with the values of two copies.
type difference struct {
	sector                   int
	writerValue, mirrorValue uint32
}

const (
	findsDifferences = "a verification finds each difference, and no other"
	keepsDiffering   = "a copy that differs is not deleted"
)

func (ck *scrubsChecker) subscribe(w *env) {
	*ck = scrubsChecker{mirrors: map[*blocks.Copy]*scrubbedMirror{}, struck: map[string]*[blocks.MaxSectors]bool{}}

	on(w, func(e mirrors.SectorFailing) { ck.struckSectors(e.Volume.UID)[e.Sector] = true })
	on(w, func(e mirrors.Shrinking) { ck.strikeAll(e.Volume.UID) })
	on(w, func(e mirrors.GoingBack) { ck.strikeAll(e.Volume.UID) })
	on(w, func(e mirrors.Cloned) { ck.strikeAll(e.Clone.Volume().UID) })
	on(w, func(world.ClusterRestored) { clear(ck.mirrors) })
	on(w, func(e world.VolumeDeleted) { ck.checkRemoval(w, e.Machine, e.Volume) })
	on(w, func(e world.VolumeDeleted) { ck.checkCause(w, e) })
	on(w, func(e world.EntryApplied) {
		for _, change := range e.Changes {
			volume, _ := change.Record.(*logv1.ClusterVolume)
			if volume.GetReplication() != nil && volume == w.Newest.Volumes[volume.Name] {
				ck.onChange(w, w.before.Volume(volume.Name), volume)
			}
		}
	})
}

func (ck *scrubsChecker) struckSectors(uid string) *[blocks.MaxSectors]bool {
	if ck.struck[uid] == nil {
		ck.struck[uid] = &[blocks.MaxSectors]bool{}
	}
	return ck.struck[uid]
}

func (ck *scrubsChecker) strikeAll(uid string) {
	for sector := range blocks.MaxSectors {
		ck.struckSectors(uid)[sector] = true
	}
}

// onChange follows the mirrors of a changed volume, and checks each verification that has ended.
func (ck *scrubsChecker) onChange(w *env, old, volume *logv1.ClusterVolume) {
	writer := w.writerFileOf(volume)
	hasSameWriter := old != nil && old.Uid == volume.Uid && old.NodeId == volume.NodeId && old.CopyId == volume.CopyId
	delete(ck.mirrors, writer)

	for _, record := range volume.Copies {
		mirror := record.GetMirror()
		file := w.fileOf(volume, copyRef(record))
		if mirror == nil || file == nil {
			continue
		}
		if ck.mirrors[file] == nil {
			ck.mirrors[file] = &scrubbedMirror{}
		}
		scrubbed := ck.mirrors[file]
		differences := w.coldDifferences(writer, file)

		// A Drop or a promotion cancels a verification, and so does the next one.
		hasEnded := scrubbed.verification != 0 && mirror.Verification == nil
		staysInSync := hasSameWriter && mirror.IsInSync() && copies.On(old, record.NodeId).GetMirror().IsInSync()
		if hasEnded && staysInSync {
			ck.checkResult(w, volume, record, stillDiffering(scrubbed.toFind, differences))
		}
		scrubbed.follow(w, mirror, differences)
	}
}

// follow updates the model with the new record of the mirror, and the differences that its file has now.
func (s *scrubbedMirror) follow(w *env, mirror *logv1.Mirror, differences []difference) {
	if id := mirror.Verification.GetId(); id != s.verification {
		s.verification = id
		s.toFind = differencesWithin(mirror.Verification.GetExtents(), differences)
	}

	if mirror.Retiring && mirror.IsInSync() && !s.isRetiring {
		s.toKeep = differences
	}
	// A mirror that a failure has put out of sync can't be verified, and is replaced like any such copy.
	hasFailed := !mirror.IsInSync() && (mirror.Error != "" || isStalled(mirror))
	if !mirror.Retiring || w.Excuses(exemption.FailingCopyIsNotVerified, hasFailed) {
		s.toKeep = nil
	}

	s.isUnverified = mirror.Retiring && mirror.Verification != nil
	s.hasRetiredWithVerification = mirror.Retiring && (s.hasRetiredWithVerification || s.isUnverified)
	s.isRetiring = mirror.Retiring
	s.reported = mirror.Differences
}

func isStalled(m *logv1.Mirror) bool {
	return isOneOf(m.Condition, logv1.CopyCondition_COPY_CONDITION_TOO_SLOW, logv1.CopyCondition_COPY_CONDITION_UNREACHABLE)
}

// coldDifferences returns the cold sectors in which two readable, undamaged files differ. The writer may be nil.
func (w *env) coldDifferences(writer, mirror *blocks.Copy) (list []difference) {
	if writer == nil || w.damage.isDamaged(writer) || w.damage.isDamaged(mirror) {
		return nil
	}

	own := writer.Content()
	other := mirror.Content()
	for sector := range writer.Ledger.ColdSectors {
		isReadable := !writer.IsUnreadable(sector) && !mirror.IsUnreadable(sector)
		if isReadable && own[sector] != other[sector] {
			list = append(list, difference{sector, own[sector], other[sector]})
		}
	}
	return list
}

func stillDiffering(earlier, now []difference) []difference {
	return slices.DeleteFunc(slices.Clone(earlier), func(d difference) bool { return !slices.Contains(now, d) })
}

// differencesWithin returns the differences in some extents. No extents stand for the whole volume.
func differencesWithin(extents []*logv1.Extent, list []difference) []difference {
	return slices.DeleteFunc(slices.Clone(list), func(d difference) bool { return len(extents) > 0 && !hasSector(extents, d.sector) })
}

func hasSector(extents []*logv1.Extent, sector int) bool {
	offset := uint64(sector * blocks.SectorBytes)
	return slices.ContainsFunc(extents, func(e *logv1.Extent) bool { return e.Offset <= offset && offset < e.Offset+e.Length })
}

// checkResult checks the differences of a mirror whose verification has ended.
func (ck *scrubsChecker) checkResult(w *env, volume *logv1.ClusterVolume, record *logv1.VolumeCopy, expected []difference) {
	w.checks["scrubs"]++
	reported := record.GetMirror().Differences

	for _, d := range expected {
		w.CountEvent("DifferenceFound")
		if !hasSector(reported, d.sector) {
			w.FailRun(findsDifferences, "index %d: sector %d of volume %s has %x on the writer and %x on node %d, and the differences are %v",
				w.Newest.Index, d.sector, volume.Name, d.writerValue, d.mirrorValue, record.NodeId, reported)
		}
	}

	for _, extent := range reported {
		if !ck.isStruck(volume.Uid, extent) {
			w.FailRun(findsDifferences, "index %d: volume %s on node %d has the difference %v, where no fault has struck",
				w.Newest.Index, volume.Name, record.NodeId, extent)
		}
	}
}

func (ck *scrubsChecker) isStruck(uid string, extent *logv1.Extent) bool {
	for sector, isStruck := range ck.struckSectors(uid) {
		if isStruck && hasSector([]*logv1.Extent{extent}, sector) {
			return true
		}
	}
	return false
}

// mayDiffer reports whether the last record of a mirror had differences, or awaited the verification before its removal.
func (ck *scrubsChecker) mayDiffer(file *blocks.Copy) bool {
	s := ck.mirrors[file]
	return s != nil && (len(s.reported) > 0 || s.isUnverified)
}

// checkRemoval checks the deletion of a mirror whose volume no user has deleted.
func (ck *scrubsChecker) checkRemoval(w *env, machine *world.Machine, file *world.Volume) {
	scrubbed := ck.mirrors[file.Blocks]
	volume := w.Newest.Volumes[file.Name]
	if scrubbed == nil || volume.GetUid() != file.UID || w.volumes.deleted[file.UID] {
		return
	}
	w.checks["scrubs"]++

	for _, d := range w.coldDifferences(w.writerFileOf(volume), file.Blocks) {
		isRecorded := hasSector(scrubbed.reported, d.sector)
		if !isRecorded && !slices.Contains(scrubbed.toKeep, d) {
			continue
		}

		record := "the cluster had recorded this difference"
		if !isRecorded {
			record = "the sector differed when the retirement began, and the last record of the copy lacks this difference"
		}
		w.FailRun(keepsDiffering, "%s deletes its copy of volume %s, whose sector %d has %x; the writer has %x; %s",
			machine.Name, volume.Name, d.sector, d.mirrorValue, d.writerValue, record)
	}
}

// checkCause checks that only a mirror with a last verification may leave the trash early as a verified copy.
func (ck *scrubsChecker) checkCause(w *env, e world.VolumeDeleted) {
	scrubbed := ck.mirrors[e.Volume.Blocks]
	isCalledVerified := e.Deletion.GetCause() == logv1.DeletionCause_DELETION_CAUSE_VERIFIED_COPY
	isOldCopyOfMove := w.volumes.completeCopyID[e.Volume.UID] > e.Volume.CopyID
	if scrubbed == nil || isOldCopyOfMove {
		return
	}
	if isCalledVerified && !scrubbed.hasRetiredWithVerification {
		w.FailRun(KeepsInTrash, "%s deletes its mirror of %s as verified, which it was not", e.Machine.Name, e.Volume.Name)
	}
}
