package copies

import (
	"cmp"
	"regexp"
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// A backup can't show where a volume is now, so a restored cluster reads the labels of the files instead.
// Each writer stores its epoch in its label, and all copies that may succeed it. If those copies were
// all found, and none has written later, then the writer's file has the newest data.

// StartLocating makes a volume of a restored cluster forget its files. generation is that of the backup.
// Only the epoch remains, as a lower bound for the newest file.
func (e *Edit) StartLocating(generation uint64) {
	v := e.Volume
	if r := v.Replication; r != nil {
		switch {
		case len(r.SessionKey) > 0: // the present writer has begun that epoch
			v.Epoch = r.Epoch
		case r.Epoch != nil: // the writer has changed since that epoch
			v.Epoch = &logv1.Incarnation{Generation: generation, Index: v.DesiredRevision}
		}
	}

	v.Replication = nil
	if Wanted(v) > 1 {
		v.Replication = &logv1.Replication{}
	}

	v.NodeId = 0
	v.Node = ""
	v.CopyId = 0
	v.Copies = nil
	v.State = &logv1.ClusterVolume_Locating{Locating: &logv1.LocateState{}}
	v.Status = &logv1.VolumeStatus{Phase: logv1.VolumePhase_VOLUME_PHASE_WAITING, Message: text.VolumeUnlocated.With()}
}

// IsComplete reports whether a found file has the whole volume, as it was at some moment.
func IsComplete(file *logv1.FoundCopy) bool {
	r := file.Report
	return !r.Arriving && !r.Label.GetPartial() && r.Fault != shrunk
}

// Newest returns the complete file of an unlocated volume that has the latest data, or nil.
func Newest(v *logv1.ClusterVolume) (newest *logv1.FoundCopy) {
	for _, file := range v.GetLocating().Found {
		if !IsComplete(file) {
			continue
		}
		if newest == nil || compareAge(v, file, newest) > 0 {
			newest = file
		}
	}
	return newest
}

// compareAge returns a positive number if a has later data than b.
func compareAge(v *logv1.ClusterVolume, a, b *logv1.FoundCopy) int {
	if order := replica.CompareEpochs(lastEpoch(a), lastEpoch(b)); order != 0 {
		return order
	}

	switch {
	case isLastWriter(v, a):
		return 1
	case isLastWriter(v, b):
		return -1
	}
	return replica.CompareCheckpoints(a.Report.Label.GetCheckpoint(), b.Report.Label.GetCheckpoint())
}

// lastEpoch returns the last epoch from which a file has data, as the writer or as a mirror.
func lastEpoch(file *logv1.FoundCopy) *logv1.Incarnation {
	label := file.Report.Label
	wrote := label.GetLastWriteEpoch()
	received := label.GetCheckpoint().GetEpoch()
	if replica.CompareEpochs(received, wrote) > 0 {
		return received
	}
	return wrote
}

// isLastWriter reports whether a file has been the writer, and no label shows a write that the file lacks.
func isLastWriter(v *logv1.ClusterVolume, file *logv1.FoundCopy) bool {
	own := file.Report.Label
	if own.GetLastWriteEpoch() == nil {
		return false
	}

	for _, other := range v.GetLocating().Found {
		label := other.Report.Label
		if record.IsNewer(label.GetLastWriteEpoch(), own.LastWriteEpoch) || record.IsNewer(label.GetSession(), own.LastWriteEpoch) {
			return false
		}

		// A file can go back in time within its session, as with a snapshot of the host's disk.
		isOfSession := record.SameIncarnation(label.GetConfirmed().GetEpoch(), own.LastWriteEpoch)
		if isOfSession && replica.CompareCheckpoints(label.GetConfirmed(), own.Checkpoint) > 0 {
			mark.Reach("restores: a found file has gone back in time within its session")
			return false
		}
	}
	return true
}

// WhyInDoubt returns why the labels don't prove that the result of Newest has all writes, or "".
// The proof requires that all machines have reported, because no label names a copy that an operator has chosen.
func WhyInDoubt(v *logv1.ClusterVolume) string {
	found := v.GetLocating().Found
	newest := Newest(v)
	if newest == nil {
		return text.LocateFoundNothing.With()
	}

	isOfOtherVolume := func(file *logv1.FoundCopy) bool { return file.Report.Uid != v.Uid }
	if slices.ContainsFunc(found, isOfOtherVolume) {
		return text.LocateFoundOther.With()
	}

	for _, file := range found {
		switch {
		case file.Report.Label == nil && !file.Report.Arriving:
			return text.LocateLacksLabel.With()
		case file != newest && isRival(v, file, newest):
			mark.Reach("restores: an unlocated volume has two rival writers")
			return text.LocateFoundRivals.With()
		}
	}

	label := newest.Report.Label
	if !isLastWriter(v, newest) || record.IsNewer(v.Epoch, label.LastWriteEpoch) {
		return text.LocateFoundOlder.With()
	}

	// Each in-sync copy could have succeeded that writer, so a missing one may have later data.
	for _, inSync := range label.InSyncCopies {
		isSameCopy := func(file *logv1.FoundCopy) bool { return replica.SameCopy(refOf(file), inSync) }
		if !slices.ContainsFunc(found, isSameCopy) {
			mark.Reach("restores: an unlocated volume lacks a copy that may have succeeded the writer")
			return text.LocateLacksCopy.With()
		}
	}
	return ""
}

// isRival reports whether a file was the writer at or after the backup, and has not passed its data on to the newest one.
func isRival(v *logv1.ClusterVolume, file, newest *logv1.FoundCopy) bool {
	wrote := file.Report.Label.GetLastWriteEpoch()
	if isMirror(file) || record.IsNewer(v.Epoch, wrote) {
		return false
	}

	hasPassedOn := listsAsInSync(file, newest) && !record.SameIncarnation(wrote, newest.Report.Label.GetLastWriteEpoch())
	return !hasPassedOn
}

// isMirror reports whether a file has only data that it got from another writer.
func isMirror(file *logv1.FoundCopy) bool {
	label := file.Report.Label
	return label.GetLastWriteEpoch() == nil || record.IsNewer(label.Session, label.LastWriteEpoch)
}

// listsAsInSync reports whether the label of writer has another file as an in-sync copy.
func listsAsInSync(writer, file *logv1.FoundCopy) bool {
	isFile := func(id *logv1.CopyRef) bool { return replica.SameCopy(id, refOf(file)) }
	return slices.ContainsFunc(writer.Report.Label.GetInSyncCopies(), isFile)
}

func refOf(file *logv1.FoundCopy) *logv1.CopyRef {
	return &logv1.CopyRef{NodeId: file.NodeId, CopyId: file.Report.CopyId}
}

// Accept locates the volume at a complete file that an operator has chosen. The others stay orphaned,
// because each may have data that the chosen one lacks.
func (e *Edit) Accept(file *logv1.FoundCopy) {
	e.bindTo(file)
	e.addEvent(vocab.EventVolumeAccepted, file.NodeId, text.VolumeAccepted)
}

// FinishLocating continues with the newest file, about which WhyInDoubt has no doubt. Its mirrors catch up again.
func (e *Edit) FinishLocating() {
	v := e.Volume
	found := v.GetLocating().Found
	writer := Newest(v)
	e.bindTo(writer)
	e.addEvent(vocab.EventVolumeFound, writer.NodeId, text.VolumeFound)
	if v.Replication == nil {
		return
	}

	for _, file := range found {
		if file != writer && len(v.Copies) < maxMirrors {
			e.adoptAsMirror(file, writer)
		}
	}
}

// adoptAsMirror makes a found file an out-of-sync mirror, if the writer may overwrite it and its host has the space.
func (e *Edit) adoptAsMirror(file, writer *logv1.FoundCopy) {
	v := e.Volume
	report := file.Report
	key := report.Replication.GetKey()
	if len(key) != keyBytes {
		return
	}

	isOutdated := listsAsInSync(writer, file) || isMirror(file)
	if !isOutdated {
		return
	}

	host := e.view.Node(file.NodeId)
	fits := report.SizeMib <= v.Spec.SizeMib && e.view.freeMiB(host) >= record.VolumeMiB(v)
	if !fits {
		return
	}

	v.Copies = append(v.Copies, &logv1.VolumeCopy{
		NodeId:  file.NodeId,
		CopyId:  report.CopyId,
		SizeMib: v.Spec.SizeMib,
		State: asMirror(&logv1.Mirror{
			State:      outOfSync,
			Key:        key,
			Partial:    !IsComplete(file),
			Superseded: !listsAsInSync(writer, file),
		}),
	})
}

// bindTo makes a found file the volume. The new epoch makes that file the newest one for a later restore.
func (e *Edit) bindTo(file *logv1.FoundCopy) {
	v := e.Volume
	report := file.Report

	v.Uid = report.Uid
	v.NodeId = file.NodeId
	v.Node = e.view.Node(file.NodeId).GetName()
	v.CopyId = report.CopyId
	v.Epoch = &logv1.Incarnation{Generation: e.view.Generation, Index: e.view.Index}
	v.Spec.SizeMib = max(v.Spec.SizeMib, report.SizeMib)
	e.markReady(report.SizeMib)

	if key := report.Replication.GetKey(); v.Replication != nil && len(key) == keyBytes {
		v.Replication.Key = key
	}
}

// maxInSyncCopies bounds the label that a host can make the state store.
const maxInSyncCopies = 8

// validUID matches the uids that other hosts can use as the name of a directory.
var validUID = regexp.MustCompile(`^[A-Za-z0-9._-]{1,128}$`)

// BelongsTo reports whether a reported file is one of a volume, or of a later volume with its name. The report is untrusted.
func BelongsTo(r *logv1.VolumeReport, v *logv1.ClusterVolume) bool {
	exceedsLimits := r.SizeMib > vmspec.MaxDiskMiB || len(r.Label.GetInSyncCopies()) > maxInSyncCopies
	if r.Absent || exceedsLimits {
		return false
	}
	if r.Uid == v.Uid {
		return true
	}
	if !validUID.MatchString(r.Uid) {
		return false
	}

	const raw = logv1.VolumeFormat_VOLUME_FORMAT_RAW
	hasSameFormat := cmp.Or(r.Format, raw) == cmp.Or(v.Spec.Format, raw)
	isLater := record.IsNewer(record.OriginOf(r.Uid), record.OriginOf(v.Uid))
	return r.Name == v.Name && hasSameFormat && isLater
}
