package copies

import (
	"bytes"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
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

// Observe applies a host's report about its copy, which is untrusted. revision is that of the orders which
// the host had carried out. The status of the writer's copy is left to the caller.
func (e *Edit) Observe(node uint64, r *logv1.VolumeReport, revision uint64) {
	v := e.Volume
	c := On(e.Volume, node)
	isFromWriter := v.NodeId == node && !r.Absent && r.Copy == v.Copy

	if v.Replication == nil || v.Deleting {
		return
	}

	switch {
	case isFromWriter && revision >= v.OrderRevision:
		e.observeWriter(r.Replication, r.Label)
	case isFromWriter:
		e.decideLate(r.Replication.GetChange())
	case c.GetMirror() != nil && revision >= c.OrderRevision:
		e.observeMirror(c, r)
	}
}

func (e *Edit) observeWriter(r *logv1.ReplicationReport, label *logv1.CopyLabel) {
	v := e.Volume
	if len(r.GetKey()) == keyBytes {
		v.Replication.Key = r.Key
	}

	e.followProgress(r.GetProgress())
	e.noteHealed(r.GetHealed())

	if r.GetChange().GetVersion() == v.OrderRevision {
		e.decide(r.GetChange())
	} else {
		e.decideLate(r.GetChange())
	}

	// A session takes a checkpoint each second, which must not become a log entry each second.
	confirmed := label.GetConfirmed()
	isOfNewSession := replica.CompareEpochs(confirmed.GetEpoch(), v.Replication.Confirmed.GetEpoch()) != 0
	isDue := e.site.Now >= v.Replication.ConfirmedAt+confirmedInterval
	if !r.GetInSession() || isOfNewSession || isDue {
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
	r.ConfirmedAt = e.site.Now
	e.Reorder()
}

// noteHealed adds an event for each copy on which the session has begun to replace unreadable blocks.
func (e *Edit) noteHealed(healed []*logv1.CopyID) {
	v := e.Volume
	r := e.Volume.Replication
	for _, id := range healed {
		isWriter := replica.SameCopy(id, &logv1.CopyID{NodeId: v.NodeId, Copy: v.Copy})
		if !isWriter && e.mirrorWithID(id) == nil {
			continue
		}
		if slices.ContainsFunc(r.Healed, func(known *logv1.CopyID) bool { return replica.SameCopy(known, id) }) {
			continue
		}

		r.Healed = append(r.Healed, id)
		e.addEvent(vocab.EventCopyHealed, id.NodeId, text.CopyHealed)
	}
}

// mirrorWithID returns the record of the mirror with an id, or nil.
func (e *Edit) mirrorWithID(id *logv1.CopyID) *logv1.VolumeCopy {
	c := On(e.Volume, id.GetNodeId())
	if c.GetMirror() == nil || c.Copy != id.GetCopy() {
		return nil
	}
	return c
}

// IsOtherFile reports whether a host has another file of a volume than the copy in the record.
func IsOtherFile(c *logv1.VolumeCopy, r *logv1.VolumeReport) bool {
	// A host that fails to read the id of a file reports 0. That file may be the last in-sync copy.
	// A disk that hangs or is full adds its fault to such a report, and says nothing about the file.
	lacksData := r.Fault == shrunk || r.Fault == outdated
	isUnidentified := r.Copy == 0 && r.Error != "" && !lacksData
	return !r.Absent && r.Copy != c.Copy && !isUnidentified
}

func (e *Edit) observeMirror(c *logv1.VolumeCopy, r *logv1.VolumeReport) {
	m := c.Mirror
	key := r.Replication.GetKey()

	// The file of the last in-sync copy may return, as with a directory that was not mounted.
	isLast := m.InSync && !slices.ContainsFunc(InSyncHosts(e.Volume), func(id uint64) bool { return id != c.NodeId && responds(e.site.Node(id)) })
	hasVanished := r.Absent && m.Made && !isLast
	isOtherFile := IsOtherFile(c, r) || (!r.Absent && r.Arriving)
	if hasVanished || isOtherFile {
		e.remove(c) // a host removes only the file with this id
		if hasVanished {
			e.addEvent(vocab.EventCopyLost, c.NodeId, text.CopyLost)
		} else {
			e.addEvent(vocab.EventCopyLost, c.NodeId, text.CopyInTheWay)
		}
		return
	}

	if len(key) == keyBytes && (!m.Made || !bytes.Equal(key, m.Key)) {
		m.Made = true
		m.Key = key
		e.Reorder()
	}

	why := strings.ToValidUTF8(r.Error[:min(len(r.Error), maxErrorBytes)], "")
	if why != "" && m.Error == "" {
		e.addEvent(vocab.EventCopyFailed, c.NodeId, text.CopyFailed, why)
	}
	if m.InSync && (why == "") != (m.Error == "") { // see CopyPeer.failing
		e.Reorder()
	}

	label := r.Label
	m.Error = why
	m.Fault = r.Fault
	m.Partial = label == nil || label.Partial || r.Fault == shrunk
	if r.Fault == shrunk {
		m.Differences = nil // the writer fills the whole file again
	}

	// Such a file must not become the writer, and no session may be running that could drop it.
	switch {
	case m.InSync && r.Fault == outdated:
		e.markOutOfSync(c)
		e.addEvent(vocab.EventCopyOutdated, c.NodeId, text.CopyOutdated)
	case m.InSync && r.Fault == shrunk:
		e.drop(c)
	}
}

// IsStaleInventory reports whether v has migrated or is replicated, and an inventory at revision predates its newest
// order.
func IsStaleInventory(v *logv1.ClusterVolume, revision uint64) bool {
	return (v.Copy != 0 || v.Replication != nil) && revision < v.OrderRevision
}
