package copies

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

const (
	planned   = logv1.MirrorState_MIRROR_STATE_PLANNED
	outOfSync = logv1.MirrorState_MIRROR_STATE_OUT_OF_SYNC
	inSync    = logv1.MirrorState_MIRROR_STATE_IN_SYNC
)

func asMirror(m *logv1.Mirror) *logv1.VolumeCopy_Mirror { return &logv1.VolumeCopy_Mirror{Mirror: m} }

// Wanted returns the number of copies that a volume should have, including the writer's.
func Wanted(v *logv1.ClusterVolume) int { return int(max(v.GetSpec().GetCopyCount(), 1)) }

// InSyncHosts returns the hosts whose copies are in sync, the writer's first. A writer whose file is lost is left out.
func InSyncHosts(v *logv1.ClusterVolume) (nodes []uint64) {
	if v.GetNodeId() == 0 {
		return nil
	}
	if !hasLostWriter(v) {
		nodes = append(nodes, v.NodeId)
	}
	for _, c := range v.Copies {
		if c.GetMirror().IsInSync() {
			nodes = append(nodes, c.NodeId)
		}
	}
	return nodes
}

// Startable returns the hosts on which a VM can start with a replicated volume. A failed writer is left out
// if another copy is in sync.
func Startable(v *logv1.ClusterVolume) []uint64 {
	nodes := InSyncHosts(v)
	if len(nodes) > 1 && v.Status.GetPhase() == logv1.VolumePhase_VOLUME_PHASE_FAILED {
		return nodes[1:] // the first one is the writer
	}
	return nodes
}

// On returns the record of a volume's copy on a host other than the writer's, or nil.
func On(v *logv1.ClusterVolume, node uint64) *logv1.VolumeCopy {
	if i := slices.IndexFunc(v.GetCopies(), func(c *logv1.VolumeCopy) bool { return c.NodeId == node }); i >= 0 {
		return v.Copies[i]
	}
	return nil
}

// Event describes a change of a volume for people.
type Event struct {
	Type          vocab.EventType
	Node, Message string
}

// Edit is a new version of a replicated volume.
type Edit struct {
	Volume *logv1.ClusterVolume
	Events []Event
	// MustRestartGuest is set if a repair waits for the next session, so a guest that writes the volume must restart.
	MustRestartGuest bool

	view View
	old  *logv1.ClusterVolume
}

// Edit begins to change a volume in the entry of the view.
func (s View) Edit(v *logv1.ClusterVolume) *Edit {
	return &Edit{Volume: proto.CloneOf(v), view: s, old: v}
}

// IsChanged reports whether the volume differs from the one that the edit began with.
func (e *Edit) IsChanged() bool { return !logv1.Equal(e.old, e.Volume) }

// requestReports gives the volume a new version even if its desired state stays the same. That voids each proposal
// which is under way, and its hosts answer with new reports.
func (e *Edit) requestReports() { e.Volume.DesiredRevision = e.view.Index }

// addEvent adds an event about a node. The first two arguments of the template are the names of the volume and the node.
func (e *Edit) addEvent(kind vocab.EventType, node uint64, t *text.Template, args ...any) {
	name := e.view.Node(node).GetName()
	message := t.With(append([]any{e.Volume.Name, name}, args...)...)
	e.Events = append(e.Events, Event{Type: kind, Node: name, Message: message})
}

// SetWanted sets the number of copies. Plan then adds or removes them.
func (e *Edit) SetWanted(copyCount uint32) {
	v := e.Volume
	v.Spec.CopyCount = copyCount
	if copyCount <= 1 || v.Replication != nil {
		return
	}

	v.Replication = &logv1.Replication{}
}

// Grow sets the size of a volume and its mirrors, and returns their hosts.
func (e *Edit) Grow(mib uint64) (nodes []uint64) {
	v := e.Volume
	v.Spec.SizeMib = mib
	nodes = []uint64{v.NodeId}
	for _, c := range v.Copies {
		if c.GetMirror() != nil {
			c.SizeMib = mib
			nodes = append(nodes, c.NodeId)
		}
	}

	if v.NodeId != 0 {
		v.Status.Message = text.VolumeGrowing.With(v.Node)
	}
	return nodes
}

