package cluster

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Delta is the difference between an earlier revision and the current state. A Delta contains the
// removals and the current version of each changed resource, without intermediate versions.
type Delta struct {
	Removed   []*logv1.Removed // oldest first; a name may have been reused since
	VMs       []*logv1.VM      // as returned by WithDerivedStatus, in no particular order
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
func (s *State) Since(after uint64, events bool) (delta Delta, ok bool) {
	// A watcher that starts from nothing has seen no resource, so it can't miss a removal.
	isResuming := after != 0
	lacksRemovals := after < s.meta.GetRemovedFloor()
	lacksEvents := events && after < s.meta.GetEventFloor()
	if isResuming && (lacksRemovals || lacksEvents) {
		return Delta{}, false
	}

	from := sortKey(after + 1)
	s.idx.ByRevision.Ascend(from, func(_ string, key string) bool {
		resource := getRecord[Resource](s, key)
		delta.Add(s, resource)

		// The state of a host changes how its VMs are shown, although their records are the same.
		node, isNode := resource.(*logv1.Node)
		if isNode && node.GetHost().GetLivenessRevision() > after {
			delta.VMs = s.appendVMsOfHost(delta.VMs, node, after)
		}
		return true
	})

	if isResuming {
		ascendRecords(s, removedPrefix, from, func(removed *logv1.Removed) bool {
			delta.Removed = append(delta.Removed, removed)
			return true
		})
	}

	if events {
		ascendRecords(s, eventPrefix, from, func(event *logv1.Event) bool {
			delta.Events = append(delta.Events, event)
			return true
		})
	}
	return delta, true
}

// Add adds a resource of a state, unless it is nil.
func (n *Delta) Add(s *State, r Resource) {
	switch m := r.(type) {
	case *logv1.VM:
		n.VMs = append(n.VMs, s.WithDerivedStatus(m))
	case *logv1.Node:
		n.Nodes = append(n.Nodes, m)
	case *logv1.ClusterVolume:
		if isWatched(m) {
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

// isWatched reports whether watchers see a volume.
func isWatched(volume *logv1.ClusterVolume) bool { return volume.IsNamed() }

// appendVMsOfHost appends the otherwise unchanged VMs of a host that started or stopped responding,
// because WithDerivedStatus depends on that. Standby placements are skipped.
func (s *State) appendVMsOfHost(list []*logv1.VM, host *logv1.Node, after uint64) []*logv1.VM {
	s.Placed(host.Id, func(vm *logv1.VM) bool {
		if vm.Revision <= after && vm.Placement.GetNodeId() == host.Id {
			list = append(list, s.WithDerivedStatus(vm))
		}
		return true
	})
	return list
}

// addTombstone records the removal of a resource for watchers. Beyond the retention limit, the
// oldest tombstone is dropped.
func (tx *tx) addTombstone(removed *logv1.Removed) {
	removed.Revision = tx.index
	key := removedPrefix + sortKey(tx.index) + removed.Uid + "/" + removed.Name
	tx.putRecord(key, removed)

	if tx.tombstoneCount > tx.retention.Removals {
		tx.dropOldestTombstone()
	}
}

// dropOldestTombstone raises the floor too, so that no watcher resumes from before the removal and misses it.
func (tx *tx) dropOldestTombstone() {
	var oldestKey string
	var oldest *logv1.Removed
	tx.records.of(removedPrefix).Ascend(removedPrefix, func(key string, stored storedRecord) bool {
		oldestKey = key
		oldest = stored.msg.(*logv1.Removed)
		return false
	})

	// After a restore, the floor is above the tombstones of the backup, and must stay there.
	tx.meta.RemovedFloor = max(tx.meta.RemovedFloor, oldest.Revision)
	tx.deleteRecord(oldestKey)
}
