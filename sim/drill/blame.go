package drill

import (
	"slices"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/check"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/blocks"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/sim/world/mirrors"
)

// blames are the events that report a failure.
var blames = []vocab.EventType{
	vocab.EventHostSuspect, vocab.EventHostFenced, vocab.EventServerAbsent,
	vocab.EventCopyFailed, vocab.EventCopyLost, vocab.EventCopyDropped,
}

// expectNoBlame fails the run if a later entry reports the failure of a host, a server or a copy.
func (w *env) expectNoBlame() {
	isUnclosed := w.watchUnclosedVolumes()

	world.Observe(w.World, func(e world.EntryApplied) {
		mayDrop := slices.ContainsFunc(e.Changes, func(c cluster.Change) bool {
			volume, _ := c.Record.(*logv1.ClusterVolume)
			return isUnclosed[volume.GetUid()]
		})

		for _, change := range e.Changes {
			event, _ := change.Record.(*logv1.Event)
			isExcused := vocab.TypeOf(event) == vocab.EventCopyDropped && w.Excuses(exemption.UnclosedSession, mayDrop)
			if slices.Contains(blames, vocab.TypeOf(event)) && !isExcused {
				w.FailRun(check.NotBlamed, "index %d: no machine has failed, and %s has the event %s", change.Index, event.Node, event.Type)
			}
		}
	})
}

// watchUnclosedVolumes returns the uids of the volumes with a session that was not closed, and keeps that set up to date.
func (w *env) watchUnclosedVolumes() map[string]bool {
	isUnclosed := map[string]bool{}
	for _, volume := range world.SortedValues(w.Newest.Volumes) {
		isUnclosed[volume.Uid] = !w.hasCopy(volume.Uid, hasSession) && w.hasCopy(volume.Uid, hasBitmap)
	}

	world.Observe(w.World, func(e mirrors.SessionEnded) {
		if e.Err != nil {
			isUnclosed[e.UID] = true
		}
	})

	// The simulated source of a live move does not wait for its session.
	world.Observe(w.World, func(e mirrors.SessionStarting) {
		if w.hasCopy(e.Volume.UID, hasSession) {
			isUnclosed[e.Volume.UID] = true
		}
	})
	return isUnclosed
}

func hasSession(c *blocks.Copy) bool { return c.Session != nil }

func hasBitmap(c *blocks.Copy) bool { return len(c.Label.GetLog().GetBitmap()) > 0 }

// hasCopy reports whether a machine has a matching copy of the volume with a uid.
func (w *env) hasCopy(uid string, matches func(*blocks.Copy) bool) bool {
	return slices.ContainsFunc(w.Machines, func(m *world.Machine) bool {
		v := m.Volumes[uid]
		return v != nil && v.Blocks != nil && matches(v.Blocks)
	})
}
