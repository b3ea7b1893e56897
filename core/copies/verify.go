package copies

import (
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// A verification compares an in-sync mirror with the writer. One of the whole volume begins at a user's request, after
// Settings.verify_interval_ms, and before the mirror is retired. One with extents is a step of a repair (repair.go).

const (
	reportOnly = logv1.Resolution_RESOLUTION_UNSPECIFIED
	keepWriter = logv1.Resolution_RESOLUTION_KEEP_WRITER
	keepMirror = logv1.Resolution_RESOLUTION_KEEP_MIRROR
)

// staysInSync reports whether a mirror, which may be nil, is in sync and not being retired.
func staysInSync(m *logv1.Mirror) bool { return m.IsInSync() && !m.Retiring }

// DifferingKiB returns the size of the regions in which a mirror differs from the writer, rounded up.
func DifferingKiB(m *logv1.Mirror) uint64 {
	var bytes uint64
	for _, extent := range m.GetDifferences() {
		bytes += extent.Length
	}
	return (bytes + 1023) / 1024
}

// whyNotComparable returns why no session could compare the copies of a volume now, or nil.
func (s View) whyNotComparable(v *logv1.ClusterVolume) *logv1.Error {
	switch {
	case v.IsDeleting():
		return text.FailedPrecondition("", text.VolumeDeleting, v.Name)
	case v.Replication == nil:
		return text.FailedPrecondition("", text.VerifyWithoutCopies, v.Name)
	case !s.hasUsableWriter(v):
		return text.FailedPrecondition("", text.VerifyWithoutWriter, v.Name)
	case v.Replication.Restoring:
		return text.FailedPrecondition("", text.VerifyDuringRestore, v.Name)
	}
	return nil
}

// Verify requests the comparison of each in-sync mirror with the writer, or returns a refusal.
func (e *Edit) Verify() *logv1.Error {
	v := e.Volume
	if err := e.view.whyNotComparable(v); err != nil {
		return err
	}
	if from := v.Replication.RepairFrom; from != 0 {
		return text.FailedPrecondition("", text.RepairUnderWay, v.Name, e.view.Node(from).GetName())
	}

	hasMirror := false
	for _, c := range v.Copies {
		m := c.GetMirror()
		if !staysInSync(m) {
			continue
		}
		hasMirror = true

		// A periodic verification begins again, because it may have passed the damage that the user suspects.
		if !m.VerificationRequested {
			e.startVerification(m, nil, reportOnly)
			m.VerificationRequested = true
		}
	}

	if !hasMirror {
		return text.FailedPrecondition("", text.VerifyWithoutCopies, v.Name)
	}
	return nil
}

// startVerification replaces the verification of a mirror. Without extents, the whole volume is compared.
func (e *Edit) startVerification(m *logv1.Mirror, extents []*logv1.Extent, resolution logv1.Resolution) {
	clearVerification(m)
	m.Verification = &logv1.Verification{Id: e.view.Index, Extents: extents, Resolution: resolution}
}

func clearVerification(m *logv1.Mirror) {
	m.Verification = nil
	m.VerificationRequested = false
	m.Percent = 0
}

// endsVerification reports whether a proposal has the result of the present verification of a mirror, which may be nil.
func endsVerification(change *logv1.InSyncChange, m *logv1.Mirror) bool {
	return m.GetVerification() != nil && m.Verification.Id == change.Verification
}

// finishVerification stores the untrusted result of a verification.
func (e *Edit) finishVerification(c *logv1.VolumeCopy, differences []*logv1.Extent) {
	m := c.GetMirror()
	finished := m.Verification
	wasRequested := m.VerificationRequested
	clearVerification(m)
	m.Differences = clipExtents(differences, e.Volume.Spec.SizeMib<<20)

	if isRepairStep(finished) {
		e.finishRepairStep(c, finished.Resolution)
		return
	}

	e.noteCompared(m)
	m.RetirementVerified = m.Retiring
	differs := len(m.Differences) > 0
	switch {
	case differs && m.Retiring:
		e.addEvent(vocab.EventCopyDiffers, c.NodeId, text.RetiredCopyDiffers, e.Volume.Node, DifferingKiB(m))
	case differs:
		e.addEvent(vocab.EventCopyDiffers, c.NodeId, text.CopyDiffers, e.Volume.Node, DifferingKiB(m))
	case wasRequested:
		e.addEvent(vocab.EventCopyVerified, c.NodeId, text.CopyVerified)
	}
}

// clipExtents returns a valid list of differences that covers the parts of extents inside a volume.
func clipExtents(extents []*logv1.Extent, sizeBytes uint64) []*logv1.Extent {
	var inside []*logv1.Extent
	for _, extent := range extents {
		if offset := extent.GetOffset(); offset < sizeBytes {
			inside = append(inside, &logv1.Extent{Offset: offset, Length: min(extent.GetLength(), sizeBytes-offset)})
		}
	}
	return replica.UniteExtents(inside)
}

// noteCompared records that a whole mirror has just been compared with the writer.
func (e *Edit) noteCompared(m *logv1.Mirror) {
	m.VerifiedAt = max(e.view.Now, 1) // 0 means never
	m.VerifyTime = e.view.WallTime
}

// isVerificationDue reports whether the periodic verification of a mirror, which may be nil, is due.
func (s View) isVerificationDue(m *logv1.Mirror) bool {
	interval := uint64(s.Settings.GetVerifyIntervalMs()) * record.Millisecond
	if interval == 0 { // periodic verifications are turned off
		return false
	}
	if !staysInSync(m) || m.Verification != nil {
		return false
	}
	return s.Now >= m.VerifiedAt+interval
}

// startDueVerifications begins the periodic verifications on the hosts that have no other work for copies.
func (e *Edit) startDueVerifications() {
	v := e.Volume
	for _, c := range v.Copies {
		if !e.view.isVerificationDue(c.GetMirror()) || c.GetMirror().AbsentSince != 0 {
			continue
		}
		if e.view.whyNotComparable(v) != nil || v.Replication.RepairFrom != 0 {
			return
		}

		if !e.hasOtherBusyMirror(c.NodeId) {
			e.startVerification(c.GetMirror(), nil, reportOnly)
		}
	}
}

// verifyBeforeRetiring compares a retiring mirror once more, because it may have the only good version of a region.
// The writer is told to drop the mirror only afterwards.
func (e *Edit) verifyBeforeRetiring(m *logv1.Mirror) {
	m.RetirementVerified = false
	if !m.Retiring && !m.IsInSync() { // see markOutOfSync
		clearVerification(m)
	}
	if m.Retiring && m.IsInSync() && m.Verification == nil {
		e.startVerification(m, nil, reportOnly)
	}
}
