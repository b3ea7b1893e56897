package cluster

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// A volume is a disk with its own record, and is bound to a host at creation, or when its first VM
// is placed. Only a live migration moves it (migrate_volumes.go).
//
//	waiting ──► making ──► ready ──► deleting ──► (gone)
//	             │  ▲        │
//	             ▼  │        ▼
//	            failed      lost
//
// A host creates volumes from orders, and reports its inventory. A volume without an order is an
// orphan, and is left alone. Only a volume that no VM holds can be deleted. The record stays until
// the host reports that it is gone.
//
// Each VM's record lists the volumes that it holds, for reading or writing. A VM holds a volume as
// long as its spec names the volume, or one of its instances may have it open.

// Volume returns a volume by its name, or nil.
func (s *State) Volume(name string) *logv1.ClusterVolume {
	return getRecord[*logv1.ClusterVolume](s, volumeKey(name))
}

// VolumeByUID returns a volume by its uid, or nil.
func (s *State) VolumeByUID(uid string) *logv1.ClusterVolume {
	name, ok := s.idx.VolumeByUID.Get(uid)
	if !ok {
		return nil
	}
	return s.Volume(name)
}

// Volumes calls f for every volume by name until f returns false.
func (s *State) Volumes(f func(*logv1.ClusterVolume) bool) { ascendRecords(s, volumePrefix, "", f) }

// VolumesOn calls f for every volume of a host, until f returns false. f must not
// change them.
func (s *State) VolumesOn(node uint64, f func(*logv1.ClusterVolume) bool) {
	prefix := sortKey(node)
	s.idx.VolumeOrders.Ascend(prefix, func(k, name string) bool {
		return strings.HasPrefix(k, prefix) && f(s.Volume(name))
	})
}

// VolumeUses yields every VM that holds a volume by ascending uid, and whether it only reads.
func (s *State) VolumeUses(uid string) iter.Seq2[*logv1.VM, bool] {
	prefix := uid + "\x00"
	return func(yield func(*logv1.VM, bool) bool) {
		s.idx.VolumeUsers.Ascend(prefix, func(k string, readOnly bool) bool {
			return strings.HasPrefix(k, prefix) && yield(s.VMByUID(k[len(prefix):]), readOnly)
		})
	}
}

func volumeKey(name string) string { return volumePrefix + name }

func volumeResponse(v *logv1.ClusterVolume) *logv1.Response {
	return &logv1.Response{Result: &logv1.Response_Volume{Volume: v}}
}

func noVolume(name string) *logv1.Response {
	return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.VolumeNotFound, name)
}

func (tx *tx) createVolume(op *logv1.CreateVolumeOp) *logv1.Response {
	if err := vmspec.ValidateVolume(op.Name, op.Spec); err != nil {
		return &logv1.Response{Error: err}
	}
	if op.Beside != nil {
		if err := vmspec.ValidateVM("a", op.Beside); err != nil {
			return &logv1.Response{Error: err}
		}
	}
	if old := tx.Volume(op.Name); old != nil {
		if old.Deleting {
			return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.VolumeStillDeleting, op.Name, old.Status.GetMessage())
		}
		return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.VolumeExists, op.Name)
	}
	v := tx.newVolume(op.Name, fmt.Sprintf("%d-%d", tx.meta.Generation, tx.index), clone(op.Spec))
	if v.Written = op.Written; v.Spec.Copies > 1 {
		if resp := tx.checkCopyCount(v.Spec.Copies); resp != nil {
			return resp
		}
		v.Replication, v.Spec.Format = &logv1.Replication{}, logv1.VolumeFormat_VOLUME_FORMAT_RAW
	}
	var node *logv1.Node
	switch {
	case op.Host != "":
		switch node = tx.NodeByName(op.Host); {
		case node == nil:
			return noNode(op.Host)
		case node.Host.GetFacts() == nil:
			return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.VolumeHostUnready, op.Host)
		}
		if resp := tx.checkDiskSpace(node, record.VolumeMiB(v)); resp != nil {
			return resp
		}
	case op.Written:
		if node = tx.hostForVolume(v, op.Beside); node == nil {
			return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.NoRoomForVolume, record.VolumeMiB(v))
		}
	}
	if node != nil {
		node = copyNode(node)
		tx.bindVolume(v, node)
		tx.putRecord(nodeKey(node.Id), node)
	}
	tx.putRecord(volumeKey(v.Name), v)
	tx.addSessionItem(&logv1.SessionItem{Volume: v.Name, Uid: v.Uid})
	tx.addEvent("VolumeCreated", "", v.Node, text.VolumeCreated.With(v.Name, v.Spec.SizeMib))
	return volumeResponse(v)
}

