package copies

import (
	"slices"
	"strings"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
	"github.com/blixard/blixard/vmm/storage/replica"
)

const (
	keyBytes      = 32
	maxErrorBytes = 400

	// confirmedInterval is how often the checkpoint of a running session is stored, in nanoseconds.
	confirmedInterval = 10 * 60 * record.Second
)

// The faults of a file that lacks data.
const (
	shrunk   = logv1.FileFault_FILE_FAULT_SHRUNK
	outdated = logv1.FileFault_FILE_FAULT_OUTDATED
)

// Observe applies a host's report about its copy, which is untrusted. revision is that of the desired state which
// the host had reconciled. The status of the writer's copy is left to the caller.
func (e *Edit) Observe(node uint64, r *logv1.VolumeReport, revision uint64) {
	v := e.Volume
	if v.Replication == nil || v.IsDeleting() {
		return
	}

	c := On(v, node)

	// A test has its own id. Its result counts at any revision, because a host with a hung disk reconciles nothing.
	if test := c.GetMirror().GetDiskTest(); test != nil {
		c.GetMirror().PassedDiskTest = r.PassedDiskTest == test.Id
	}

	isFromWriter := v.NodeId == node && !r.Absent && r.CopyId == v.CopyId
	switch {
	case isFromWriter && revision >= v.DesiredRevision:
		e.observeWriter(r.Replication, r.Label)
	case isFromWriter:
		e.decideLate(r.Replication.GetChange())
	case c.GetMirror() != nil && revision >= v.DesiredRevision:
		e.observeMirror(c, r)
	}
}

// observeWriter applies the report of a writer that has reconciled its newest desired state.
func (e *Edit) observeWriter(r *logv1.ReplicationReport, label *logv1.CopyLabel) {
	v := e.Volume
	if len(r.GetKey()) == keyBytes {
		v.Replication.Key = r.Key
	}

	e.followProgress(r.GetProgress())
	e.noteHealed(r.GetHealed())

	if r.GetChange().GetVersion() == v.DesiredRevision {
		e.decide(r.GetChange())
	} else {
		e.decideLate(r.GetChange())
	}

	// A session takes a checkpoint each second, which must not become a log entry each second.
	confirmed := label.GetConfirmed()
	isOfNewSession := replica.CompareEpochs(confirmed.GetEpoch(), v.Replication.Confirmed.GetEpoch()) != 0
	isDue := e.view.Now >= v.Replication.ConfirmedAt+confirmedInterval
	canWait := r.GetInSession() && !isOfNewSession && !isDue
	if !canWait {
		e.raiseConfirmed(confirmed)
	}
}

// raiseConfirmed stores a checkpoint that all in-sync copies have had, if it is later than the stored one.
func (e *Edit) raiseConfirmed(confirmed *logv1.Checkpoint) {
	r := e.Volume.Replication
	if replica.CompareCheckpoints(confirmed, r.Confirmed) <= 0 {
		return
	}
	// No copy could ever reach a checkpoint of a session that has not begun.
	if replica.CompareEpochs(confirmed.GetEpoch(), r.Epoch) > 0 {
		return
	}

	r.Confirmed = confirmed
	r.ConfirmedAt = e.view.Now
}

// noteHealed adds an event for each copy on which the session has begun to replace unreadable blocks.
func (e *Edit) noteHealed(healed []*logv1.CopyRef) {
	v := e.Volume
	r := v.Replication
	writer := &logv1.CopyRef{NodeId: v.NodeId, CopyId: v.CopyId}

	for _, ref := range healed {
		isCopy := replica.SameCopy(ref, writer) || e.mirrorByRef(ref) != nil
		isNoted := slices.ContainsFunc(r.Healed, func(noted *logv1.CopyRef) bool { return replica.SameCopy(noted, ref) })
		if !isCopy || isNoted {
			continue
		}

		r.Healed = append(r.Healed, ref)
		e.addEvent(vocab.EventCopyHealed, ref.NodeId, text.CopyHealed)
	}
}

// mirrorByRef returns the record of the mirror with an id, or nil.
func (e *Edit) mirrorByRef(ref *logv1.CopyRef) *logv1.VolumeCopy {
	c := On(e.Volume, ref.GetNodeId())
	if c.GetMirror() == nil || c.CopyId != ref.GetCopyId() {
		mark.ReachIf(c.GetMirror() != nil, "copies: a session names an earlier mirror on the same host")
		return nil
	}
	return c
}

