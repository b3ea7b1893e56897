package cluster

import (
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// reindexRecord updates all indexes for one changed record.
//
// Like each reindex function, it replaces the entries of the old version with those of the new one.
// old is nil for a creation, and now is nil for a deletion.
func (s *State) reindexRecord(key string, old, now proto.Message) {
	reindexRevision(&s.idx.TableRows, key, network.RowRevision(old), network.RowRevision(now))
	reindexRevision(&s.idx.ByRevision, key, revisionOf(old), revisionOf(now))
	s.catalog.Update(key, old, now)
	s.reindexNamedPaths(key, old, now)

	newest := now
	if now == nil {
		newest = old
	}

	switch newest := newest.(type) {
	case *logv1.VM:
		old, now := versionsAs[*logv1.VM](old, now)
		s.reindexVM(old, now)
		s.addresses.UpdateVM(old, now)
		s.reindexPorts(old, now)
		s.reindexHolds(old, now)
		s.reindexPaths(old, now)
		s.reindexDevices(old, now)
		s.hosts.UpdateVM(old, now)
		s.usage.UpdateVM(old, now)

	case *logv1.History:
		old, now := versionsAs[*logv1.History](old, now)
		s.usage.UpdateHistory(old, now)

	case *logv1.Node:
		old, now := versionsAs[*logv1.Node](old, now)
		s.reindexNode(old, now)
		s.addresses.UpdateNode(old, now)
		s.holders.Update(old, now)
		s.reindexPortSpaces(old, now)
		s.reindexKey(old.GetKey(), now.GetKey(), key)
		if nodeRightsDiffer(old, now) {
			s.rightsRevision = s.meta.Applied
		}

	case *logv1.Token:
		hash := key[len(tokenPrefix):]
		s.idx.TokenByHash.Delete(hash)
		if now != nil {
			s.idx.TokenByHash.Set(hash, newest)
		}
		s.rightsRevision = s.meta.Applied

	case *logv1.ClusterVolume:
		old, now := versionsAs[*logv1.ClusterVolume](old, now)
		s.reindexVolume(old, now)

	case *logv1.ClusterNetwork:
		old, now := versionsAs[*logv1.ClusterNetwork](old, now)
		s.addresses.UpdateNetwork(old, now)

	case *logv1.ImportRecord:
		s.reindexOriginal(versionsAs[*logv1.ImportRecord](old, now))

	case *logv1.FloatingAddress:
		s.addresses.Reserve(newest.Address, now != nil)

	case *logv1.VMSnapshot:
		old, now := versionsAs[*logv1.VMSnapshot](old, now)
		s.reindexSnapshot(old, now)

	case *logv1.StoreRoot:
		s.reindexRoot(versionsAs[*logv1.StoreRoot](old, now))

	case *logv1.User:
		old, now := versionsAs[*logv1.User](old, now)
		s.reindexKey(old.GetKey(), now.GetKey(), userPrefix+now.GetName())
		s.rightsRevision = s.meta.Applied

	case *logv1.DedupeRecord:
		const remove = -1
		const add = 1
		old, now := versionsAs[*logv1.DedupeRecord](old, now)
		s.indexAnswer(key, old, remove)
		s.indexAnswer(key, now, add)

	case *logv1.ArtifactRecord:
		old, now := versionsAs[*logv1.ArtifactRecord](old, now)
		reindexImage(&s.idx, old, now)

	case *logv1.Removed:
		old, now := versionsAs[*logv1.Removed](old, now)
		if old != nil {
			s.tombstoneCount--
		}
		if now != nil {
			s.tombstoneCount++
		}

	case *logv1.Event:
		old, now := versionsAs[*logv1.Event](old, now)
		if old != nil {
			s.eventBytes -= eventSize(old)
		}
		if now != nil {
			s.eventBytes += eventSize(now)
		}
	}
}

// versionsAs converts both versions of a record to their type. A missing version becomes a nil pointer.
func versionsAs[M proto.Message](old, now proto.Message) (M, M) {
	typedOld, _ := old.(M)
	typedNow, _ := now.(M)
	return typedOld, typedNow
}

// nodeRightsDiffer reports whether a change of a node can change what a caller may do.
func nodeRightsDiffer(old, now *logv1.Node) bool {
	hasOtherIdentity := old.GetKey() != now.GetKey() || old.GetName() != now.GetName()
	hasOtherRole := old.GetLost() != now.GetLost() || old.GetServer() != now.GetServer()
	return hasOtherIdentity || hasOtherRole
}

// reindexRevision moves key to its new revision in an index. A revision of 0 stands for no entry.
func reindexRevision(index *sortedIndex[string, string], key string, from, to uint64) {
	if from == to {
		return
	}

	if from != 0 {
		index.Delete(sortKey(from) + key)
	}
	if to != 0 {
		index.Set(sortKey(to)+key, key)
	}
}

// revisionOf returns the revision of a resource that watchers get, or 0 for another record.
func revisionOf(record proto.Message) uint64 {
	if volume, _ := record.(*logv1.ClusterVolume); volume.GetOwner() != "" { // a disk is part of its VM
		return 0
	}
	if r, ok := record.(Resource); ok {
		return r.GetRevision()
	}
	return 0
}

// side is one of the placements of a VM, and when its host's assignment last changed.
type side struct {
	p        *logv1.Placement
	revision uint64
}

// sidesOf returns the VM's active placement, and the standby placement of its migration. A missing
// placement has a nil p.
func sidesOf(vm *logv1.VM) [2]side {
	migration := vm.GetMigration()
	return [2]side{
		{p: vm.GetPlacement(), revision: vm.GetAssignmentRevision()},
		{p: migration.GetOther(), revision: migration.GetAssignmentRevision()},
	}
}

// sameSides reports whether two versions of a VM are on the same hosts, with the same assignment revisions.
func sameSides(old, now [2]side) bool {
	for i := range old {
		if old[i].p.GetNodeId() != now[i].p.GetNodeId() {
			return false
		}
		if old[i].p != nil && old[i].revision != now[i].revision {
			return false
		}
	}
	return true
}

func (s *State) reindexVM(old, now *logv1.VM) {
	if old.GetUid() != now.GetUid() {
		if old != nil {
			s.idx.VMByUID.Delete(uidKey(old.Uid))
		}
		if now != nil {
			s.idx.VMByUID.Set(uidKey(now.Uid), now.Name)
		}
	}

	s.reindexPlacements(old, now)

	hadStandby := old.GetMigration().GetOther() != nil
	hasStandby := now.GetMigration().GetOther() != nil
	switch {
	case hadStandby && !hasStandby:
		s.idx.MigratingVMs.Delete(old.Name)
	case hasStandby && !hadStandby:
		s.idx.MigratingVMs.Set(now.Name, struct{}{})
	}

	if old != nil {
		s.unindexVMWork(old)
	}
	if now != nil {
		s.indexVMWork(now)
	}
}

// reindexPlacements updates idx.PlacedVMs and idx.Assignments.
func (s *State) reindexPlacements(old, now *logv1.VM) {
	oldSides := sidesOf(old)
	newSides := sidesOf(now)
	if old.GetUid() == now.GetUid() && sameSides(oldSides, newSides) {
		return
	}

	for _, side := range oldSides {
		if side.p != nil {
			s.idx.PlacedVMs.Delete(sortKey(side.p.NodeId) + old.Uid)
			s.idx.Assignments.Delete(sortKey(side.p.NodeId) + sortKey(side.revision) + old.Uid)
		}
	}
	for _, side := range newSides {
		if side.p != nil {
			s.idx.PlacedVMs.Set(sortKey(side.p.NodeId)+now.Uid, struct{}{})
			s.idx.Assignments.Set(sortKey(side.p.NodeId)+sortKey(side.revision)+now.Uid, now.Name)
		}
	}
}

// indexVMWork indexes the work that a VM causes: to place it, move it or start it from a snapshot.
func (s *State) indexVMWork(vm *logv1.VM) {
	if record.NeedsHost(vm) {
		s.idx.PendingVMs.Set(pendingKey(vm), vm.Name)
	}
	if vm.Placement.GetLeaving() {
		s.idx.LeavingVMs.Set(sortKey(vm.Placement.NodeId)+pendingKey(vm), vm.Name)
	}
	if vm.Restore != nil {
		s.idx.Restores.Set(vm.Restore.Uid+"/"+vm.Uid, vm.Name)
	}
}

// unindexVMWork undoes indexVMWork.
func (s *State) unindexVMWork(vm *logv1.VM) {
	if record.NeedsHost(vm) {
		s.idx.PendingVMs.Delete(pendingKey(vm))
	}
	if vm.Placement.GetLeaving() {
		s.idx.LeavingVMs.Delete(sortKey(vm.Placement.NodeId) + pendingKey(vm))
	}
	if vm.Restore != nil {
		s.idx.Restores.Delete(vm.Restore.Uid + "/" + vm.Uid)
	}
}

// reindexKey updates idx.OwnerByPublicKey for the node or user that is stored under recordKey.
func (s *State) reindexKey(oldPublicKey, newPublicKey, recordKey string) {
	if oldPublicKey == newPublicKey {
		return
	}

	s.idx.OwnerByPublicKey.Delete(oldPublicKey)
	if newPublicKey != "" {
		s.idx.OwnerByPublicKey.Set(newPublicKey, recordKey)
	}
}

func (s *State) reindexNode(old, now *logv1.Node) {
	if now != nil {
		s.idx.NodeByID.Set(now.Id, now)
	} else {
		s.idx.NodeByID.Delete(old.Id)
	}

	if old.GetName() != now.GetName() {
		if old != nil {
			s.idx.NodeByName.Delete(old.Name)
		}
		if now != nil {
			s.idx.NodeByName.Set(now.Name, now.Id)
		}
	}

	wasDrained := mayNeedDrainStep(old)
	isDrained := mayNeedDrainStep(now)
	switch {
	case wasDrained && !isDrained:
		s.idx.DrainedNodes.Delete(old.Id)
	case isDrained && !wasDrained:
		s.idx.DrainedNodes.Set(now.Id, struct{}{})
	}

	s.reindexReturn(old, now)
	s.reindexServers(old, now)
	s.recountHosts(old, now)
	s.hosts.Update(old, now, s.vcpuOvercommit())
}

// reindexOvercommit updates the room of all hosts after a change of vcpuOvercommit.
func (s *State) reindexOvercommit() {
	for node := range s.Nodes {
		s.hosts.Update(node, node, s.vcpuOvercommit())
	}
}

// reindexReturn updates idx.ReturnedHosts.
func (s *State) reindexReturn(old, now *logv1.Node) {
	from := old.GetHost().GetReturnedAt()
	to := now.GetHost().GetReturnedAt()
	if from == to {
		return
	}

	if from != 0 {
		s.idx.ReturnedHosts.Delete(sortKey(from) + sortKey(old.Id))
	}
	if to != 0 {
		s.idx.ReturnedHosts.Set(sortKey(to)+sortKey(now.Id), now.Id)
	}
}

// reindexServers updates idx.Servers, and advances serversVersion if the list of servers changes.
func (s *State) reindexServers(old, now *logv1.Node) {
	wasServer := IsServer(old)
	isServer := IsServer(now)
	switch {
	case !wasServer && !isServer:
		return
	case !isServer:
		s.idx.Servers.Delete(old.Id)
	case !wasServer:
		s.idx.Servers.Set(now.Id, struct{}{})
	}

	isListedDifferently := old.GetServer() != now.GetServer() ||
		old.GetName() != now.GetName() ||
		old.GetAddress() != now.GetAddress()
	if isListedDifferently {
		s.serversVersion++
	}
}

// recountHosts updates networkModes and hostCount.
func (s *State) recountHosts(old, now *logv1.Node) {
	// The loop skips a mode that this version does not know.
	for mode := range logv1.NetworkMode(len(s.networkModes)) {
		if old != nil && old.Host.GetNetwork().GetMode() == mode {
			s.networkModes[mode]--
		}
		if now != nil && now.Host.GetNetwork().GetMode() == mode {
			s.networkModes[mode]++
		}
	}

	if old.GetHost() != nil {
		s.hostCount--
	}
	if now.GetHost() != nil {
		s.hostCount++
	}
}

// isUnused reports whether an artifact has no user and no name, so that it can be collected.
func isUnused(a *logv1.ArtifactRecord) bool {
	if a == nil {
		return false
	}

	hasName := a.Name != "" || len(a.GetContainer().GetReferences()) > 0
	return a.UnusedSince != 0 && !hasName
}

// pendingKey returns a key that sorts VMs by highest priority, then oldest first.
func pendingKey(vm *logv1.VM) string {
	priority := vm.GetSpec().GetPriority()

	rank := uint64(1<<31 - int64(priority)) // positive for each int32, and lower for a higher priority
	created := uint64(vm.CreateTime.GetSeconds())
	return sortKey(rank) + sortKey(created) + vm.Uid
}

// vcpuOvercommit returns how many vCPUs may be placed on one CPU, in thousandths. The result is at least one vCPU.
func (s *State) vcpuOvercommit() uint64 {
	return uint64(max(s.meta.GetSettings().GetVcpuOvercommitMilli(), milliPerVCPU))
}