// hostForVolume returns the emptiest host that fits a volume and, if beside is not nil, a VM with
// that spec. The result is nil if none does.
func (s *State) hostForVolume(v *logv1.ClusterVolume, beside *blixardv1.VMSpec) *logv1.Node {
	n := schedule.Need{}
	if beside != nil {
		if spec, resp := s.resolveContainer(beside, nil); resp == nil {
			beside = spec
		}
		n = s.specNeed(s.withDefaults(beside))
	}
	n.DiskMiB += record.VolumeMiB(v)
	for h := range s.emptiestFirst(n) {
		fits := h.Used.DiskMiB+n.DiskMiB <= h.Capacity.DiskMiB
		if beside != nil {
			fits = len(schedule.Obstacles(nil, h, n)) == 0
		}
		if fits {
			return s.Node(h.ID)
		}
	}
	return nil
}

// checkDiskSpace returns a refusal unless the host has more MiB of unreserved disk space.
func (s *State) checkDiskSpace(n *logv1.Node, more uint64) *logv1.Response {
	h := placement.LoadOf(n, s.vcpuOvercommit())
	free := h.Capacity.DiskMiB - min(h.Used.DiskMiB, h.Capacity.DiskMiB)
	if more <= free {
		return nil
	}
	return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.NotEnoughDisk, n.Name, free, more)
}

// bindVolume binds a volume to a host and reserves its space. The caller must store the modified v
// and node.
func (tx *tx) bindVolume(v *logv1.ClusterVolume, node *logv1.Node) {
	v.NodeId, v.Node, v.OrderRevision = node.Id, node.Name, tx.index
	v.Status = &logv1.VolumeStatus{Phase: logv1.VolumePhase_VOLUME_PHASE_MAKING, Message: text.VolumeNotMade.With(node.Name)}
	if v.Written {
		v.Status.Message = text.VolumeNotArrived.With(node.Name)
	}
	record.ReserveDisk(node, int64(record.VolumeMiB(v)))
}

func (tx *tx) growVolume(op *logv1.GrowVolumeOp) *logv1.Response {
	v, resp := tx.changeableVolume(op.Name)
	switch {
	case resp != nil:
		return resp
	case op.SizeMib == v.Spec.SizeMib:
		return volumeResponse(v)
	case op.SizeMib < v.Spec.SizeMib:
		return &logv1.Response{Error: invalidField("size_bytes", text.VolumeShrinks, v.Name, v.Spec.SizeMib, op.SizeMib)}
	case v.Status.Phase == logv1.VolumePhase_VOLUME_PHASE_LOST:
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.VolumeLost, v.Name, v.Status.Message)
	case record.IsVolumeMigrating(v):
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.VolumeMoving, v.Name)
	}
	if err := vmspec.ValidateVolume(v.Name, &logv1.VolumeSpec{SizeMib: op.SizeMib}); err != nil {
		return &logv1.Response{Error: err}
	}
	e := tx.copySite().Edit(v)
	if resp := tx.growCopies(e, op.SizeMib); resp != nil {
		return resp
	}
	next := e.Volume
	tx.storeEdit(e)
	tx.notifyVolumeUsers(next)
	tx.addEvent("VolumeGrown", "", next.Node, text.VolumeGrown.With(v.Name, v.Spec.SizeMib, next.Spec.SizeMib))
	return volumeResponse(next)
}

// notifyVolumeUsers resends the assignments of the placed VMs that hold a changed volume.
func (tx *tx) notifyVolumeUsers(v *logv1.ClusterVolume) {
	var list []*logv1.VM
	for vm := range tx.VolumeUses(v.Uid) {
		if vm.Placement != nil {
			list = append(list, vm)
		}
	}
	for _, vm := range list {
		tx.putAssignment(copyVM(vm), copyNode(tx.Node(vm.Placement.NodeId)))
	}
}