// IsOtherFile reports whether a host has another file of a volume than the copy in the record.
func IsOtherFile(c *logv1.VolumeCopy, r *logv1.VolumeReport) bool {
	if r.Absent || r.CopyId == c.CopyId {
		return false
	}

	// A host that fails to read the id of a file reports 0. That file may be the last in-sync copy.
	// A disk that hangs or is full adds its fault to such a report, which is no evidence about the file.
	lacksData := r.Fault == shrunk || r.Fault == outdated
	isUnidentified := r.CopyId == 0 && r.Error != "" && !lacksData
	return !isUnidentified
}

// observeMirror applies the report of a mirror that has reconciled its newest desired state.
func (e *Edit) observeMirror(c *logv1.VolumeCopy, r *logv1.VolumeReport) {
	m := c.GetMirror()

	// The file of the last in-sync copy may return, as with a directory that was not mounted.
	hasVanished := r.Absent && m.IsCreated() && !e.isLastInSync(c)
	mark.ReachIf(r.Absent && m.IsCreated() && !hasVanished, "copies: the file of the last in-sync mirror is absent")
	if hasVanished {
		e.remove(c)
		e.addEvent(vocab.EventCopyLost, c.NodeId, text.CopyLost)
		return
	}

	isArriving := !r.Absent && r.Arriving
	if isArriving || IsOtherFile(c, r) {
		mark.Reach("copies: another file is in the place of a mirror")
		e.remove(c) // a host removes only the file with this id
		e.addEvent(vocab.EventCopyLost, c.NodeId, text.CopyInTheWay)
		return
	}

	key := r.Replication.GetKey()
	if len(key) == keyBytes {
		if m.State == planned {
			m.State = outOfSync
		}
		m.Key = key
	}

	e.noteError(c, r.Error)
	e.noteFault(c, r)
}

// isLastInSync reports whether a mirror is in sync, and no other responding host has an in-sync copy.
func (e *Edit) isLastInSync(c *logv1.VolumeCopy) bool {
	isRespondingOther := func(id uint64) bool { return id != c.NodeId && e.view.hostResponds(id) }
	return c.GetMirror().IsInSync() && !slices.ContainsFunc(InSyncHosts(e.Volume), isRespondingOther)
}

// noteError stores the error that the host of a mirror reports, which is "" if the mirror works.
func (e *Edit) noteError(c *logv1.VolumeCopy, reported string) {
	m := c.GetMirror()
	if len(reported) > maxErrorBytes {
		reported = reported[:maxErrorBytes]
	}
	why := strings.ToValidUTF8(reported, "")

	hadError := m.Error != ""
	hasError := why != ""
	if hasError && !hadError {
		e.addEvent(vocab.EventCopyFailed, c.NodeId, text.CopyFailed, why)
	}
	m.Error = why
}

// noteFault stores whether the file of a mirror lacks data, and marks such a mirror as out of sync.
func (e *Edit) noteFault(c *logv1.VolumeCopy, r *logv1.VolumeReport) {
	m := c.GetMirror()
	m.Fault = r.Fault
	m.Partial = r.Label == nil || r.Label.Partial || r.Fault == shrunk
	if r.Fault == shrunk {
		m.Differences = nil // the writer populates the whole file again
	}

	// Such a file must not become the writer, and no session may be running that could drop it.
	switch {
	case m.IsInSync() && r.Fault == outdated:
		mark.Reach("copies: an in-sync mirror has gone back in time")
		e.markOutOfSync(c)
		e.addEvent(vocab.EventCopyOutdated, c.NodeId, text.CopyOutdated)
	case m.IsInSync() && r.Fault == shrunk:
		mark.Reach("copies: an in-sync mirror has shrunk")
		e.drop(c)
	}
}

// IsStaleInventory reports whether v has migrated or is replicated, and an inventory at revision predates its newest
// desired state.
func IsStaleInventory(v *logv1.ClusterVolume, revision uint64) bool {
	hasDesiredStateForCopies := v.CopyId != 0 || v.Replication != nil
	return hasDesiredStateForCopies && revision < v.DesiredRevision
}