// DesiredMiB returns the size in the desired state of a copy. A mirror grows only after the writer, because the target of a live
// migration must give the guest a disk of the same size.
func DesiredMiB(v *logv1.ClusterVolume, c *logv1.VolumeCopy) uint64 {
	writerMiB := v.Status.GetSizeMib()
	if c.GetMirror() == nil || writerMiB == 0 {
		return c.SizeMib
	}
	return min(writerMiB, c.SizeMib)
}

// IsLost reports whether a volume, which may be nil, has no in-sync copy left.
func (s View) IsLost(v *logv1.ClusterVolume) bool {
	return v.GetStatus().GetPhase() == logv1.VolumePhase_VOLUME_PHASE_LOST && len(InSyncHosts(v)) == 0
}

// Promote makes the mirror on a host the writer. No instance may have the volume open, except a source that
// has handed its guest over. The caller has checked that the host is one of Startable.
func (e *Edit) Promote(node uint64) {
	v := e.Volume
	c := On(v, node)
	r := v.Replication
	oldHost := v.NodeId
	oldPhase := v.Status.GetPhase()

	if r.RepairFrom != 0 {
		e.cancelRepair(text.CopiesHaveChanged.With())
	}

	// Differences and progress are relative to the writer.
	promoted := c.GetMirror()
	for _, other := range v.Copies {
		m := other.GetMirror()
		if m == nil {
			continue
		}
		clearProgress(m)

		// The new writer populates a mirror that has never been complete, so that file has no version to keep.
		if m != promoted && !wasNeverComplete(m) {
			inheritDifferences(m, promoted)
		}
	}

	// The two copies swap their records.
	demoted := inSync
	if oldPhase == logv1.VolumePhase_VOLUME_PHASE_FAILED {
		demoted = outOfSync
	}
	c.State = asMirror(&logv1.Mirror{
		State:          demoted,
		Key:            r.Key,
		JoinedRevision: e.view.Index,
		Differences:    promoted.Differences,
		VerifiedAt:     promoted.VerifiedAt,
		VerifyTime:     promoted.VerifyTime,
	})
	v.NodeId, c.NodeId = c.NodeId, v.NodeId
	v.CopyId, c.CopyId = c.CopyId, v.CopyId
	v.Node = e.view.Node(node).GetName()
	r.Key = promoted.Key
	r.SessionKey = nil
	r.RecoverFrom = 0
	e.markReady(v.Status.GetSizeMib())

	isOldFileGone := e.view.Node(oldHost).GetHost() == nil || oldPhase == logv1.VolumePhase_VOLUME_PHASE_LOST
	if isOldFileGone {
		e.forget(oldHost)
	}

	e.addEvent(vocab.EventCopyPromoted, node, text.CopyPromoted)
}

// markReady records that the writer has a usable file.
func (e *Edit) markReady(sizeMiB uint64) {
	e.Volume.SetCreated()
	e.Volume.Status = &logv1.VolumeStatus{Phase: logv1.VolumePhase_VOLUME_PHASE_READY, SizeMib: sizeMiB}
}

// remove tells a host to delete its mirror, which no longer counts as in sync.
func (e *Edit) remove(c *logv1.VolumeCopy) {
	cause := logv1.DeletionCause_DELETION_CAUSE_UNVERIFIED_COPY
	if c.GetMirror().RetirementVerified {
		cause = logv1.DeletionCause_DELETION_CAUSE_VERIFIED_COPY
	}

	// A cancelled move can leave most of a large volume, which must not occupy its host for a week.
	deletion := record.NewDeletion(e.view.Settings, cause, e.Volume.Project)
	deletion.Disposable = wasNeverComplete(c.GetMirror())
	c.SetRemoving(deletion)
}