func (tx *tx) deleteVolume(op *logv1.DeleteVolumeOp) *logv1.Response {
	v := tx.Volume(op.Name)
	if v == nil || op.Uid != "" && op.Uid != v.Uid {
		return noVolume(op.Name)
	}
	if v.Deleting {
		return volumeResponse(v)
	}
	if by := tx.otherUser(v, ""); by != "" {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.VolumeInUse, by, v.Name)
	}
	return volumeResponse(tx.startVolumeDeletion(v))
}

// startVolumeDeletion orders the deletion of an unused volume and its copies, and returns the
// updated record.
func (tx *tx) startVolumeDeletion(v *logv1.ClusterVolume) *logv1.ClusterVolume {
	v = clone(v)
	v.Deleting, v.OrderRevision = true, tx.index
	v.Status.Phase, v.Status.Message = logv1.VolumePhase_VOLUME_PHASE_DELETING, text.HostIsDeletingIt.With(v.Node)
	tx.removeCopies(v)
	if n := tx.Node(v.NodeId); n.GetHost() == nil {
		tx.dropVolume(v, nil)
		return v
	}
	tx.putRecord(volumeKey(v.Name), v)
	return v
}

// dropVolume releases a deleted volume that is gone from its host. The record stays until all copies
// are gone too. If node is not nil, its allocation is reduced and the caller stores it.
func (tx *tx) dropVolume(v *logv1.ClusterVolume, node *logv1.Node) {
	if node != nil {
		record.ReserveDisk(node, -int64(record.VolumeMiB(v)))
	}
	if len(v.Copies) > 0 {
		v = clone(v)
		v.NodeId, v.Node, v.Status.Message = 0, "", text.CopiesToDelete.With(tx.Node(v.Copies[0].NodeId).GetName())
		tx.putRecord(volumeKey(v.Name), v)
		return
	}
	tx.forgetVolume(v)
}

func (tx *tx) forgetVolume(v *logv1.ClusterVolume) {
	tx.deleteRecord(volumeKey(v.Name))
	tx.addTombstone(&logv1.Removed{Kind: logv1.Kind_KIND_VOLUME, Uid: v.Uid, Name: v.Name})
	tx.addEvent("VolumeDeleted", "", v.Node, text.VolumeDeleted.With(v.Name))
}

// otherUser describes a VM other than uid that holds a volume, or returns "".
func (s *State) otherUser(v *logv1.ClusterVolume, uid string) string {
	return s.describeUser(v.Uid, func(vm *logv1.VM, _ bool) bool { return vm.Uid != uid })
}

// describeUser describes the first VM that holds a volume and matches, or returns "".
func (s *State) describeUser(volumeUID string, matches func(vm *logv1.VM, readOnly bool) bool) string {
	for vm, readOnly := range s.VolumeUses(volumeUID) {
		if matches(vm, readOnly) {
			return record.DescribeVolumeUser(vm, volumeUID)
		}
	}
	return ""
}

