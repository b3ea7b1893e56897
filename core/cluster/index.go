package cluster

import (
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Each reindex function updates indexes for one changed record, by replacing the entries of the old
// version with those of the new one. The old version is nil for a creation, and the new one for a
// deletion.
func (s *State) reindexRecord(key string, old, now proto.Message) {
	reindexRevision(&s.idx.TableRows, key, network.RowRevision(old), network.RowRevision(now))
	reindexRevision(&s.idx.ByRevision, key, revisionOf(old), revisionOf(now))
	s.catalog.Update(key, old, now)

	kind := now
	if now == nil {
		kind = old
	}
	switch kind := kind.(type) {
	case *logv1.VM:
		o, _ := old.(*logv1.VM)
		n, _ := now.(*logv1.VM)
		s.reindexVM(o, n)
		s.addresses.UpdateVM(o, n)
		s.reindexPorts(o, n)
		s.reindexHolds(o, n)
		s.reindexDevices(o, n)
		s.hosts.UpdateVM(o, n)
		s.usage.UpdateVM(o, n)
	case *logv1.History:
		o, _ := old.(*logv1.History)
		n, _ := now.(*logv1.History)
		s.usage.UpdateHistory(o, n)
	case *logv1.Node:
		o, _ := old.(*logv1.Node)
		n, _ := now.(*logv1.Node)
		s.reindexNode(o, n)
		s.addresses.UpdateNode(o, n)
		s.holders.Update(o, n)
		s.reindexPortSpaces(o, n)
		s.reindexKey(o.GetKey(), n.GetKey(), key)
		hasOtherIdentity := o.GetKey() != n.GetKey() || o.GetName() != n.GetName()
		hasOtherRole := o.GetLost() != n.GetLost() || o.GetServer() != n.GetServer()
		if hasOtherIdentity || hasOtherRole {
			s.rightsRevision = s.meta.Applied
		}
	case *logv1.Token:
		hash := key[len(tokenPrefix):]
		s.idx.TokenByHash.Delete(hash)
		if now != nil {
			s.idx.TokenByHash.Set(hash, kind)
		}
		s.rightsRevision = s.meta.Applied
	case *logv1.ClusterVolume:
		o, _ := old.(*logv1.ClusterVolume)
		n, _ := now.(*logv1.ClusterVolume)
		s.reindexVolume(o, n)
	case *logv1.ClusterNetwork:
		o, _ := old.(*logv1.ClusterNetwork)
		n, _ := now.(*logv1.ClusterNetwork)
		s.addresses.UpdateNetwork(o, n)
	case *logv1.FloatingAddress:
		s.addresses.Reserve(kind.Address, now != nil)
	case *logv1.VMSnapshot:
		o, _ := old.(*logv1.VMSnapshot)
		n, _ := now.(*logv1.VMSnapshot)
		s.reindexSnapshot(o, n)
	case *logv1.User:
		o, _ := old.(*logv1.User)
		n, _ := now.(*logv1.User)
		s.reindexKey(o.GetKey(), n.GetKey(), userPrefix+n.GetName())
		s.rightsRevision = s.meta.Applied
	case *logv1.DedupeRecord:
		o, _ := old.(*logv1.DedupeRecord)
		n, _ := now.(*logv1.DedupeRecord)
		s.indexAnswer(key, o, -1)
		s.indexAnswer(key, n, 1)
	case *logv1.ArtifactRecord:
		o, _ := old.(*logv1.ArtifactRecord)
		n, _ := now.(*logv1.ArtifactRecord)
		reindexImage(&s.idx, o, n)
	case *logv1.Removed:
		if o, _ := old.(*logv1.Removed); o != nil {
			s.tombstoneCount--
		}
		if n, _ := now.(*logv1.Removed); n != nil {
			s.tombstoneCount++
		}
	case *logv1.Event:
		if o, _ := old.(*logv1.Event); o != nil {
			s.eventBytes -= eventSize(o)
		}
		if n, _ := now.(*logv1.Event); n != nil {
			s.eventBytes += eventSize(n)
		}
	}
}

// reindexRevision moves key to its new revision in an index. A revision of 0 stands for no entry.
func reindexRevision(index *sortedIndex[string, string], key string, from, to uint64) {
	if from != to && from != 0 {
		index.Delete(sortKey(from) + key)
	}
	if from != to && to != 0 {
		index.Set(sortKey(to)+key, key)
	}
}

// revisionOf returns the revision of a resource that watchers get, or 0 for another record.
func revisionOf(record proto.Message) uint64 {
	if v, _ := record.(*logv1.ClusterVolume); v.GetOwner() != "" {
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
	m := vm.GetMigration()
	return [2]side{{vm.GetPlacement(), vm.GetAssignmentRevision()}, {m.GetOther(), m.GetAssignmentRevision()}}
}

func sameSides(o, n [2]side) bool {
	for i := range o {
		if o[i].p.GetNodeId() != n[i].p.GetNodeId() {
			return false
		}
		if o[i].p != nil && o[i].revision != n[i].revision {
			return false
		}
	}
	return true
}

func (s *State) reindexVM(o, n *logv1.VM) {
	was := sidesOf(o)
	is := sidesOf(n)
	samePlaces := o.GetUid() == n.GetUid() && sameSides(was, is)
	hadStandby := was[1].p != nil
	hasStandby := is[1].p != nil

	if o != nil {
		if o.Uid != n.GetUid() {
			s.idx.VMByUID.Delete(o.Uid)
		}
		for _, at := range was {
			if at.p != nil && !samePlaces {
				s.idx.PlacedVMs.Delete(sortKey(at.p.NodeId) + o.Uid)
				s.idx.Assignments.Delete(sortKey(at.p.NodeId) + sortKey(at.revision) + o.Uid)
			}
		}
		if record.NeedsHost(o) {
			s.idx.PendingVMs.Delete(pendingKey(o))
		}
		if o.GetPlacement().GetLeaving() {
			s.idx.LeavingVMs.Delete(sortKey(o.Placement.NodeId) + pendingKey(o))
		}
		if hadStandby && !hasStandby {
			s.idx.MigratingVMs.Delete(o.Name)
		}
		for _, id := range o.PreparedNodes {
			s.idx.PreparedRunners.Delete(sortKey(id) + o.Uid)
		}
		if r := o.Restore; r != nil {
			s.idx.Restores.Delete(r.Uid + "/" + o.Uid)
		}
	}

	if n != nil {
		if o.GetUid() != n.Uid {
			s.idx.VMByUID.Set(n.Uid, n.Name)
		}
		for _, at := range is {
			if at.p != nil && !samePlaces {
				s.idx.PlacedVMs.Set(sortKey(at.p.NodeId)+n.Uid, struct{}{})
				s.idx.Assignments.Set(sortKey(at.p.NodeId)+sortKey(at.revision)+n.Uid, n.Name)
			}
		}
		if record.NeedsHost(n) {
			s.idx.PendingVMs.Set(pendingKey(n), n.Name)
		}
		if n.GetPlacement().GetLeaving() {
			s.idx.LeavingVMs.Set(sortKey(n.Placement.NodeId)+pendingKey(n), n.Name)
		}
		if hasStandby && !hadStandby {
			s.idx.MigratingVMs.Set(n.Name, struct{}{})
		}
		if n.Runner != nil {
			for _, id := range n.PreparedNodes {
				s.idx.PreparedRunners.Set(sortKey(id)+n.Uid, struct{}{})
			}
		}
		if r := n.Restore; r != nil {
			s.idx.Restores.Set(r.Uid+"/"+n.Uid, n.Name)
		}
	}
}

func (s *State) reindexKey(old, now, record string) {
	if old == now {
		return
	}
	s.idx.OwnerByPublicKey.Delete(old)
	if now != "" {
		s.idx.OwnerByPublicKey.Set(now, record)
	}
}

func (s *State) reindexNode(o, n *logv1.Node) {
	if n != nil {
		s.idx.NodeByID.Set(n.Id, n)
	} else {
		s.idx.NodeByID.Delete(o.Id)
	}
	if o.GetName() != n.GetName() {
		if o != nil {
			s.idx.NodeByName.Delete(o.Name)
		}
		if n != nil {
			s.idx.NodeByName.Set(n.Name, n.Id)
		}
	}

	wasServer := IsServer(o)
	isServer := IsServer(n)
	switch {
	case wasServer && !isServer:
		s.idx.Servers.Delete(o.Id)
	case isServer && !wasServer:
		s.idx.Servers.Set(n.Id, struct{}{})
	}
	isListedDifferently := o.GetServer() != n.GetServer() || o.GetName() != n.GetName() || o.GetAddress() != n.GetAddress()
	if (wasServer || isServer) && isListedDifferently {
		s.serversVersion++
	}

	wasDrained := mayNeedDrainStep(o)
	isDrained := mayNeedDrainStep(n)
	switch {
	case wasDrained && !isDrained:
		s.idx.DrainedNodes.Delete(o.Id)
	case isDrained && !wasDrained:
		s.idx.DrainedNodes.Set(n.Id, struct{}{})
	}

	for mode := range logv1.NetworkMode(len(s.networkModes)) {
		if o != nil && o.Host.GetNetwork().GetMode() == mode {
			s.networkModes[mode]--
		}
		if n != nil && n.Host.GetNetwork().GetMode() == mode {
			s.networkModes[mode]++
		}
	}

	if o.GetHost() != nil {
		s.hostCount--
	}
	if n.GetHost() != nil {
		s.hostCount++
	}
	s.hosts.Update(o, n, s.vcpuOvercommit())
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
	return sortKey(uint64(1<<31-int64(priority))) + sortKey(uint64(vm.CreateTime.GetSeconds())) + vm.Uid
}

func (s *State) vcpuOvercommit() uint64 {
	return uint64(max(s.meta.GetSettings().GetVcpuOvercommitMilli(), 1000))
}
