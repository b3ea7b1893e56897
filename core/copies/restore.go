package copies

import (
	"cmp"
	"iter"
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// The list of in-sync copies in a backup may be outdated, so a restored cluster ignores it. The label with the highest epoch as
// writer names all copies that could have been promoted after it. If all of those have reported, none was,
// and that label's copy has the newest data.

const maxMembers = 8

// StartSearch voids the list of in-sync copies of a volume, in a restored cluster.
func (e *Edit) StartSearch() {
	v := e.Volume
	v.Replication = &logv1.Replication{Searching: true}
	for _, c := range v.Copies {
		if c.Mirror != nil { // made keeps the host from creating a file that could pass for a member
			c.Mirror = &logv1.Mirror{Made: true, Partial: true}
		}
	}
	v.Status.Message = text.CopiesSearched.With(v.Name)
	e.Reorder()
}

// Find records a labelled copy in a host's first report after a restore. The volume may have got its copies
// after the backup.
func (e *Edit) Find(node uint64, r *logv1.VolumeReport) {
	v, label := e.Volume, r.Replication.GetLabel()
	if label == nil || len(label.Members) > maxMembers || len(r.Replication.Key) != keyBytes || r.Absent || v.Deleting {
		return
	}
	if c := On(v, node); c.GetRemoving() && c.Copy == r.Copy { // the host is about to delete the file
		return
	}
	if v.Replication == nil {
		v.Spec.Copies, v.Spec.Format = uint32(min(max(len(label.Members), 2), vmspec.MaxCopies)), logv1.VolumeFormat_VOLUME_FORMAT_RAW
		e.StartSearch()
	}
	if s := v.Replication; s.Searching && foundOn(v, node) == nil {
		id := &logv1.CopyID{NodeId: node, Copy: r.Copy}
		s.Found = append(s.Found, &logv1.FoundCopy{Id: id, Label: foundLabel(r), Key: r.Replication.Key, SizeMib: r.SizeMib})
		slices.SortFunc(s.Found, func(a, b *logv1.FoundCopy) int { return cmp.Compare(a.Id.NodeId, b.Id.NodeId) })
	}
}

// updateFound follows the label of a found copy. A session of the old cluster may still store its last order.
// A file that has vanished counts as partial, so that its label still shows which sessions have begun.
func (e *Edit) updateFound(node uint64, r *logv1.VolumeReport) {
	f, label := foundOn(e.Volume, node), r.Replication.GetLabel()
	if f != nil && f.Id.Copy == r.Copy && label != nil && len(label.Members) <= maxMembers {
		f.Label = foundLabel(r)
	}
	if f != nil && r.Absent {
		f.Label = logv1.Clone(f.Label)
		f.Label.Partial = true
	}
}

// foundLabel returns the label in a report. A shrunk file counts as partial, so that no search chooses it.
func foundLabel(r *logv1.VolumeReport) *logv1.CopyLabel {
	label := logv1.Clone(r.Replication.Label)
	label.Partial = label.Partial || r.Fault == shrunk
	return label
}

func foundOn(v *logv1.ClusterVolume, node uint64) *logv1.FoundCopy {
	found := v.Replication.GetFound()
	if i := slices.IndexFunc(found, func(f *logv1.FoundCopy) bool { return f.Id.NodeId == node }); i >= 0 {
		return found[i]
	}
	return nil
}

// newestWriter returns the found copy that was the writer last, or nil.
func newestWriter(v *logv1.ClusterVolume) (newest *logv1.FoundCopy) {
	for _, f := range v.Replication.Found {
		if replica.CompareEpochs(f.Label.Wrote, newest.GetLabel().GetWrote()) > 0 {
			newest = f
		}
	}
	return newest
}

// continueSearch ends the search if the reports show the newest copy. The search waits for all hosts, because
// an operator may have recovered the volume from a copy that no label lists.
func (e *Edit) continueSearch() {
	v, s := e.Volume, e.site
	v.Replication.Found = slices.DeleteFunc(v.Replication.Found, func(f *logv1.FoundCopy) bool { return !isMember(s.Node(f.Id.NodeId)) })
	if !s.HasAllReports() {
		return
	}
	defer e.noteOnlyPartial()
	newest := newestWriter(v)
	isMissing := func(id *logv1.CopyID) bool {
		f := foundOn(v, id.NodeId)
		return f == nil || !replica.SameCopy(f.Id, id)
	}
	// A copy that has seen a session of another, unreported writer.
	isAhead := func(f *logv1.FoundCopy) bool {
		return replica.CompareEpochs(f.Label.Session, newest.GetLabel().GetWrote()) > 0
	}
	switch own := foundOn(v, v.NodeId); {
	case slices.ContainsFunc(v.Replication.Found, isAhead):
	case newest != nil:
		if !newest.Label.Partial && !slices.ContainsFunc(newest.Label.Members, isMissing) {
			e.endSearch(newest)
		}
	case own != nil && own.Id.Copy == v.Copy && !own.Label.Partial: // no session has ever begun
		e.endSearch(own)
	case own == nil || own.Id.Copy != v.Copy && own.Label.Partial: // the file has no label or does not exist, as its host will report
		v.Replication, v.Status.Message = &logv1.Replication{}, ""
		e.Reorder()
	}
}

// noteOnlyPartial marks a volume as lost if the search has found nothing to recover it from, so that a user can give it up.
// The search continues, because a host that is added later may have a complete copy.
func (e *Edit) noteOnlyPartial() {
	switch v := e.Volume; {
	case !v.Replication.Searching:
	case hasFoundCompleteCopy(v):
		v.Status.Message = text.CopiesSearched.With(v.Name)
	default:
		v.Status.Phase, v.Status.Message = logv1.VolumePhase_VOLUME_PHASE_LOST, text.CopiesOnlyPartial.With()
	}
}

func hasFoundCompleteCopy(v *logv1.ClusterVolume) bool {
	return slices.ContainsFunc(v.Replication.Found, func(f *logv1.FoundCopy) bool { return !f.Label.Partial })
}

// endSearch makes a found copy the writer, and the only in-sync copy. Other copies become its mirrors, unless they may
// have data that it lacks, or their host has no space left to reserve.
func (e *Edit) endSearch(writer *logv1.FoundCopy) {
	v, found := e.Volume, e.Volume.Replication.Found
	isListed := func(f *logv1.FoundCopy) bool {
		return slices.ContainsFunc(writer.Label.GetMembers(), func(id *logv1.CopyID) bool { return replica.SameCopy(id, f.Id) })
	}
	isOutdated := func(f *logv1.FoundCopy) bool {
		wasOverwritten := f.Label.Wrote == nil || replica.CompareEpochs(f.Label.Session, f.Label.Wrote) > 0
		return v.Replication.RecoverFrom == 0 && (isListed(f) || wasOverwritten)
	}
	for _, f := range found { // an earlier writer may have grown
		if f == writer || isOutdated(f) {
			v.Spec.SizeMib = max(v.Spec.SizeMib, min(f.SizeMib, vmspec.MaxReplicatedMiB))
		}
	}
	v.Copies = slices.DeleteFunc(v.Copies, func(c *logv1.VolumeCopy) bool {
		return !c.Removing || c.NodeId == writer.Id.NodeId || foundOn(v, c.NodeId) != nil
	})
	for _, f := range found {
		fits := e.site.freeMiB(e.site.Node(f.Id.NodeId))+uint64(Reservations(e.old)[f.Id.NodeId]) >= record.VolumeMiB(v)
		if f != writer && f.Id.NodeId != writer.Id.NodeId && isOutdated(f) && fits {
			v.Copies = append(v.Copies, &logv1.VolumeCopy{
				NodeId: f.Id.NodeId, Copy: f.Id.Copy, SizeMib: v.Spec.SizeMib,
				Mirror: &logv1.Mirror{Made: true, Key: f.Key, Partial: f.Label.Partial, Superseded: !isListed(f)},
			})
		}
	}
	v.NodeId, v.Node, v.Copy = writer.Id.NodeId, e.site.Node(writer.Id.NodeId).GetName(), writer.Id.Copy
	wasChosen := v.Replication.RecoverFrom != 0
	v.Replication = &logv1.Replication{Key: writer.Key}
	if !wasChosen { // the writer's file may have gone back in time within its last session
		v.Replication.Confirmed = lastConfirmed(found, writer.Label.Wrote)
	}
	v.Status = &logv1.VolumeStatus{Phase: logv1.VolumePhase_VOLUME_PHASE_READY, Made: true, SizeMib: cmp.Or(writer.SizeMib, v.Status.GetSizeMib())}
	e.Reorder()
	e.addEvent("CopyFound", v.NodeId, text.CopyFound)
}

// lastConfirmed returns the latest checkpoint that the copies of a session have stored as confirmed, or nil.
func lastConfirmed(found []*logv1.FoundCopy, session *logv1.Incarnation) (last *logv1.Checkpoint) {
	for _, f := range found {
		confirmed := f.Label.Confirmed
		isOfSession := replica.CompareEpochs(f.Label.Session, session) == 0
		isPlausible := replica.CompareEpochs(confirmed.GetEpoch(), session) <= 0
		if isOfSession && isPlausible && replica.CompareCheckpoints(confirmed, last) > 0 {
			last = confirmed
		}
	}
	return last
}

// hasOutdatedWriter reports whether the writer's file is complete, but has gone back in time.
func hasOutdatedWriter(v *logv1.ClusterVolume) bool {
	return hasLostWriter(v) && v.Status.Fault == outdated && v.Replication != nil
}

// WhyNotRecoverable returns why a volume can't be recovered from the copy on a host, or nil.
func (s Site) WhyNotRecoverable(v *logv1.ClusterVolume, from *logv1.Node) *logv1.Error {
	refuse := func(t *text.Template, args ...any) *logv1.Error {
		return text.Error(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "", t, append([]any{v.Name, from.Name}, args...)...)
	}
	m, found := On(v, from.Id).GetMirror(), foundOn(v, from.Id)
	switch searching := v.Replication.GetSearching(); {
	case searching && found == nil, !searching && !m.GetMade() && v.NodeId != from.Id, v.Deleting:
		return refuse(text.RecoverWithoutCopy)
	case m.GetCondition() == writerUnreadable && s.hasUsableWriter(v):
		return refuse(text.RecoverUnreadable, v.Node)
	case searching && found.Label.Partial, m.GetPartial() && !searching && !m.InSync:
		return refuse(text.RecoverPartial)
	case searching:
	case s.hasUsableWriter(v), v.NodeId == from.Id && !hasOutdatedWriter(v):
		return refuse(text.RecoverNeedless, v.Node)
	case slices.ContainsFunc(InSyncHosts(v), func(id uint64) bool { return id != v.NodeId && responds(s.Node(id)) }):
		return refuse(text.RecoverHasInSyncCopy)
	}
	if !responds(from) {
		return refuse(text.RecoverFromSilent)
	}
	return nil
}

func (s Site) hasUsableWriter(v *logv1.ClusterVolume) bool {
	return slices.Contains(InSyncHosts(v), v.NodeId) && responds(s.Node(v.NodeId))
}

// Recover orders the recovery of the volumes of a group that have neither a usable writer nor an in-sync copy on a host.
// The error is that of the first one which can't be recovered.
func (s Site) Recover(g Group, from *logv1.Node) (edits []*Edit, _ *logv1.Error) {
	for _, v := range g.Volumes {
		if slices.Contains(InSyncHosts(v), from.Id) || v.NodeId == 0 || s.hasUsableWriter(v) {
			continue
		}
		if err := s.WhyNotRecoverable(v, from); err != nil {
			return nil, err
		}
		e := s.Edit(v)
		e.Volume.Replication.RecoverFrom = from.Id
		e.addEvent("RecoveryOrdered", from.Id, text.RecoveryOrdered)
		edits = append(edits, e)
	}
	return edits, nil
}

// continueRecovery carries out Replication.recover_from if no instance can use the volume. A recovery that has become
// needless or impossible is withdrawn.
func (e *Edit) continueRecovery(isInUse bool) {
	v := e.Volume
	from := e.site.Node(v.Replication.RecoverFrom)
	switch {
	case from == nil || e.site.WhyNotRecoverable(v, from) != nil:
		e.addEvent("RecoveryCancelled", v.Replication.RecoverFrom, text.RecoveryCancelled)
		v.Replication.RecoverFrom = 0
		return
	case isInUse || e.site.Unsettled:
		return
	case v.Replication.Searching:
		e.endSearch(foundOn(v, from.Id))
	default:
		e.recoverFrom(from.Id)
	}
	e.addEvent("VolumeRecovered", from.Id, text.VolumeRecovered)
}

// recoverFrom continues with a copy that lacks writes: an out-of-sync mirror, or the writer's outdated file.
func (e *Edit) recoverFrom(chosen uint64) {
	v, r := e.Volume, e.Volume.Replication

	var newer []uint64
	for _, c := range v.Copies { // any complete copy may have fallen out of sync later than the chosen one
		isComplete := c.Mirror.GetInSync() || (c.Mirror.GetMade() && !c.Mirror.Partial)
		if isComplete && c.NodeId != chosen {
			newer = append(newer, c.NodeId)
		}
	}

	if chosen == v.NodeId {
		v.Status = &logv1.VolumeStatus{Phase: logv1.VolumePhase_VOLUME_PHASE_READY, Made: true, SizeMib: v.Status.SizeMib}
		r.SessionKey = nil
		r.RecoverFrom = 0
		e.Reorder()
	} else {
		newer = append(newer, v.NodeId)
		e.Promote(chosen)
	}
	for _, node := range newer {
		e.forget(node)
	}

	// The checkpoints so far belong to the history that the user has given up.
	r.Confirmed = nil
	for _, c := range v.Copies {
		if c.Mirror != nil {
			c.Mirror.Superseded = true
			c.Mirror.Differences = nil
		}
	}
}

// IsNewerFile reports whether a host has a complete file of a volume without copies, which is newer than the one in the record.
// Each move gives the file a higher number.
func IsNewerFile(v *logv1.ClusterVolume, node uint64, r *logv1.VolumeReport) bool {
	if r.Absent || r.Arriving || v.Deleting || v.Replication != nil || On(v, node).GetRemoving() && On(v, node).Copy == r.Copy {
		return false
	}
	return (v.NodeId == 0 || r.Copy > v.Copy)
}

// HasRunSince reports whether a VM that writes a volume was found with an instance that is later than a file of the volume.
func HasRunSince(users iter.Seq2[*logv1.VM, bool], r *logv1.VolumeReport) bool {
	for vm, readOnly := range users {
		if !readOnly && r.Copy != 0 && vm.Found.GetIndex() > r.Copy {
			return true
		}
	}
	return false
}