// holdVolumes sets vm.Volumes from the VM's spec, or returns a refusal. A placed VM also keeps the
// holds of earlier specs, marked as Leaving, because it may still run with them.
func (s *State) holdVolumes(vm *logv1.VM, unstored ...*logv1.ClusterVolume) *logv1.Response {
	var list []*logv1.VolumeHold
	var first *logv1.ClusterVolume
	for i, m := range vm.Spec.GetVolumes() {
		v := s.Volume(m.Volume)
		if j := slices.IndexFunc(unstored, func(v *logv1.ClusterVolume) bool { return v.Name == m.Volume }); j >= 0 {
			v = unstored[j]
		}
		field := fmt.Sprintf("spec.volumes[%d]", i)
		switch {
		case vmspec.IsOwnMount(m):
			list = append(list, &logv1.VolumeHold{Volume: m.Volume, Uid: cmp.Or(v.GetUid(), s.ownVolumeUID(m.Disk))})
			continue
		case v == nil:
			return refuseField(field, text.SpecVolumeNotFound, m.Volume)
		case v.Deleting:
			return refuseField(field, text.VolumeDeleting, v.Name)
		case v.Status.Phase == logv1.VolumePhase_VOLUME_PHASE_LOST:
			return refuseField(field, text.VolumeLost, v.Name, v.Status.Message)
		case s.blockingUser(v.Uid, vm, m.ReadOnly) != "":
			return refuseField(field, text.VolumeWritten, s.blockingUser(v.Uid, vm, m.ReadOnly), v.Name)
		case first != nil && v.NodeId != 0 && v.NodeId != first.NodeId && (v.Replication == nil || m.ReadOnly):
			return refuseField(field, text.VolumesApart, first.Name, first.Node, v.Name, v.Node)
		case v.Spec.Format == logv1.VolumeFormat_VOLUME_FORMAT_QCOW2 && !vmspec.Supports(vm.Spec, vmspec.Qcow2):
			return refuseField(field, text.Qcow2Unsupported, v.Name)
		case v.Replication != nil && !m.ReadOnly && !vmspec.Supports(vm.Spec, vmspec.Copies):
			return refuseField(field, text.CopiesUnsupported, v.Name)
		}
		if v.NodeId != 0 && (v.Replication == nil || m.ReadOnly) { // a written volume gets a copy beside the others
			first = v
		}
		list = append(list, &logv1.VolumeHold{Volume: v.Name, Uid: v.Uid, ReadOnly: m.ReadOnly})
	}
	for _, h := range vm.Volumes {
		covered := slices.ContainsFunc(list, func(n *logv1.VolumeHold) bool { return n.Uid == h.Uid && (!n.ReadOnly || h.ReadOnly) })
		if vm.Placement != nil && !vm.Deallocated && !covered {
			list = append(list, &logv1.VolumeHold{Volume: h.Volume, Uid: h.Uid, ReadOnly: h.ReadOnly, Leaving: true})
		}
	}
	vm.Volumes = list
	return nil
}

// dropOldHolds releases the volumes that vm holds only for earlier specs, which no longer run.
func dropOldHolds(vm *logv1.VM) {
	vm.Volumes = slices.DeleteFunc(slices.Clone(vm.Volumes), func(h *logv1.VolumeHold) bool { return h.Leaving })
}

// bindVolumes binds the VM's unbound volumes to its host. The caller must store the modified node.
func (tx *tx) bindVolumes(vm *logv1.VM, node *logv1.Node) {
	for _, m := range vm.Spec.GetVolumes() {
		if v := tx.Volume(m.Volume); v != nil && v.NodeId == 0 {
			v = clone(v)
			tx.bindVolume(v, node)
			tx.putRecord(volumeKey(v.Name), v)
		}
	}
}

// addVolumeNeeds restricts n to the hosts of the spec's volumes. The size of the unbound volumes is
// added to n, and returned. If moving is not nil, that VM may also go to the in-sync copies that no other VM uses.
func (s *State) addVolumeNeeds(n *schedule.Need, spec *blixardv1.VMSpec, moving *logv1.VM) (mib uint64) {
	for _, m := range spec.GetVolumes() {
		v := s.Volume(m.Volume)
		switch {
		case v == nil:
			mib += record.SparseMiB(record.ImageVolumeMiB(spec, m), s.diskOvercommit())
			mib += record.SparseMiB(vmspec.SizeOfOwn(spec, m), s.ownOvercommit(spec, m)) // holdVolumes refuses other mounts
			continue
		case v.NodeId == 0:
			mib += record.VolumeMiB(v)
		case v.Replication != nil && moving != nil && !s.isOpenByOther(v, moving):
			local := schedule.Local{What: text.VolumeNamed.With(v.Name)}
			copy(local.Copies[:], s.copySite().Startable(v))
			n.Local = append(n.Local, local)
		default:
			n.Local = append(n.Local, schedule.Local{Host: v.NodeId, What: text.VolumeNamed.With(v.Name), Where: v.Node})
		}
		if v.Spec.Format == logv1.VolumeFormat_VOLUME_FORMAT_QCOW2 && !slices.Contains(n.Wants, vmspec.WantQcow2) {
			n.Wants = append(n.Wants, vmspec.WantQcow2)
		}
		if v.Replication != nil && !m.ReadOnly && !slices.Contains(n.Wants, vmspec.WantCopies) {
			n.Wants = append(n.Wants, vmspec.WantCopies)
		}
	}
	n.DiskMiB += mib
	return mib
}

