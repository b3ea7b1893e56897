package copies

import (
	"bytes"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/replica"
)

const (
	keyBytes      = 32
	maxErrorBytes = 400
)

// Observe applies a host's report about its copy, which is untrusted. revision is that of the orders which
// the host had carried out. The status of the writer's copy is left to the caller.
func (e *Edit) Observe(node uint64, r *logv1.VolumeReport, revision uint64) {
	v, c := e.Volume, On(e.Volume, node)
	switch {
	case v.Replication == nil || v.Deleting:
	case v.Replication.Searching:
		e.updateFound(node, r)
	case v.NodeId == node && !r.Absent && r.Copy == v.Copy && revision >= v.OrderRevision:
		e.observeWriter(r.Replication)
	case c.GetMirror() != nil && revision >= c.OrderRevision:
		e.observeMirror(c, r)
	}
}

func (e *Edit) observeWriter(r *logv1.ReplicationReport) {
	v := e.Volume
	if len(r.GetKey()) == keyBytes {
		v.Replication.Key = r.Key
	}
	for _, p := range r.GetProgress() {
		if c := On(v, p.GetId().GetNodeId()); c.GetMirror() != nil && c.Copy == p.Id.Copy && !c.Mirror.InSync {
			c.Mirror.Percent = min(p.Percent, 100)
		}
	}
	if change := r.GetChange(); change.GetVersion() == v.OrderRevision && len(change.GetSessionKey()) == keyBytes {
		e.changeSet(change)
	}
}

// changeSet decides a proposal with the current version. The new version tells the session the result.
func (e *Edit) changeSet(change *logv1.SetChange) {
	v, r := e.Volume, e.Volume.Replication
	isOpen := change.Kind == logv1.SetChangeKind_SET_CHANGE_KIND_OPEN
	if !isOpen && !bytes.Equal(change.SessionKey, r.SessionKey) {
		return
	}
	e.Reorder()
	c := On(v, change.GetId().GetNodeId())
	switch m := c.GetMirror(); {
	case isOpen:
		r.Epoch, r.SessionKey = &logv1.Incarnation{Generation: e.site.Generation, Index: e.site.Index}, change.SessionKey
	case m == nil || !replica.SameCopy(change.Id, &logv1.CopyID{NodeId: c.NodeId, Copy: c.Copy}):
	case change.Kind == logv1.SetChangeKind_SET_CHANGE_KIND_ADD && m.Made && !m.InSync:
		m.InSync, m.Percent = true, 0
		e.addEvent("CopyAdded", c.NodeId, text.CopyAdded)
	case change.Kind == logv1.SetChangeKind_SET_CHANGE_KIND_DROP && m.InSync:
		if m.InSync = false; !m.Retiring {
			e.addEvent("CopyDropped", c.NodeId, text.CopyDropped)
		}
	}
}

func (e *Edit) observeMirror(c *logv1.VolumeCopy, r *logv1.VolumeReport) {
	m, key := c.Mirror, r.Replication.GetKey()
	// The file of the last current copy may return, as with a directory that was not mounted.
	isLast := m.InSync && !slices.ContainsFunc(InSet(e.Volume), func(id uint64) bool { return id != c.NodeId && responds(e.site.Node(id)) })
	if r.Absent && m.Made && !isLast || !r.Absent && (r.Copy != c.Copy || r.Arriving) {
		e.remove(c) // a host removes only the file with this id
		e.addEvent("CopyLost", c.NodeId, text.CopyLost)
		return
	}
	if len(key) == keyBytes && (!m.Made || !bytes.Equal(key, m.Key)) {
		m.Made, m.Key = true, key
		e.Reorder()
	}
	why := strings.ToValidUTF8(r.Error[:min(len(r.Error), maxErrorBytes)], "")
	if why != "" && m.Error == "" {
		e.addEvent("CopyFailed", c.NodeId, text.CopyFailed, why)
	}
	if m.InSync && (why == "") != (m.Error == "") { // see CopyPeer.failing
		e.Reorder()
	}
	m.Error, m.Partial = why, r.Replication.GetLabel() == nil || r.Replication.Label.Partial
}

// IsStaleInventory reports whether v has migrated or is replicated, and an inventory at revision predates its newest
// order.
func IsStaleInventory(v *logv1.ClusterVolume, revision uint64) bool {
	return (v.Copy != 0 || v.Replication != nil) && revision < v.OrderRevision
}
