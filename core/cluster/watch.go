package cluster

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// News is the difference between an earlier revision and the current state. News contains the
// removals and the current version of each changed resource, without intermediate versions.
type News struct {
	Removed   []*logv1.Removed // oldest first; a name may have been reused since
	VMs       []*logv1.VM      // as returned by Shown, in no particular order
	Nodes     []*logv1.Node
	Volumes   []*logv1.ClusterVolume
	Networks  []*logv1.ClusterNetwork
	Snapshots []*logv1.VMSnapshot
	Images    []*logv1.ArtifactRecord
	Events    []*logv1.Event // oldest first
}

// Since returns the changes after a revision, in O(log n) plus the size of the result. If after is
// 0, it returns everything. ok is false if some of the changes are no longer retained. Events are
// optional, because they are retained for the shortest time.
func (s *State) Since(after uint64, events bool) (n News, ok bool) {
	lacksRemovals := after < s.meta.GetRemovedFloor()
	lacksEvents := events && after < s.meta.GetEventFloor()
	if after != 0 && (lacksRemovals || lacksEvents) {
		return News{}, false
	}

	from := sortKey(after + 1)
	s.idx.ByRevision.Ascend(from, func(_ string, key string) bool {
		r := getRecord[Resource](s, key)
		n.Add(s, r)
		if node, _ := r.(*logv1.Node); node.GetHost().GetHeardRevision() > after {
			n.VMs = s.appendVMsOfHost(n.VMs, node, after)
		}
		return true
	})

	if after != 0 {
		ascendRecords(s, removedPrefix, from, func(r *logv1.Removed) bool {
			n.Removed = append(n.Removed, r)
			return true
		})
	}
	if events {
		ascendRecords(s, eventPrefix, from, func(e *logv1.Event) bool {
			n.Events = append(n.Events, e)
			return true
		})
	}
	return n, true
}

// Add adds a resource of a state, unless it is nil.
func (n *News) Add(s *State, r Resource) {
	switch m := r.(type) {
	case *logv1.VM:
		n.VMs = append(n.VMs, s.Shown(m))
	case *logv1.Node:
		n.Nodes = append(n.Nodes, m)
	case *logv1.ClusterVolume:
		if m.Owner == "" { // an own volume is a part of its VM, and leaves no tombstone
			n.Volumes = append(n.Volumes, m)
		}
	case *logv1.ClusterNetwork:
		n.Networks = append(n.Networks, m)
	case *logv1.VMSnapshot:
		n.Snapshots = append(n.Snapshots, m)
	case *logv1.ArtifactRecord:
		n.Images = append(n.Images, m)
	}
}

// appendVMsOfHost appends the otherwise unchanged VMs of a host that started or stopped responding,
// because Shown depends on that. Standby placements are skipped.
func (s *State) appendVMsOfHost(list []*logv1.VM, n *logv1.Node, after uint64) []*logv1.VM {
	s.Placed(n.Id, func(vm *logv1.VM) bool {
		if vm.Revision <= after && vm.Placement.GetNodeId() == n.Id {
			list = append(list, s.Shown(vm))
		}
		return true
	})
	return list
}

// addTombstone records the removal of a resource for watchers. Beyond the retention limit, the
// oldest tombstone is dropped.
func (tx *tx) addTombstone(r *logv1.Removed) {
	r.Revision = tx.index
	tx.putRecord(removedPrefix+sortKey(tx.index)+r.Uid+"/"+r.Name, r)
	if tx.tombstoneCount <= tx.retention.Removals {
		return
	}

	oldest := ""
	tx.records.Ascend(removedPrefix, func(k string, r storedRecord) bool {
		oldest = k
		tx.meta.RemovedFloor = max(tx.meta.RemovedFloor, r.msg.(*logv1.Removed).Revision) // a restore raises the floor
		return false
	})
	tx.deleteRecord(oldest)
}