// isOpenByOther reports whether a VM other than vm, which may be nil, holds a volume on a host.
// A VM that has lost its host takes a replicated volume from idle ones. Any unplaced VM does so from those that the volume has left.
func (s *State) isOpenByOther(v *logv1.ClusterVolume, vm *logv1.VM) bool {
	for other := range s.VolumeUses(v.Uid) {
		takes := vm != nil && vm.Placement == nil && (vm.HostLoss != nil || other.Placement.GetNodeId() != v.NodeId)
		if other.Uid != vm.GetUid() && other.Placement != nil && !(takes && s.copySite().IsIdle(other)) {
			return true
		}
	}
	return false
}

// volumeConfigs returns the volumes for a VM's assignment on node. The target of a migration gets
// the orders for its copies.
func (s *State) volumeConfigs(vm *logv1.VM, node uint64) (list []*logv1.VolumeConfig) {
	for _, m := range vm.Spec.GetVolumes() {
		if v := s.Volume(m.Volume); v != nil {
			o := s.volumeOrder(v)
			if c := copies.On(v, node); c != nil {
				o = s.copyOrder(v, c)
			}
			config := &logv1.VolumeConfig{Volume: o, Disk: m.Disk, ReadOnly: m.ReadOnly, Limit: m.Limit, Own: vmspec.IsOwnMount(m)}
			if d := record.FindDisk(vm, vmspec.SourceOfOwn(vm.Spec, m)); vmspec.IsOwnMount(m) && d != nil {
				config.From = &logv1.DiskOrder{Name: d.Name, Uid: d.Uid, Made: record.DiskHasContent(d)}
			}
			list = append(list, config)
		}
	}
	return list
}

func (s *State) volumeOrder(v *logv1.ClusterVolume) *logv1.VolumeOrder {
	return &logv1.VolumeOrder{
		Uid: v.Uid, Name: v.Name, Format: v.Spec.Format, SizeMib: v.Spec.SizeMib, OvercommitMilli: v.OvercommitMilli,
		Remove: v.Deleting, Written: v.Written, Copy: v.Copy, Replication: s.replicationOrder(v, v.NodeId),
		Made: v.Status.GetMade() || v.Replication.GetSearching(),
	}
}

// VolumeOrders returns the orders for all volumes of a host, and the revision of the newest one.
func (s *State) VolumeOrders(node uint64) (revision uint64, list []*logv1.VolumeOrder) {
	s.VolumesOn(node, func(v *logv1.ClusterVolume) bool {
		list = append(list, s.volumeOrder(v))
		return true
	})
	s.CopiesOn(node, func(v *logv1.ClusterVolume, c *logv1.VolumeCopy) bool {
		if !isOldCopy(c) { // the old copy of a migration needs no order until it is removed
			list = append(list, s.copyOrder(v, c))
		}
		return true
	})
	return s.VolumeRevision(node), list
}

// VolumeRevision returns the revision of the newest order for a host's volumes.
func (s *State) VolumeRevision(node uint64) (revision uint64) {
	s.idx.VolumeOrders.Descend(sortKey(node+1), func(k, name string) bool {
		if strings.HasPrefix(k, sortKey(node)) {
			revision = s.Volume(name).OrderRevision
		}
		return false
	})
	s.CopiesOn(node, func(_ *logv1.ClusterVolume, c *logv1.VolumeCopy) bool {
		revision = max(revision, c.OrderRevision)
		return true
	})
	return max(revision, s.Node(node).GetHost().GetWithdrawnRevision())
}

// UnrecordedVolumes returns the differences between a host's inventory and the state, or nil if they
// agree. The leader proposes them for applyVolumeNews.
func (s *State) UnrecordedVolumes(node uint64, inv *logv1.VolumeInventory) *logv1.VolumeNews {
	return s.UnrecordedVolumesAt(node, inv, s.meta.LoggedTime)
}