// wasNeverComplete reports whether a mirror has never had a whole version of its volume.
func wasNeverComplete(m *logv1.Mirror) bool { return m.Partial && m.JoinedRevision == 0 }

// forget deletes the record of a copy. The file becomes an orphaned disk.
func (e *Edit) forget(node uint64) {
	e.Volume.Copies = slices.DeleteFunc(e.Volume.Copies, func(c *logv1.VolumeCopy) bool { return c.NodeId == node })
}

// Desired returns the desired state of the copy of a replicated volume on a host, or nil if that copy is to be removed.
// prefetch returns the files that the volume's VM needs.
func (s View) Desired(v *logv1.ClusterVolume, node uint64, prefetch func() []*blixardv1.ImageRef) *logv1.DesiredReplication {
	r := v.Replication
	c := On(v, node)
	isRemoved := v.IsDeleting() || (c != nil && c.GetMirror() == nil)
	if r == nil || isRemoved {
		return nil
	}

	desired := &logv1.DesiredReplication{
		Generation: s.Generation,
		Version:    v.DesiredRevision,
		Epoch:      r.Epoch,
		SessionKey: r.SessionKey,
		Ref:        &logv1.CopyRef{NodeId: node, CopyId: v.CopyId},
	}

	// Only the in-sync copies must have had the confirmed checkpoint.
	isWriter := c == nil
	if isWriter || c.GetMirror().IsInSync() {
		desired.Confirmed = r.Confirmed
	}

	if !isWriter {
		desired.Ref.CopyId = c.CopyId
		desired.DiskTest = c.GetMirror().DiskTest
		desired.Prefetch = prefetch()
		return desired
	}

	desired.Writer = true
	desired.CatchUpBytesPerSecond = uint64(s.Settings.GetCatchUpMib()) << 20
	for _, other := range v.Copies {
		if other.GetMirror().IsCreated() {
			desired.Peers = append(desired.Peers, s.peer(other, r.Restoring))
		}
	}
	return desired
}

// peer returns a mirror as the writer's desired state shows it.
func (s View) peer(c *logv1.VolumeCopy, isRestoring bool) *logv1.CopyPeer {
	m := c.GetMirror()
	host := s.Node(c.NodeId).GetHost()
	p := &logv1.CopyPeer{
		Ref:             &logv1.CopyRef{NodeId: c.NodeId, CopyId: c.CopyId},
		Address:         s.Node(c.NodeId).GetAddress(),
		Key:             m.Key,
		InSync:          m.IsInSync(),
		Failing:         m.IsInSync() && m.Error != "",
		LeftAt:          m.LeftAt,
		Superseded:      m.Superseded,
		Queued:          m.Queued,
		Differences:     m.Differences,
		FillsUnreadable: m.FillsUnreadable,
		Fenced:          host.GetSuspect() && host.GetEpochState() != logv1.EpochState_EPOCH_STATE_ACTIVE,
	}

	switch {
	case isRestoring: // the snapshot replaces all data, so there is nothing to verify
		p.Retiring = true
	case m.Verification != nil: // a retiring mirror stays in sync until it is verified
		p.Verification = m.Verification
	default:
		p.Retiring = m.Retiring
	}
	return p
}

// Reservations returns the hosts that reserve space for a volume, and the MiB of each.
func Reservations(v *logv1.ClusterVolume) map[uint64]int64 {
	mib := map[uint64]int64{v.NodeId: int64(record.VolumeMiB(v))}
	for _, c := range v.Copies {
		mib[c.NodeId] += int64(record.CopyMiB(v, c.SizeMib))
	}
	return mib
}

// AddedReservations returns the MiB that edits add on each host. stored returns a volume by its name, before the edits.
func AddedReservations(edits []*Edit, stored func(string) *logv1.ClusterVolume) map[uint64]int64 {
	added := map[uint64]int64{}
	for _, e := range edits {
		before := Reservations(stored(e.Volume.Name))
		// any order: sums
		for id, mib := range Reservations(e.Volume) {
			added[id] += mib - before[id]
		}
	}
	return added
}
