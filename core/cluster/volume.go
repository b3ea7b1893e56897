package cluster

import (
	"cmp"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Each disk that a guest may write is a volume. A user creates it by name, or it belongs to a VM (disk.go). A volume
// is bound to a host at creation, or when its first VM is placed, and moves with that VM (migrate_volumes.go).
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
	v.Written = op.Written
	if v.Spec.Copies > 1 {
		if resp := tx.checkCopyCount(v.Spec.Copies); resp != nil {
			return resp
		}
		v.Replication = &logv1.Replication{}
		v.Spec.Format = logv1.VolumeFormat_VOLUME_FORMAT_RAW
	}

	var node *logv1.Node
	switch {
	case op.Host != "":
		node = tx.NodeByName(op.Host)
		switch {
		case node == nil:
			return noNode(op.Host)
		case node.Host.GetFacts() == nil:
			return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.VolumeHostUnready, op.Host)
		}
		if resp := tx.checkDiskSpace(node, record.VolumeMiB(v)); resp != nil {
			return resp
		}
	case op.Written:
		node = tx.hostForVolume(v, op.Beside)
		if node == nil {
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
	tx.addEvent(vocab.EventVolumeCreated, "", v.Node, text.VolumeCreated.With(v.Name, v.Spec.SizeMib))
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
		beside = s.withDefaults(beside)
		n = s.specNeed(beside)
		n.DiskMiB += s.ownDisksMiB(beside)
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
	v.NodeId = node.Id
	v.Node = node.Name
	v.OvercommitMilli = tx.bindingOvercommit(v)
	tx.raiseEpoch(v)

	v.Status = &logv1.VolumeStatus{Phase: logv1.VolumePhase_VOLUME_PHASE_MAKING, Message: text.VolumeNotMade.With(node.Name)}
	if v.Written && v.Owner == "" {
		v.Status.Message = text.VolumeNotArrived.With(node.Name)
	}
	record.ReserveDisk(node, int64(record.VolumeMiB(v)))
}

// raiseEpoch orders the writer of v to store a newer label, so that a restored cluster can tell its file from all earlier ones.
func (tx *tx) raiseEpoch(v *logv1.ClusterVolume) {
	v.Epoch = &logv1.Incarnation{Generation: tx.meta.Generation, Index: tx.index}
	v.OrderRevision = tx.index
}

func (tx *tx) growVolume(op *logv1.GrowVolumeOp) *logv1.Response {
	v, resp := tx.changeableVolume(op.Name)
	switch {
	case resp != nil:
		return resp
	case op.SizeMib == v.Spec.SizeMib:
		return volumeResponse(v)
	case op.SizeMib < v.Spec.SizeMib:
		return &logv1.Response{Error: text.Invalid("size_bytes", text.VolumeShrinks, v.Name, v.Spec.SizeMib, op.SizeMib)}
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
	tx.addEvent(vocab.EventVolumeGrown, "", next.Node, text.VolumeGrown.With(v.Name, v.Spec.SizeMib, next.Spec.SizeMib))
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
	if v == nil || (op.Uid != "" && op.Uid != v.Uid) {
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
	v.Deleting = true
	v.OrderRevision = tx.index
	v.Status.Phase = logv1.VolumePhase_VOLUME_PHASE_DELETING
	v.Status.Message = text.HostIsDeletingIt.With(v.Node)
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
		v.NodeId = 0
		v.Node = ""
		v.Status.Message = text.CopiesToDelete.With(tx.Node(v.Copies[0].NodeId).GetName())
		tx.putRecord(volumeKey(v.Name), v)
		return
	}
	tx.forgetVolume(v)
}

// forgetVolume drops the record of a volume whose files are deleted.
func (tx *tx) forgetVolume(v *logv1.ClusterVolume) {
	tx.deleteVolumeRecord(v)
	if v.Owner == "" {
		tx.addEvent(vocab.EventVolumeDeleted, "", v.Node, text.VolumeDeleted.With(v.Name))
	}
}

func (tx *tx) deleteVolumeRecord(v *logv1.ClusterVolume) {
	tx.deleteRecord(volumeKey(v.Name))
	if v.Owner == "" {
		tx.addTombstone(&logv1.Removed{Kind: logv1.Kind_KIND_VOLUME, Uid: v.Uid, Name: v.Name})
	}
}

// orphanVolume drops the record of a volume, so that each host keeps its file as an orphaned disk.
func (tx *tx) orphanVolume(v *logv1.ClusterVolume) {
	tx.orphanFile(v.NodeId, record.VolumeMiB(v))
	for _, c := range v.Copies {
		tx.orphanFile(c.NodeId, record.CopyMiB(v, c.SizeMib))
	}
	tx.deleteVolumeRecord(v)
}

// orphanFile notes a file that has lost its record, for releaseOrphanedSpace. The caller may hold a copy of the node.
func (tx *tx) orphanFile(node, reservedMiB uint64) {
	if tx.orphanedMiB == nil {
		tx.orphanedMiB = map[uint64]int64{}
	}
	tx.orphanedMiB[node] += int64(reservedMiB)
}

// releaseOrphanedSpace ends the reservations of orphaned files, and sends their hosts the orders without them.
// The caller must not hold a copy of a node.
func (tx *tx) releaseOrphanedSpace() {
	if len(tx.orphanedMiB) == 0 {
		return
	}
	for _, id := range slices.Sorted(maps.Keys(tx.orphanedMiB)) {
		if tx.Node(id).GetHost() == nil {
			continue
		}

		node := copyNode(tx.Node(id))
		record.ReserveDisk(node, -tx.orphanedMiB[id])
		node.Host.Revision = tx.index
		node.Host.WithdrawnRevision = tx.index
		tx.putRecord(nodeKey(id), node)
	}
	tx.orphanedMiB = nil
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
	find := func(name string) *logv1.ClusterVolume {
		if i := slices.IndexFunc(unstored, func(v *logv1.ClusterVolume) bool { return v.Name == name }); i >= 0 {
			return unstored[i]
		}
		return s.Volume(name)
	}

	var list []*logv1.VolumeHold
	var anchor *logv1.ClusterVolume // an earlier volume of the spec that determines the host
	for i, m := range vm.Spec.GetVolumes() {
		v := find(m.Volume)
		field := fmt.Sprintf("spec.volumes[%d]", i)
		if v == nil {
			return refuseField(field, text.SpecVolumeNotFound, m.Volume)
		}

		getsCopy := v.Replication != nil && !m.ReadOnly // beside the other volumes
		determinesHost := v.NodeId != 0 && !getsCopy
		switch {
		case v.Deleting:
			return refuseField(field, text.VolumeDeleting, v.Name)
		case v.Status.Phase == logv1.VolumePhase_VOLUME_PHASE_LOST:
			return refuseField(field, text.VolumeLost, v.Name, v.Status.Message)
		case s.blockingUser(v.Uid, vm, m.ReadOnly) != "":
			return refuseField(field, text.VolumeWritten, s.blockingUser(v.Uid, vm, m.ReadOnly), v.Name)
		case anchor != nil && determinesHost && v.NodeId != anchor.NodeId:
			return refuseField(field, text.VolumesApart, anchor.Name, anchor.Node, v.Name, v.Node)
		case v.Spec.Format == logv1.VolumeFormat_VOLUME_FORMAT_QCOW2 && !vmspec.Supports(vm.Spec, vmspec.Qcow2):
			return refuseField(field, text.Qcow2Unsupported, v.Name)
		case getsCopy && !vmspec.Supports(vm.Spec, vmspec.Copies):
			return refuseField(field, text.CopiesUnsupported, v.Name)
		}

		if determinesHost {
			anchor = v
		}
		list = append(list, &logv1.VolumeHold{Volume: v.Name, Uid: v.Uid, ReadOnly: m.ReadOnly})
	}

	for _, disk := range vmspec.OwnDisks(vm.Spec) {
		v := find(vmspec.OwnVolumeName(vm, disk.Name))
		list = append(list, &logv1.VolumeHold{Volume: v.Name, Uid: v.Uid, OwnDisk: disk.Name})
	}

	for _, h := range vm.Volumes {
		covered := slices.ContainsFunc(list, func(n *logv1.VolumeHold) bool { return n.Uid == h.Uid && (!n.ReadOnly || h.ReadOnly) })
		if vm.Placement != nil && !vm.Deallocated && !covered {
			list = append(list, &logv1.VolumeHold{Volume: h.Volume, Uid: h.Uid, ReadOnly: h.ReadOnly, OwnDisk: h.OwnDisk, Leaving: true})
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
	for _, v := range tx.HeldVolumes(vm) {
		if v.NodeId == 0 && v.Search == nil {
			v = clone(v)
			tx.bindVolume(v, node)
			tx.putRecord(volumeKey(v.Name), v)
		}
	}
}

// bindVolumesTo is bindVolumes for a caller that holds no copy of the node.
func (tx *tx) bindVolumesTo(vm *logv1.VM, id uint64) {
	node := copyNode(tx.Node(id))
	tx.bindVolumes(vm, node)
	tx.putRecord(nodeKey(id), node)
}

// addVolumeNeeds restricts n to the hosts of the volumes in a VM's spec. The space that they don't reserve yet is
// added to n, and returned. With mayMove, the VM may also go to the in-sync copies that no other VM uses.
func (s *State) addVolumeNeeds(n *schedule.Need, vm *logv1.VM, mayMove bool) (mib uint64) {
	for _, m := range vm.Spec.GetVolumes() {
		v := s.Volume(m.Volume)
		if v == nil { // holdVolumes refuses all but the new volumes of an image
			mib += record.SparseMiB(record.ImageVolumeMiB(vm.Spec, m), s.diskOvercommit())
			continue
		}
		mib += s.addLocation(n, vm, v, mayMove)
		addVolumeWants(n, v, m.ReadOnly)
	}

	for _, disk := range vmspec.OwnDisks(vm.Spec) {
		v := s.ownVolume(vm, disk.Name)
		if v == nil {
			mib += record.SparseMiB(disk.SizeMiB, s.ownOvercommit(vm.Spec, disk.Name))
			continue
		}
		mib += s.addLocation(n, vm, v, mayMove)
		addVolumeWants(n, v, false)
	}

	n.DiskMiB += mib
	return mib
}

// addLocation is addVolumeNeeds for one volume, but only returns the space.
func (s *State) addLocation(n *schedule.Need, vm *logv1.VM, v *logv1.ClusterVolume, mayMove bool) (mib uint64) {
	if v.NodeId == 0 {
		return record.SparseMiB(v.Spec.SizeMib, s.bindingOvercommit(v))
	}

	// A placed VM that moves takes its plain disks along, or gets new ones.
	needsNoCopy := isPlainDisk(v) || (v.Owner != "" && record.AllowsNewDisks(vm))
	if mayMove && vm.Placement != nil && needsNoCopy {
		return record.FullMiB(v)
	}

	what := text.VolumeNamed.With(v.Name)
	if v.Owner != "" {
		what = text.DiskNamed.With(v.Disk)
	}
	switch {
	case v.Replication != nil && mayMove && !s.isOpenByOther(v, vm):
		local := schedule.Local{What: what}
		copy(local.Copies[:], s.nextHosts(vm, v))
		n.Local = append(n.Local, local)
	default:
		n.Local = append(n.Local, schedule.Local{Host: v.NodeId, What: what, Where: v.Node})
	}

	if vm.Deallocated && !mayMove { // a writable layer stays idle
		return 0
	}
	return record.FullMiB(v) - record.VolumeMiB(v)
}

// nextHosts returns the hosts on which the next instance of a VM can open a replicated volume.
func (s *State) nextHosts(vm *logv1.VM, v *logv1.ClusterVolume) []uint64 {
	hosts := s.copySite().Startable(v)
	if vm.Placement == nil {
		return hosts
	}

	// A retiring mirror may be gone by the time that the VM has left its host.
	return slices.DeleteFunc(hosts, func(id uint64) bool { return copies.On(v, id).GetMirror().GetRetiring() })
}

// addVolumeWants adds the capabilities that a hypervisor needs for a volume to n.
func addVolumeWants(n *schedule.Need, v *logv1.ClusterVolume, readOnly bool) {
	if v.Spec.Format == logv1.VolumeFormat_VOLUME_FORMAT_QCOW2 && !slices.Contains(n.Wants, vmspec.WantQcow2) {
		n.Wants = append(n.Wants, vmspec.WantQcow2)
	}
	if v.Replication != nil && !readOnly && !slices.Contains(n.Wants, vmspec.WantCopies) {
		n.Wants = append(n.Wants, vmspec.WantCopies)
	}
	if v.Replication != nil && n.Nix { // also with one copy, until the replication has ended
		n.DiskFiles = true
	}
}

// isOpenByOther reports whether a VM other than vm, which may be nil, holds a volume on a host.
// A VM that has lost its host takes a replicated volume from idle ones. Any unplaced VM does so from those that the volume has left.
func (s *State) isOpenByOther(v *logv1.ClusterVolume, vm *logv1.VM) bool {
	for other := range s.VolumeUses(v.Uid) {
		if other.Uid == vm.GetUid() || other.Placement == nil {
			continue
		}

		isUnplaced := vm != nil && vm.Placement == nil
		takesFromIdle := isUnplaced && (vm.HostLoss != nil || other.Placement.GetNodeId() != v.NodeId)
		if !other.Deallocated || !takesFromIdle {
			return true
		}
	}
	return false
}

// volumeConfigs returns the volumes for a VM's assignment on node. fallback is the spec that starts if the newest one
// is not built, or nil.
func (s *State) volumeConfigs(vm *logv1.VM, node uint64, fallback *blixardv1.VMSpec) (list []*logv1.VolumeConfig) {
	for _, m := range vm.Spec.GetVolumes() {
		if v := s.Volume(m.Volume); v != nil {
			list = append(list, &logv1.VolumeConfig{Volume: s.orderOn(v, node), Disk: m.Disk, ReadOnly: m.ReadOnly, Limit: m.Limit})
		}
	}

	for _, hold := range vm.Volumes {
		isUsed := !hold.Leaving || bootspec.HasOwnDisk(fallback, hold.OwnDisk)
		if hold.OwnDisk != "" && isUsed {
			v := s.Volume(hold.Volume)
			list = append(list, &logv1.VolumeConfig{Volume: s.orderOn(v, node), Disk: hold.OwnDisk, Directory: s.directoryBefore(vm, v)})
		}
	}
	return list
}

// orderOn returns the order for the copy of a volume on node, such as the target of a move, and otherwise that of its writer.
func (s *State) orderOn(v *logv1.ClusterVolume, node uint64) *logv1.VolumeOrder {
	if c := copies.On(v, node); c != nil {
		return s.copyOrder(v, c)
	}
	return s.volumeOrder(v)
}

// volumeOrder returns the order for the writer of a volume.
func (s *State) volumeOrder(v *logv1.ClusterVolume) *logv1.VolumeOrder {
	order := &logv1.VolumeOrder{
		Uid: v.Uid, Name: v.Name, Owner: v.Owner, Disk: v.Disk, Copy: v.Copy,
		Format: v.Spec.Format, SizeMib: v.Spec.SizeMib, OvercommitMilli: v.OvercommitMilli,
		Remove: v.Deleting, Written: v.Written, Made: v.Status.GetMade(), TakeOver: v.TakeOver,
	}
	if v.Replication != nil {
		order.Replication = s.replicationOrder(v, v.NodeId)
		return order
	}

	order.Epoch = v.Epoch
	order.Members = []*logv1.CopyID{{NodeId: v.NodeId, Copy: v.Copy}}
	for _, c := range v.Copies {
		if c.Arriving && !c.Removing {
			order.Members = append(order.Members, &logv1.CopyID{NodeId: c.NodeId, Copy: c.Copy})
		}
	}
	return order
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
	seen := make(map[string]bool, len(inv.Volumes))
	namesakes := map[string]int{}
	for _, r := range inv.Volumes {
		v := s.VolumeByUID(r.Uid)
		_, isRepeated := seen[r.Uid]

		// Decisions depend on the files of known and searched volumes, so unknown files can't displace them.
		isKnown := v != nil && !isRepeated
		if v == nil && s.SearchedFor(r) != nil {
			namesakes[r.Name]++
			isKnown = namesakes[r.Name] <= maxNamesakes
		}
		isRecordable := !r.Absent && (isKnown || len(news.Orphans) < s.retention.Orphans)

		// After a restore, a host may have another copy than the one that it is to delete. The file is orphaned.
		isToDelete := v.GetDeleting() && v.NodeId == node
		seen[r.Uid] = !isToDelete || r.Absent || r.Copy == v.Copy

		hostCopy := copies.On(v, node)
		isMirror := hostCopy != nil && v.Replication != nil
		if isMirror && copies.IsOtherFile(hostCopy, r) && isRecordable {
			news.Orphans = append(news.Orphans, r) // no mirror may be planned there again
		}

		switch {
		case observeCopy(site, node, r, inv.Revision) != nil:
			news.Changed = append(news.Changed, r)
		case hostCopy != nil:
			if inv.Revision >= hostCopy.OrderRevision && copyGone(hostCopy, r) {
				news.Gone = append(news.Gone, r.Uid)
			}
		case v == nil || v.NodeId != node:
			if isRecordable {
				news.Orphans = append(news.Orphans, r)
			}
		case copies.IsStaleReport(v, r, inv.Revision):
			continue
		case !logv1.Equal(reportedStatus(v, r), v.Status) || confirmsArrival(v, r):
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

	same := slices.EqualFunc(news.Orphans, h.OrphanVolumes, func(a, b *logv1.VolumeReport) bool { return logv1.Equal(a, b) })
	hasNews := !same || len(news.Changed) > 0 || len(news.Gone) > 0
	if !hasNews && !h.Unsearched {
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
	return !copies.IsStaleInventory(v, revision) && v.Status.GetMade() && v.Status.Phase != logv1.VolumePhase_VOLUME_PHASE_LOST
}

// reportedStatus returns the status that a volume has according to its host's report.
func reportedStatus(v *logv1.ClusterVolume, r *logv1.VolumeReport) *logv1.VolumeStatus {
	st := &logv1.VolumeStatus{Phase: logv1.VolumePhase_VOLUME_PHASE_READY, Made: v.Status.GetMade() || !r.Absent, SizeMib: r.SizeMib, Message: r.Error, Fault: r.Fault}
	if v.Spec.Format == logv1.VolumeFormat_VOLUME_FORMAT_DIRECTORY { // its size is only a reservation
		st.SizeMib = v.Spec.SizeMib
	}

	if isPlainDisk(v) && v.Written { // a host reports such a disk as absent only if a start has created it
		st.Made = true
	}

	lacksData := r.Fault == logv1.FileFault_FILE_FAULT_SHRUNK || r.Fault == logv1.FileFault_FILE_FAULT_OUTDATED
	switch {
	case v.Deleting:
		st.Phase = logv1.VolumePhase_VOLUME_PHASE_DELETING
		if st.Message == "" {
			st.Message = text.HostIsDeletingIt.With(v.Node)
		}
	case (r.Absent || r.Copy != v.Copy) && st.Made:
		st.Phase = logv1.VolumePhase_VOLUME_PHASE_LOST
		st.Fault = logv1.FileFault_FILE_FAULT_UNSPECIFIED // a fault is that of another copy
		st.Message = cmp.Or(st.Message, text.HostLacksIt.With(v.Node))
	case lacksData:
		st.Phase = logv1.VolumePhase_VOLUME_PHASE_LOST
		if r.Label.GetPartial() { // the file is from the time of a catch-up, so no recovery may accept it
			st.Fault = logv1.FileFault_FILE_FAULT_UNSPECIFIED
		}
	case r.Error != "":
		st.Phase = logv1.VolumePhase_VOLUME_PHASE_FAILED
	case st.SizeMib < v.Spec.SizeMib:
		st.Message = text.VolumeGrowsLater.With(r.SizeMib)
	}
	return st
}

// applyVolumeNews updates the state from a host's volume inventory:
//   - Changed volumes get the reported status.
//   - Gone volumes and copies are dropped if their removal was ordered. Other gone volumes are
//     marked as lost.
//   - Orphans replace the host's list of orphans.
//   - VMs with a newly created volume get a new assignment, which marks the volume as made. A plain disk needs
//     none, because the VM's own start has created it.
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

		v := tx.observeVolume(n, old, r)
		if v.Status.GetMade() && !old.Status.GetMade() && !isPlainDisk(v) {
			made = append(made, v)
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
		tx.loseVolume(v, n, text.HostLacksIt.With(n.Name))
	}

	n.Host.OrphanVolumes = tx.withoutRecorded(n.Id, news.Orphans)
	n.Host.Unsearched = false
	if len(made) == 0 {
		return
	}
	tx.putRecord(nodeKey(n.Id), copyNode(n)) // notifyVolumeUsers updates the stored node; n takes its revision back below
	for _, v := range made {
		tx.notifyVolumeUsers(v)
	}
	n.Host.Revision = tx.Node(n.Id).Host.Revision
}

// observeVolume applies the report of a volume's host, and returns the resulting record. The caller must store the modified n.
func (tx *tx) observeVolume(n *logv1.Node, old *logv1.ClusterVolume, r *logv1.VolumeReport) *logv1.ClusterVolume {
	status := reportedStatus(old, r)
	if logv1.Equal(status, old.Status) && !confirmsArrival(old, r) {
		return old
	}

	v := clone(old)
	v.Status = status
	if status.Made {
		v.TakeOver = ""
	}
	tx.recordArrival(v, r)

	// A file that was taken over may be larger than its spec. Reserve the space even if it exceeds the host's capacity.
	if status.SizeMib > v.Spec.SizeMib && !v.Deleting && v.Replication == nil {
		v.Spec.SizeMib = status.SizeMib
		v.OrderRevision = tx.index
		record.ReserveDisk(n, int64(record.VolumeMiB(v)-record.VolumeMiB(old)))
		tx.addEvent(vocab.EventVolumeGrown, "", n.Name, text.VolumeFoundLarger.With(v.Name, v.Spec.SizeMib, old.Spec.SizeMib))
	}
	tx.putRecord(volumeKey(v.Name), v)

	if isPlainDisk(v) && isLost(v) && !isLost(old) {
		tx.loseDisk(v, n)
	} else {
		tx.announceStatus(old, v)
	}
	return v
}

// announceStatus adds the events for a reported change of a volume.
func (tx *tx) announceStatus(old, v *logv1.ClusterVolume) {
	hasGoneBack := v.Status.Fault == logv1.FileFault_FILE_FAULT_OUTDATED && old.Status.GetFault() != v.Status.Fault
	if hasGoneBack && v.Replication != nil {
		writer, _ := tx.usersOf(v)
		tx.addEvent(vocab.EventCopyOutdated, writer.GetName(), v.Node, text.CopyOutdated.With(v.Name, v.Node))
	}

	switch {
	case isPlainDisk(v) && isLost(old) && !isLost(v):
		tx.addEvent(vocab.EventDiskFound, tx.VMByUID(v.Owner).GetName(), v.Node, text.DiskFound.With(v.Disk))
	case v.Owner == "" && v.Status.Made && !old.Status.GetMade():
		tx.addEvent(vocab.EventVolumeMade, "", v.Node, text.VolumeNamed.With(v.Name))
	case v.Status.Phase != logv1.VolumePhase_VOLUME_PHASE_READY && v.Status.Phase != old.Status.Phase:
		tx.addEvent(vocab.EventVolumeFailed, "", v.Node, text.VolumeNote.With(v.Name, v.Status.Message))
	}
}

// loseVolume marks a volume on host as lost. The caller must store the modified host.
func (tx *tx) loseVolume(old *logv1.ClusterVolume, host *logv1.Node, why string) {
	v := clone(old)
	v.Status.Phase = logv1.VolumePhase_VOLUME_PHASE_LOST
	v.Status.Message = why
	v.Status.Fault = logv1.FileFault_FILE_FAULT_UNSPECIFIED
	tx.putRecord(volumeKey(v.Name), v)

	if !isPlainDisk(v) {
		tx.addEvent(vocab.EventVolumeLost, "", v.Node, text.VolumeNote.With(v.Name, why))
	} else if !isLost(old) {
		tx.loseDisk(v, host)
	}
}

// loseVolumes marks the volumes of a permanently lost host as lost, and drops the copies there. A
// lost volume keeps its record until a user deletes it.
func (tx *tx) loseVolumes(n *logv1.Node) {
	for _, v := range tx.volumesOf(n.Id) {
		if tx.Volume(v.Name) == nil { // orphaned by the loss of its successor
			continue
		}
		if v.Deleting {
			tx.dropVolume(v, nil)
			continue
		}
		tx.loseVolume(v, n, text.HostLostPermanently.With(n.Name))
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

// countExceptPlainDisks counts the named and the replicated ones among volumes.
func countExceptPlainDisks(volumes []*logv1.ClusterVolume) (count int) {
	for _, v := range volumes {
		if !isPlainDisk(v) {
			count++
		}
	}
	return count
}

// freeVolumes deletes or orphans the own volumes of a dropped VM, and deletes its others if its user asked for that. With
// delete_after_end, the volumes of its image are deleted. Read-only volumes, and others that an
// update has detached, are always kept.
func (tx *tx) freeVolumes(vm *logv1.VM) {
	for _, v := range tx.OwnVolumes(vm) {
		switch {
		case v.Deleting:
		case vm.KeepDisks:
			tx.orphanVolume(v)
		default:
			tx.startVolumeDeletion(v)
		}
	}

	for _, hold := range vm.Volumes {
		// The host may have a file that it has not reported yet, so that is deleted only on request.
		isRequested := vm.DeleteVolumes && !hold.ReadOnly
		if v := tx.VolumeByUID(hold.Uid); isUnfilled(v, vm) && !isRequested {
			tx.dropUnfilled(v)
			continue
		}
		if hold.OwnDisk != "" || hold.ReadOnly || hold.Leaving {
			continue
		}
		isTemporary := vm.Spec.DeleteAfterEnd && record.IsImageVolume(vm, hold.Volume)
		if !vm.DeleteVolumes && !isTemporary {
			continue
		}
		if v := tx.VolumeByUID(hold.Uid); v != nil && !v.Deleting && tx.otherUser(v, "") == "" {
			tx.startVolumeDeletion(v)
		}
	}
}

// reindexVolume updates the volume indexes when a volume changes from o to n. Most changes leave most entries as they are.
func (s *State) reindexVolume(o, n *logv1.ClusterVolume) {
	for _, c := range o.GetCopies() {
		s.idx.VolumeCopies.Delete(sortKey(c.NodeId) + o.Uid)
	}
	for _, c := range n.GetCopies() {
		s.idx.VolumeCopies.Set(sortKey(c.NodeId)+n.Uid, n.Name)
	}

	if o.GetOwner() != "" && n == nil {
		s.idx.OwnVolumes.Delete(o.Owner + "\x00" + o.Name)
	}
	if n.GetOwner() != "" && o == nil {
		s.idx.OwnVolumes.Set(n.Owner+"\x00"+n.Name, struct{}{})
	}

	if n.GetReplication() != nil {
		s.idx.Replicated.Set(n.Name, struct{}{})
	} else if o.GetReplication() != nil {
		s.idx.Replicated.Delete(o.Name)
	}

	hasSameUID := o.GetUid() == n.GetUid()
	if o != nil && !hasSameUID {
		s.idx.VolumeByUID.Delete(o.Uid)
	}
	if n != nil && !hasSameUID {
		s.idx.VolumeByUID.Set(n.Uid, n.Name)
	}

	hasSameOrder := hasSameUID && o.GetNodeId() == n.GetNodeId() && o.GetOrderRevision() == n.GetOrderRevision()
	if hasSameOrder {
		return
	}
	orderKey := func(v *logv1.ClusterVolume) string { return sortKey(v.NodeId) + sortKey(v.OrderRevision) + v.Uid }
	if o.GetNodeId() != 0 {
		s.idx.VolumeOrders.Delete(orderKey(o))
	}
	if n.GetNodeId() != 0 {
		s.idx.VolumeOrders.Set(orderKey(n), n.Name)
	}
}

// reindexHolds updates idx.VolumeUsers when a VM changes from o to n. A VM that holds a volume both
// read-only and writable counts as a writer.
func (s *State) reindexHolds(o, n *logv1.VM) {
	if slices.Equal(o.GetVolumes(), n.GetVolumes()) { // nearly every entry changes a VM, and leaves these pointers as they are
		return
	}
	for _, h := range o.GetVolumes() {
		s.idx.VolumeUsers.Delete(h.Uid + "\x00" + o.Uid)
	}
	for _, h := range n.GetVolumes() {
		key := h.Uid + "\x00" + n.Uid
		onlyReads, isListed := s.idx.VolumeUsers.Get(key)
		s.idx.VolumeUsers.Set(key, h.ReadOnly && (!isListed || onlyReads))
	}
}