// UnrecordedVolumesAt is UnrecordedVolumes at a later logged time, at which the checkpoint of a session may be due.
func (s *State) UnrecordedVolumesAt(node uint64, inv *logv1.VolumeInventory, now uint64) *logv1.VolumeNews {
	h := s.Node(node).GetHost()
	if inv == nil || h == nil || inv.Sequence <= h.VolumeSequence {
		return nil
	}
	site := s.copySite()
	site.Now = now
	news := &logv1.VolumeNews{Revision: inv.Revision, Sequence: inv.Sequence}
	seen := map[string]bool{}
	for _, r := range inv.Volumes {
		v := s.VolumeByUID(r.Uid)
		_, isRepeated := seen[r.Uid]
		isRecordable := !r.Absent && (v != nil && !isRepeated || len(news.Orphans) < s.retention.Orphans) // decisions depend on the files of known volumes
		// After a restore, a host may have another copy than the one that it is to delete. The file is orphaned.
		seen[r.Uid] = !v.GetDeleting() || v.NodeId != node || v.Replication == nil || r.Absent || r.Copy == v.Copy
		if c := copies.On(v, node); c != nil && v.Replication != nil && copies.IsOtherFile(c, r) && isRecordable {
			news.Orphans = append(news.Orphans, r) // no mirror may be planned there again
		}
		switch {
		case observeCopy(site, node, r, inv.Revision) != nil:
			news.Changed = append(news.Changed, r)
		case copies.On(v, node) != nil:
			if c := copies.On(v, node); inv.Revision >= c.OrderRevision && copyGone(c, r) {
				news.Gone = append(news.Gone, r.Uid)
			}
		case v == nil || v.NodeId != node:
			if isRecordable {
				news.Orphans = append(news.Orphans, r)
			}
		case !copies.IsStaleReport(v, r, inv.Revision) && (!logv1.Equal(reportedStatus(v, r), v.Status) || confirmsArrival(v, r) || arrivedAfterBackup(v, r)):
			news.Changed = append(news.Changed, r)
		}
	}
	s.CopiesOn(node, func(v *logv1.ClusterVolume, c *logv1.VolumeCopy) bool {
		if !seen[v.Uid] && c.Removing && inv.Revision >= c.OrderRevision {
			news.Gone = append(news.Gone, v.Uid)
		}
		return true
	})
	s.VolumesOn(node, func(v *logv1.ClusterVolume) bool {
		if !seen[v.Uid] && absenceMatters(v, inv.Revision) {
			news.Gone = append(news.Gone, v.Uid)
		}
		return true
	})
	for v := range Find[*logv1.ClusterVolume](s, "", index.Searching) { // without an order, a host does not report a copy as absent
		if r := (&logv1.VolumeReport{Uid: v.Uid, Absent: true}); !seen[v.Uid] && v.NodeId != node && observeCopy(site, node, r, inv.Revision) != nil {
			news.Changed = append(news.Changed, r)
		}
	}
	same := slices.EqualFunc(news.Orphans, h.OrphanVolumes, func(a, b *logv1.VolumeReport) bool { return logv1.Equal(a, b) })
	if same && len(news.Changed) == 0 && len(news.Gone) == 0 {
		return nil
	}
	return news
}

// absenceMatters reports whether the state must change because a volume is absent from an inventory
// at the given order revision. Either its deletion is complete, or it existed and is now lost.
func absenceMatters(v *logv1.ClusterVolume, revision uint64) bool {
	if v.Deleting {
		return revision >= v.OrderRevision
	}
	return !copies.IsStaleInventory(v, revision) && !v.Replication.GetSearching() && v.Status.GetMade() && v.Status.Phase != logv1.VolumePhase_VOLUME_PHASE_LOST
}

// reportedStatus returns the status that a volume has according to its host's report.
func reportedStatus(v *logv1.ClusterVolume, r *logv1.VolumeReport) *logv1.VolumeStatus {
	st := &logv1.VolumeStatus{Phase: logv1.VolumePhase_VOLUME_PHASE_READY, Made: v.Status.GetMade() || !r.Absent, SizeMib: r.SizeMib, Message: r.Error, Fault: r.Fault}
	lacksData := r.Fault == logv1.FileFault_FILE_FAULT_SHRUNK || r.Fault == logv1.FileFault_FILE_FAULT_OUTDATED
	switch {
	case v.Deleting:
		st.Phase = logv1.VolumePhase_VOLUME_PHASE_DELETING
		if st.Message == "" {
			st.Message = text.HostIsDeletingIt.With(v.Node)
		}
	case v.Replication.GetSearching():
		return v.Status
	case (r.Absent || v.Replication != nil && r.Copy != v.Copy) && v.Status.GetMade():
		st.Phase = logv1.VolumePhase_VOLUME_PHASE_LOST
		st.Fault = logv1.FileFault_FILE_FAULT_UNSPECIFIED // a fault is that of another copy

		if v.Status.Message == maybeMigrated { // the host can't tell why
			return v.Status
		}
	case lacksData:
		st.Phase = logv1.VolumePhase_VOLUME_PHASE_LOST
		if r.Replication.GetLabel().GetPartial() { // the file is from the time of a catch-up, so no recovery may accept it
			st.Fault = logv1.FileFault_FILE_FAULT_UNSPECIFIED
		}
	case r.Error != "":
		st.Phase = logv1.VolumePhase_VOLUME_PHASE_FAILED
	case r.SizeMib < v.Spec.SizeMib:
		st.Message = text.VolumeGrowsLater.With(r.SizeMib)
	}
	return st
}

