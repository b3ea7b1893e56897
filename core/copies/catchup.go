package copies

import (
	"iter"
	"slices"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// maxCatchUps is the number of mirrors that catch up on one host at a time.
const maxCatchUps = 3

const (
	noCondition      = logv1.CopyCondition_COPY_CONDITION_UNSPECIFIED
	catchingUp       = logv1.CopyCondition_COPY_CONDITION_CATCHING_UP
	unreachable      = logv1.CopyCondition_COPY_CONDITION_UNREACHABLE
	tooSlow          = logv1.CopyCondition_COPY_CONDITION_TOO_SLOW
	writerUnreadable = logv1.CopyCondition_COPY_CONDITION_WRITER_UNREADABLE
)

// isFailing reports whether a mirror has a problem that a copy on another host would not have.
func isFailing(m *logv1.Mirror) bool {
	return m.Error != "" || m.Condition == unreachable || m.Condition == tooSlow
}

// IsBusy reports whether a mirror, which may be nil, is catching up or being verified.
func IsBusy(m *logv1.Mirror) bool {
	return m.GetCondition() == catchingUp || m.GetVerification() != nil
}

func clearProgress(m *logv1.Mirror) {
	m.Condition = noCondition
	m.Percent = 0
	m.Queued = false
}

// followProgress stores what the writer's session reports about the mirrors. A mirror that is not listed has no condition.
func (e *Edit) followProgress(list []*logv1.CopyProgress) {
	reported := map[*logv1.VolumeCopy]*logv1.CopyProgress{}
	for _, p := range list {
		reported[e.mirrorByRef(p.GetRef())] = p
	}

	for _, c := range e.Volume.Copies {
		m := c.GetMirror()
		if m == nil {
			continue
		}

		progress := reported[c]
		if !m.IsInSync() || m.Verification != nil {
			m.Percent = min(progress.GetPercent(), 100)
		}

		// A mirror that is dropped again and again stays too slow while it is in sync, so that it is replaced.
		condition := progress.GetCondition()
		if m.IsInSync() && condition != tooSlow {
			condition = noCondition
		}
		if m.Condition == condition {
			continue
		}

		m.Condition = condition
		if stall := e.view.describeStall(e.Volume, c); stall != "" {
			host := e.view.Node(c.NodeId).GetName()
			e.Events = append(e.Events, Event{Type: vocab.EventCopyStalled, Node: host, Message: stall})
		}
	}
}

// describeStall returns why a mirror makes no progress and what happens next, or "".
func (s View) describeStall(v *logv1.ClusterVolume, c *logv1.VolumeCopy) string {
	host := s.Node(c.NodeId).GetName()
	limit := text.Millis(s.Settings.GetCopyAbsenceMs())
	switch c.GetMirror().GetCondition() {
	case unreachable:
		return text.CopyUnreachable.With(v.Name, host, v.Node, limit)
	case tooSlow:
		return text.CopyTooSlow.With(v.Name, host, limit)
	case writerUnreadable:
		return text.CopyLacksSource.With(v.Name, host, v.Node)
	}
	return ""
}

// queueCatchUps lets each mirror wait while its host has enough other catch-ups.
func (e *Edit) queueCatchUps() {
	for _, c := range e.Volume.Copies {
		m := c.GetMirror()
		if m == nil {
			continue
		}

		m.Queued = m.Condition == catchingUp && e.countOtherCatchUps(c.NodeId) >= maxCatchUps
	}
}

// countOtherCatchUps returns the number of other volumes that send data to a host, up to maxCatchUps.
func (e *Edit) countOtherCatchUps(node uint64) int {
	count := 0
	for m := range e.otherBusyMirrors(node) {
		if m.Condition == catchingUp && !m.Queued {
			count++
		}
		if count == maxCatchUps {
			break
		}
	}
	return count
}

// hasOtherBusyMirror reports whether a host catches up or verifies a mirror of another volume.
func (e *Edit) hasOtherBusyMirror(node uint64) bool {
	for range e.otherBusyMirrors(node) {
		return true
	}
	return false
}

// otherBusyMirrors yields the busy mirrors of other volumes on a host.
// A mirror whose writer is unusable causes no load, and is left out.
func (e *Edit) otherBusyMirrors(node uint64) iter.Seq[*logv1.Mirror] {
	s := e.view
	causesLoad := func(v *logv1.ClusterVolume) bool {
		isOther := v.Uid != e.Volume.Uid
		return isOther && IsBusy(On(v, node).GetMirror()) && s.hasUsableWriter(v)
	}

	return func(yield func(*logv1.Mirror) bool) {
		// The edits of this plan are newer than the records of the same volumes in the state.
		for _, edit := range s.planned {
			if !causesLoad(edit.Volume) {
				continue
			}
			if !yield(On(edit.Volume, node).GetMirror()) {
				return
			}
		}

		for _, v := range s.BusyOn(node) {
			if s.isPlanned(v) || !causesLoad(v) {
				continue
			}
			if !yield(On(v, node).GetMirror()) {
				return
			}
		}
	}
}

// isPlanned reports whether the present plan has an edit of a volume.
func (s View) isPlanned(v *logv1.ClusterVolume) bool {
	return slices.ContainsFunc(s.planned, func(edit *Edit) bool { return edit.Volume.Uid == v.Uid })
}