// applyVolumeNews updates the state from a host's volume inventory:
//   - Changed volumes get the reported status.
//   - Gone volumes and copies are dropped if their removal was ordered. Other gone volumes are
//     marked as lost.
//   - Orphans replace the host's list of orphans.
//   - VMs with a newly created volume get a new assignment, which marks the volume as made.
//
// Each item is checked again, because the state may have changed since UnrecordedVolumes. The caller
// must store the modified n.
func (tx *tx) applyVolumeNews(n *logv1.Node, news *logv1.VolumeNews) {
	if news == nil || news.Sequence <= n.Host.VolumeSequence {
		return
	}
	n.Host.VolumeSequence = news.Sequence
	site := tx.copySite()
	site.WallTime = tx.wallTime()
	var made []*logv1.ClusterVolume
	for _, r := range news.Changed {
		old := tx.VolumeByUID(r.Uid)
		isStale := old == nil || copies.IsStaleReport(old, r, news.Revision)
		if e := observeCopy(site, n.Id, r, news.Revision); e != nil {
			tx.storeEdit(e)
			old = e.Volume
		}
		if isStale || old.NodeId != n.Id {
			continue
		}
		v := clone(old)
		if v.Status = reportedStatus(old, r); logv1.Equal(v.Status, old.Status) && !confirmsArrival(old, r) && !arrivedAfterBackup(old, r) {
			continue
		}
		tx.recordArrival(v, r)
		if r.SizeMib > v.Spec.SizeMib && !v.Deleting && v.Replication == nil {
			// The volume grew after the backup that the cluster was restored from. Reserve the space even if it
			// exceeds the host's capacity.
			record.ReserveDisk(n, int64(record.CopyMiB(v, r.SizeMib)-record.VolumeMiB(v)))
			tx.addEvent("VolumeGrown", "", n.Name, text.VolumeFoundLarger.With(v.Name, r.SizeMib, v.Spec.SizeMib))
			v.Spec.SizeMib, v.OrderRevision = r.SizeMib, tx.index
		}
		tx.putRecord(volumeKey(v.Name), v)
		hasGoneBack := v.Status.Fault == logv1.FileFault_FILE_FAULT_OUTDATED && old.Status.GetFault() != v.Status.Fault
		if hasGoneBack && v.Replication != nil {
			writer, _ := tx.usersOf(v)
			tx.addEvent("CopyOutdated", writer.GetName(), n.Name, text.CopyOutdated.With(v.Name, n.Name))
		}
		switch ready := logv1.VolumePhase_VOLUME_PHASE_READY; {
		case v.Status.Made && !old.Status.GetMade():
			made = append(made, v)
			tx.addEvent("VolumeMade", "", n.Name, text.VolumeNamed.With(v.Name))
		case v.Status.Phase != ready && v.Status.Phase != old.Status.Phase:
			tx.addEvent("VolumeFailed", "", n.Name, text.VolumeNote.With(v.Name, v.Status.Message))
		}
	}
	for _, uid := range news.Gone {
		v := tx.VolumeByUID(uid)
		if c := copies.On(v, n.Id); c != nil {
			if c.Removing && news.Revision >= c.OrderRevision {
				tx.dropCopy(v, n, n.Id)
			}
			continue
		}
		if v == nil || v.NodeId != n.Id || !absenceMatters(v, news.Revision) {
			continue
		}
		if v.Deleting {
			tx.dropVolume(v, n)
			continue
		}
		tx.loseVolume(v, text.HostLacksIt.With(n.Name))
	}
	n.Host.OrphanVolumes = slices.DeleteFunc(slices.Clone(news.Orphans), func(r *logv1.VolumeReport) bool { return tx.adoptOrphan(n, r) })
	if len(made) == 0 {
		return
	}
	tx.putRecord(nodeKey(n.Id), copyNode(n)) // notifyVolumeUsers updates the stored node; n takes its revision back below
	for _, v := range made {
		tx.notifyVolumeUsers(v)
	}
	n.Host.Revision = tx.Node(n.Id).Host.Revision
}

func (tx *tx) loseVolume(v *logv1.ClusterVolume, why string) {
	v = clone(v)
	v.Status.Phase, v.Status.Message = logv1.VolumePhase_VOLUME_PHASE_LOST, why
	v.Status.Fault = logv1.FileFault_FILE_FAULT_UNSPECIFIED
	tx.putRecord(volumeKey(v.Name), v)
	tx.addEvent("VolumeLost", "", v.Node, text.VolumeNote.With(v.Name, why))
}

// loseVolumes marks the volumes of a permanently lost host as lost, and drops the copies there. A
// lost volume keeps its record until a user deletes it.
func (tx *tx) loseVolumes(n *logv1.Node) {
	for _, v := range tx.volumesOf(n.Id) {
		if v.Deleting {
			tx.dropVolume(v, nil)
			continue
		}
		tx.loseVolume(v, text.HostLostPermanently.With(n.Name))
	}
	for _, v := range tx.copiesOf(n.Id) {
		tx.dropCopy(v, nil, n.Id)
	}
}

func (s *State) volumesOf(node uint64) (list []*logv1.ClusterVolume) {
	s.VolumesOn(node, func(v *logv1.ClusterVolume) bool {
		list = append(list, v)
		return true
	})
	return list
}

// freeVolumes deletes the own volumes of a dropped VM, and its others if its user asked for that. With
// delete_after_end, the volumes of its image are deleted. Read-only volumes, and others that an
// update has detached, are always kept.
func (tx *tx) freeVolumes(vm *logv1.VM) {
	for _, h := range append(tx.ownHolds(vm), vm.Volumes...) {
		v := tx.VolumeByUID(h.Uid)
		if v.GetOwner() == "" && !vm.DeleteVolumes && !(vm.Spec.DeleteAfterEnd && record.IsImageVolume(vm, h.Volume)) {
			continue
		}
		if vm.KeepDisks && v.GetOwner() != "" && !v.Deleting {
			tx.volumesToOrphan = append(tx.volumesToOrphan, v.Name)
		} else if v != nil && !h.ReadOnly && !h.Leaving && !v.Deleting && tx.otherUser(v, "") == "" {
			tx.startVolumeDeletion(v)
		}
	}
}

// reindexVolume updates the volume indexes when a volume changes from o to n.
func (s *State) reindexVolume(o, n *logv1.ClusterVolume) {
	keptKey := func(v *logv1.ClusterVolume) string { return sortKey(v.NodeId) + sortKey(v.OrderRevision) + v.Uid }
	for _, c := range o.GetCopies() {
		s.idx.VolumeCopies.Delete(sortKey(c.NodeId) + o.Uid)
	}
	for _, c := range n.GetCopies() {
		s.idx.VolumeCopies.Set(sortKey(c.NodeId)+n.Uid, n.Name)
	}
	if o != nil {
		s.idx.VolumeByUID.Delete(o.Uid)
		s.idx.Replicated.Delete(o.Name)
		if o.NodeId != 0 {
			s.idx.VolumeOrders.Delete(keptKey(o))
		}
	}
	if n != nil {
		if s.idx.VolumeByUID.Set(n.Uid, n.Name); n.Replication != nil {
			s.idx.Replicated.Set(n.Name, struct{}{})
		}
		if n.NodeId != 0 {
			s.idx.VolumeOrders.Set(keptKey(n), n.Name)
		}
	}
}

// reindexHolds updates volumeUsers when a VM changes from o to n. A VM that holds a volume both
// read-only and writable counts as a writer.
func (s *State) reindexHolds(o, n *logv1.VM) {
	for _, h := range o.GetVolumes() {
		s.idx.VolumeUsers.Delete(h.Uid + "\x00" + o.Uid)
	}
	for _, h := range n.GetVolumes() {
		key := h.Uid + "\x00" + n.Uid
		reads, also := s.idx.VolumeUsers.Get(key)
		s.idx.VolumeUsers.Set(key, h.ReadOnly && (!also || reads))
	}
}
