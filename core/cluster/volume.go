package cluster

import (
	"cmp"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/backup"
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
	"github.com/blixard/blixard/vmm/mark"
)

// Each disk that a guest may write is a volume. A user creates it by name, or it belongs to a VM (disk.go). A volume
// is bound to a host at creation, or when its first VM is placed, and moves with that VM (migrate_volumes.go).
//
// Package lifecycle draws its states. volume_holds.go and volume_placement.go tie volumes to VMs, volume_desired.go
// and volume_report.go are the exchange with hosts, and volume_deletion.go has the ways in which a record ends.
//
// A host creates volumes from its desired state, and reports its inventory. A volume outside that state is an
// orphan, and is left alone. Only a volume that no VM holds can be deleted. The record stays until
// the host reports that it is gone. The host then still has the file in its trash, of which the state has no record.
//
// Each VM's record lists the volumes that it holds, for reading or writing. A VM holds a volume as
// long as its spec names the volume, or one of its instances may have it open.

// Volume returns a volume by its name, or nil.
func (s *State) Volume(name string) *logv1.ClusterVolume {
	return getRecord[*logv1.ClusterVolume](s, volumeKey(name))
}

// VolumeByUID returns a volume by its uid, or nil.
func (s *State) VolumeByUID(uid string) *logv1.ClusterVolume {
	name, ok := s.idx.VolumeByUID.Get(uidKey(uid))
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
	s.idx.DesiredVolumes.Ascend(prefix, func(key, name string) bool {
		return strings.HasPrefix(key, prefix) && f(s.Volume(name))
	})
}

// VolumeUses yields every VM that holds a volume by ascending uid, and whether it only reads.
func (s *State) VolumeUses(uid string) iter.Seq2[*logv1.VM, bool] {
	prefix := uidKey(uid)
	return func(yield func(*logv1.VM, bool) bool) {
		s.idx.VolumeUsers.Ascend(prefix, func(key string, readOnly bool) bool {
			vmUID, isOfVolume := strings.CutPrefix(key, prefix)
			return isOfVolume && yield(s.VMByUID(vmUID), readOnly)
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
	if resp := tx.checkCreateVolume(op); resp != nil {
		return resp
	}

	volume := tx.newVolume(op.Name, tx.uidOfEntry(), clone(op.Spec))
	volume.Project = tx.cmd.GetProject()
	if op.Written {
		volume.SetWritten()
	}
	if volume.Spec.CopyCount > 1 {
		if resp := tx.checkCopyCount(volume.Spec.CopyCount); resp != nil {
			return resp
		}
		volume.Replication = &logv1.Replication{}
	}

	node, resp := tx.firstHostOfVolume(volume, op)
	if resp != nil {
		return resp
	}

	if node != nil {
		node = copyNode(node)
		tx.bindVolume(volume, node)
		tx.putRecord(nodeKey(node.Id), node)
	}
	tx.putRecord(volumeKey(volume.Name), volume)
	tx.addSessionItem(&logv1.SessionItem{Volume: volume.Name, Uid: volume.Uid})
	tx.addEvent(vocab.EventVolumeCreated, "", volume.Node, text.VolumeCreated.With(volume.Name, volume.Spec.SizeMib))
	return volumeResponse(volume)
}

// checkCreateVolume refuses a request that is invalid, or whose name is taken.
func (s *State) checkCreateVolume(op *logv1.CreateVolumeOp) *logv1.Response {
	if err := vmspec.ValidateVolume(op.Name, op.Spec); err != nil {
		return &logv1.Response{Error: err}
	}
	if op.Beside != nil {
		const anyValidName = "a" // the request has only the spec of the VM
		if err := vmspec.ValidateVM(anyValidName, op.Beside); err != nil {
			return &logv1.Response{Error: err}
		}
	}

	old := s.Volume(op.Name)
	if old == nil {
		return nil
	}
	if old.IsDeleting() {
		return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.VolumeStillDeleting, op.Name, old.Status.GetMessage())
	}
	return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.VolumeExists, op.Name)
}

// firstHostOfVolume returns the host of a new volume, or a refusal. Both are nil if the volume waits for its first VM.
func (s *State) firstHostOfVolume(volume *logv1.ClusterVolume, op *logv1.CreateVolumeOp) (*logv1.Node, *logv1.Response) {
	mib := record.VolumeMiB(volume)
	if op.Host != "" {
		return s.namedHostForVolumes(op.Host, mib)
	}
	if !op.Written {
		return nil, nil
	}

	// A client will upload the content, so the volume needs a host at once.
	beside := op.Beside
	if beside != nil {
		// If the image can't be resolved, the spec as it is written serves as an estimate.
		if resolved, resp := s.resolveImages(beside, nil, nil); resp == nil {
			beside = resolved
		}
		beside = s.withDefaults(beside)
	}
	node := s.hostForVolumes(mib+s.ownDisksMiB(beside), beside)
	if node == nil {
		return nil, refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.NoRoomForVolume, mib)
	}
	return node, nil
}

// namedHostForVolumes returns the host with a name if it can take volumes that reserve mib, and otherwise a refusal.
func (s *State) namedHostForVolumes(name string, mib uint64) (*logv1.Node, *logv1.Response) {
	node := s.NodeByName(name)
	if node == nil {
		return nil, noNode(name)
	}
	if node.Host.GetFacts() == nil {
		return nil, refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.VolumeHostUnready, name)
	}
	if resp := s.checkDiskSpace(node, mib); resp != nil {
		return nil, resp
	}
	return node, nil
}

// hostForVolumes returns the emptiest host that fits volumes which reserve mib and, if beside is not nil, an instance
// with that effective spec. The result is nil if none does.
func (s *State) hostForVolumes(mib uint64, beside *blixardv1.VMSpec) *logv1.Node {
	need := schedule.Requirements{}
	if beside != nil {
		need = s.specNeed(beside)
	}
	need.DiskMiB += mib

	fits := func(host *schedule.Host) bool {
		if beside == nil { // a volume alone needs only space
			return host.Used.DiskMiB+need.DiskMiB <= host.Capacity.DiskMiB
		}
		return len(schedule.Obstacles(nil, host, need)) == 0
	}
	for host := range s.emptiestFirst(&need) {
		if fits(host) {
			return s.Node(host.ID)
		}
	}
	return nil
}

// checkDiskSpace returns a refusal unless a host has neededMiB of unreserved disk space.
func (s *State) checkDiskSpace(node *logv1.Node, neededMiB uint64) *logv1.Response {
	load := placement.LoadOf(node, s.vcpuOvercommit())
	freeMiB := unreservedDiskMiB(load.Capacity.DiskMiB, load.Used.DiskMiB)
	if neededMiB <= freeMiB {
		return nil
	}
	return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.NotEnoughDisk, node.Name, freeMiB, neededMiB)
}

// unreservedDiskMiB returns the free space of a host. Existing files may reserve more than its capacity.
func unreservedDiskMiB(capacityMiB, reservedMiB uint64) uint64 {
	if reservedMiB > capacityMiB {
		return 0
	}
	return capacityMiB - reservedMiB
}

// bindVolume binds a volume to a host and reserves its space. The caller must store the modified volume
// and node.
func (tx *tx) bindVolume(volume *logv1.ClusterVolume, node *logv1.Node) {
	volume.NodeId = node.Id
	volume.Node = node.Name
	volume.OvercommitMilli = tx.bindingOvercommit(volume)
	tx.raiseEpoch(volume)

	message := text.VolumeNotCreated.With(node.Name)
	awaitsContent := volume.AwaitsContent() && volume.Owner == ""
	if awaitsContent {
		message = text.VolumeNotArrived.With(node.Name)
	}
	volume.Status = &logv1.VolumeStatus{Phase: logv1.VolumePhase_VOLUME_PHASE_CREATING, Message: message}

	record.ReserveDisk(node, int64(record.VolumeMiB(volume)))
}

// raiseEpoch tells the writer of v to store a newer label, so that a restored cluster can tell its file from all earlier ones.
func (tx *tx) raiseEpoch(v *logv1.ClusterVolume) {
	v.Epoch = &logv1.Incarnation{Generation: tx.meta.Generation, Index: tx.index}
}

func (tx *tx) growVolume(op *logv1.GrowVolumeOp) *logv1.Response {
	old, resp := tx.changeableVolume(op.Name)
	if resp != nil {
		return resp
	}

	switch {
	case op.SizeMib == old.Spec.SizeMib:
		return volumeResponse(old)
	case op.SizeMib < old.Spec.SizeMib:
		return &logv1.Response{Error: text.Invalid("size_bytes", text.VolumeShrinks, old.Name, old.Spec.SizeMib, op.SizeMib)}
	case isLost(old):
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.VolumeLost, old.Name, old.Status.Message)
	case record.IsVolumeMigrating(old):
		mark.Reach("volumes: a user grows a volume that is moving")
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.VolumeMoving, old.Name)
	}
	if err := vmspec.ValidateVolume(old.Name, &logv1.VolumeSpec{SizeMib: op.SizeMib}); err != nil {
		return &logv1.Response{Error: err}
	}

	edit := tx.copyView().Edit(old)
	if resp := tx.growCopies(edit, op.SizeMib); resp != nil {
		return resp
	}

	grown := edit.Volume
	tx.storeEdit(edit)
	tx.addEvent(vocab.EventVolumeGrown, "", grown.Node, text.VolumeGrown.With(old.Name, old.Spec.SizeMib, grown.Spec.SizeMib))
	return volumeResponse(grown)
}

func (tx *tx) deleteVolume(op *logv1.DeleteVolumeOp) *logv1.Response {
	volume := tx.Volume(op.Name)
	if volume == nil {
		return noVolume(op.Name)
	}
	if op.Uid != "" && op.Uid != volume.Uid {
		mark.Reach("volumes: a deletion names an earlier volume with the same name")
		return noVolume(op.Name)
	}

	// A repeated request can only skip the trash, on the hosts that still have the volume.
	if volume.IsDeleting() && !op.Purge {
		return volumeResponse(volume)
	}
	if user := tx.otherUser(volume, ""); user != "" {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.VolumeInUse, user, volume.Name)
	}

	deleting := tx.startVolumeDeletion(volume, tx.newDeletion(volume, record.RequestedCause(op.Purge)))
	return volumeResponse(deleting)
}

// deleteVolumeIfUnused requests the deletion of the volume with a uid, if it still exists and no VM holds it.
func (tx *tx) deleteVolumeIfUnused(uid string, cause logv1.DeletionCause) {
	volume := tx.VolumeByUID(uid)
	if volume == nil || volume.IsDeleting() {
		return
	}
	if tx.otherUser(volume, "") == "" {
		tx.startVolumeDeletion(volume, tx.newDeletion(volume, cause))
	}
}

// newDeletion returns the instruction with which hosts move the files of a volume to their trash.
func (s *State) newDeletion(volume *logv1.ClusterVolume, cause logv1.DeletionCause) *logv1.Deletion {
	return record.NewDeletion(s.Settings(), cause, cmp.Or(volume.Project, s.VMByUID(volume.Owner).GetProject()))
}

// startVolumeDeletion requests the deletion of an unused volume and its copies, and returns the
// updated record.
func (tx *tx) startVolumeDeletion(old *logv1.ClusterVolume, deletion *logv1.Deletion) *logv1.ClusterVolume {
	volume := clone(old)
	volume.State = &logv1.ClusterVolume_Deleting{Deleting: deletion}
	volume.Status.Phase = logv1.VolumePhase_VOLUME_PHASE_DELETING
	volume.Status.Message = text.HostIsDeletingIt.With(volume.Node)
	tx.removeCopies(volume)

	// If the volume is unbound or its host was removed, there is no report to wait for.
	if tx.Node(volume.NodeId).GetHost() == nil {
		tx.dropVolume(volume, nil)
		return volume
	}

	tx.putRecord(volumeKey(volume.Name), volume)
	return volume
}

// dropVolume releases a deleted volume that is gone from its host. The record stays until all copies
// are gone too. If node is not nil, its allocation is reduced and the caller stores it.
func (tx *tx) dropVolume(volume *logv1.ClusterVolume, node *logv1.Node) {
	if node != nil {
		record.ReserveDisk(node, -int64(record.VolumeMiB(volume)))
	}
	if len(volume.Copies) == 0 {
		tx.forgetVolume(volume)
		return
	}

	awaitedHost := tx.Node(volume.Copies[0].NodeId)
	volume = clone(volume)
	volume.NodeId = 0
	volume.Node = ""
	volume.Status.Message = text.CopiesToDelete.With(awaitedHost.GetName())
	tx.putRecord(volumeKey(volume.Name), volume)
}

// forgetVolume drops the record of a volume whose files are deleted.
func (tx *tx) forgetVolume(v *logv1.ClusterVolume) {
	tx.deleteVolumeRecord(v)
	if isWatched(v) {
		tx.addEvent(vocab.EventVolumeDeleted, "", v.Node, text.VolumeDeleted.With(v.Name))
	}
}

func (tx *tx) deleteVolumeRecord(v *logv1.ClusterVolume) {
	tx.deleteRecord(volumeKey(v.Name))
	if isWatched(v) {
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

// releaseOrphanedSpace ends the reservations of orphaned files.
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

// holdVolumes sets vm.Volumes from the VM's spec, or returns a refusal. unstored are the volumes that the entry is
// about to create.
func (s *State) holdVolumes(vm *logv1.VM, unstored ...*logv1.ClusterVolume) *logv1.Response {
	holds, resp := s.holdsOfMounts(vm, unstored)
	if resp != nil {
		return resp
	}
	for _, disk := range vmspec.OwnDisks(vm.Spec) {
		volume := s.storedOrPlannedVolume(vmspec.OwnVolumeName(vm, disk.Name), unstored)
		holds = append(holds, &logv1.VolumeHold{Volume: volume.Name, Uid: volume.Uid, OwnDisk: disk.Name})
	}

	// The guest may still run with an earlier spec. If its volumes were released now, one could get a second writer.
	mayRunEarlierSpec := vm.Placement != nil && !vm.Deallocated
	if mayRunEarlierSpec {
		holds = appendLeavingHolds(holds, vm.Volumes)
	}

	vm.Volumes = holds
	return nil
}

// holdsOfMounts returns the holds for the named volumes in the spec of a VM, or a refusal.
func (s *State) holdsOfMounts(vm *logv1.VM, unstored []*logv1.ClusterVolume) ([]*logv1.VolumeHold, *logv1.Response) {
	var holds []*logv1.VolumeHold
	var anchor *logv1.ClusterVolume // an earlier volume of the spec that determines the host
	for i, mount := range vm.Spec.GetVolumes() {
		field := fmt.Sprintf("spec.volumes[%d]", i)
		volume := s.storedOrPlannedVolume(mount.Volume, unstored)
		switch {
		case volume == nil:
			return nil, refuseField(field, text.SpecVolumeNotFound, mount.Volume)
		case volume.IsDeleting():
			return nil, refuseField(field, text.VolumeDeleting, volume.Name)
		case isLost(volume):
			return nil, refuseField(field, text.VolumeLost, volume.Name, volume.Status.Message)
		}
		if user := s.blockingUser(volume.Uid, vm, mount.ReadOnly); user != "" {
			return nil, refuseField(field, text.VolumeWritten, user, volume.Name)
		}

		// The VM needs all its volumes on one host. A replicated volume that it writes gets a copy beside the others.
		getsCopy := volume.Replication != nil && !mount.ReadOnly
		determinesHost := volume.NodeId != 0 && !getsCopy
		if determinesHost {
			if anchor != nil && volume.NodeId != anchor.NodeId {
				return nil, refuseField(field, text.VolumesApart, anchor.Name, anchor.Node, volume.Name, volume.Node)
			}
			anchor = volume
		}

		if getsCopy && !vmspec.Supports(vm.Spec, vmspec.Copies) {
			return nil, refuseField(field, text.CopiesUnsupported, volume.Name)
		}

		holds = append(holds, &logv1.VolumeHold{Volume: volume.Name, Uid: volume.Uid, ReadOnly: mount.ReadOnly})
	}
	return holds, nil
}

// storedOrPlannedVolume returns the volume with a name from unstored or else from the state, or nil.
func (s *State) storedOrPlannedVolume(name string, unstored []*logv1.ClusterVolume) *logv1.ClusterVolume {
	for _, volume := range unstored {
		if volume.Name == name {
			return volume
		}
	}
	return s.Volume(name)
}

// appendLeavingHolds appends those of the earlier holds that holds does not cover, marked as Leaving.
func appendLeavingHolds(holds, earlier []*logv1.VolumeHold) []*logv1.VolumeHold {
	for _, old := range earlier {
		// A hold for reading does not cover one for writing.
		coversOld := func(hold *logv1.VolumeHold) bool {
			isWeaker := hold.ReadOnly && !old.ReadOnly
			return hold.Uid == old.Uid && !isWeaker
		}
		if slices.ContainsFunc(holds, coversOld) {
			continue
		}

		holds = append(holds, &logv1.VolumeHold{
			Volume:   old.Volume,
			Uid:      old.Uid,
			ReadOnly: old.ReadOnly,
			OwnDisk:  old.OwnDisk,
			Leaving:  true,
		})
	}
	return holds
}

// dropOldHolds releases the volumes that vm holds only for earlier specs, which no longer run.
func dropOldHolds(vm *logv1.VM) {
	vm.Volumes = slices.DeleteFunc(slices.Clone(vm.Volumes), func(h *logv1.VolumeHold) bool { return h.Leaving })
}

// bindVolumes binds the VM's unbound volumes to its host. The caller must store the modified node.
func (tx *tx) bindVolumes(vm *logv1.VM, node *logv1.Node) {
	for _, volume := range tx.HeldVolumes(vm) {
		// An unlocated volume has no host either, but binding it would create an empty file in place of its data.
		if volume.NodeId != 0 || volume.GetLocating() != nil {
			continue
		}

		volume = logv1.Shallow(volume) // bindVolume only replaces fields
		tx.bindVolume(volume, node)
		tx.putRecord(volumeKey(volume.Name), volume)
	}
}

// bindVolumesTo is bindVolumes for a caller that holds no copy of the node.
func (tx *tx) bindVolumesTo(vm *logv1.VM, id uint64) {
	node := copyNode(tx.Node(id))
	tx.bindVolumes(vm, node)
	tx.putRecord(nodeKey(id), node)
}

// addVolumeNeeds restricts need to the hosts of the volumes in a VM's spec. The space that they don't reserve yet is
// added to need, and returned. With mayMove, the VM may also go to the in-sync copies that no other VM uses.
func (s *State) addVolumeNeeds(need *schedule.Requirements, vm *logv1.VM, mayMove bool) (mib uint64) {
	for _, mount := range vm.Spec.GetVolumes() {
		volume := s.Volume(mount.Volume)
		if volume == nil { // a new volume of the image, because holdVolumes refuses all other unknown names
			mib += record.SparseMiB(record.ImageVolumeMiB(vm.Spec, mount), s.diskOvercommit())
			continue
		}
		mib += s.addLocation(need, vm, volume, mayMove)
		addVolumeWants(need, volume, mount.ReadOnly)
	}

	for _, disk := range vmspec.OwnDisks(vm.Spec) {
		const readOnly = false
		volume := s.ownVolume(vm, disk.Name)
		if volume == nil { // not stored yet
			mib += record.SparseMiB(disk.SizeMiB, s.ownOvercommit(vm.Spec, disk.Name))
			continue
		}
		mib += s.addLocation(need, vm, volume, mayMove)
		addVolumeWants(need, volume, readOnly)
	}

	need.DiskMiB += mib
	return mib
}

// addLocation restricts need to the hosts of one volume, as addVolumeNeeds does. It returns the space that the volume
// does not reserve yet, and does not add that to need.
func (s *State) addLocation(need *schedule.Requirements, vm *logv1.VM, volume *logv1.ClusterVolume, mayMove bool) (mib uint64) {
	// An unbound volume is created on whichever host the VM gets, and so is the successor of a lost disk.
	if volume.NodeId == 0 || s.isRenewedElsewhere(vm, volume) {
		return record.SparseMiB(volume.Spec.SizeMib, s.bindingOvercommit(volume))
	}

	// A placed VM that moves takes its plain disks along, or gets new ones.
	leavesHost := mayMove && vm.Placement != nil
	if leavesHost && isPlainDisk(volume) {
		return record.FullMiB(volume)
	}

	what := text.VolumeNamed.With(volume.Name)
	if volume.Owner != "" {
		what = text.DiskNamed.With(volume.Disk)
	}

	mayUseAnyCopy := volume.Replication != nil && mayMove && !s.isOpenByOther(volume, vm)
	if mayUseAnyCopy {
		local := schedule.Local{What: what}
		copy(local.CopyHosts[:], s.nextHosts(vm, volume))
		need.Local = append(need.Local, local)
	} else {
		need.Local = append(need.Local, schedule.Local{Host: volume.NodeId, What: what, Where: volume.Node})
	}

	// An idle writable layer reserves less than its full size, and needs the rest only when its VM starts.
	staysIdle := vm.Deallocated && !mayMove
	if staysIdle {
		return 0
	}
	return record.FullMiB(volume) - record.VolumeMiB(volume)
}

// nextHosts returns the hosts on which the next instance of a VM can open a replicated volume.
func (s *State) nextHosts(vm *logv1.VM, volume *logv1.ClusterVolume) []uint64 {
	hosts := s.copyView().Startable(volume)
	if vm.Placement == nil {
		return hosts
	}

	// A retiring mirror may be gone by the time that the VM has left its host.
	isRetiring := func(host uint64) bool { return copies.On(volume, host).GetMirror().GetRetiring() }
	return slices.DeleteFunc(hosts, isRetiring)
}

// addVolumeWants adds the capabilities that a hypervisor needs for a volume to need.
func addVolumeWants(need *schedule.Requirements, volume *logv1.ClusterVolume, readOnly bool) {
	// A volume stays replicated with one copy too, until its replication has ended.
	if volume.Replication == nil {
		return
	}
	if !readOnly && !slices.Contains(need.Wants, vmspec.WantCopies) {
		need.Wants = append(need.Wants, vmspec.WantCopies)
	}
	if need.Nix {
		need.DiskFiles = true
	}
}

// isOpenByOther reports whether a VM other than vm, which may be nil, keeps a volume on its present host.
func (s *State) isOpenByOther(volume *logv1.ClusterVolume, vm *logv1.VM) bool {
	isUnplaced := vm != nil && vm.Placement == nil
	for other := range s.VolumeUses(volume.Uid) {
		if other.Uid == vm.GetUid() || other.Placement == nil {
			continue
		}
		if !other.Deallocated {
			return true
		}

		// The other VM is idle. It gives way only to an unplaced VM, and only if that VM has lost its host or
		// if the volume has left the host of the idle VM already.
		hasVolumeLeft := other.Placement.GetNodeId() != volume.NodeId
		givesWay := isUnplaced && (vm.HostLoss != nil || hasVolumeLeft)
		if !givesWay {
			return true
		}
	}
	return false
}

// volumeConfigs returns the volumes for a VM's assignment on node. fallback is the spec that starts if the newest one
// is not built, or nil.
func (s *State) volumeConfigs(vm *logv1.VM, node uint64, fallback *blixardv1.VMSpec) (list []*logv1.VolumeConfig) {
	for _, mount := range vm.Spec.GetVolumes() {
		volume := s.Volume(mount.Volume)
		if volume == nil {
			continue
		}
		list = append(list, &logv1.VolumeConfig{
			Volume:   s.desiredVolumeOn(volume, node),
			Disk:     mount.Disk,
			ReadOnly: mount.ReadOnly,
			Limit:    mount.Limit,
			BackedUp: backup.Covers(s, vm, volume),
		})
	}

	// The own disks are those of the newest spec, and those that only the fallback still has.
	for _, hold := range vm.Volumes {
		isUsed := !hold.Leaving || bootspec.HasOwnDisk(fallback, hold.OwnDisk)
		if hold.OwnDisk == "" || !isUsed {
			continue
		}

		volume := s.Volume(hold.Volume)
		list = append(list, &logv1.VolumeConfig{
			Volume:    s.desiredVolumeOn(volume, node),
			Disk:      hold.OwnDisk,
			Directory: s.directoryBefore(vm, volume),
			BackedUp:  backup.Covers(s, vm, volume),
		})
	}
	return list
}

// desiredVolumeOn returns the desired state of a volume's copy on node, such as the target of a move, and otherwise that of its writer.
func (s *State) desiredVolumeOn(v *logv1.ClusterVolume, node uint64) *logv1.DesiredVolume {
	if c := copies.On(v, node); c != nil {
		return s.desiredCopy(v, c)
	}
	return s.desiredVolume(v)
}

// desiredVolume returns the desired state of the writer of a volume.
func (s *State) desiredVolume(volume *logv1.ClusterVolume) *logv1.DesiredVolume {
	desired := &logv1.DesiredVolume{
		Uid:             volume.Uid,
		Name:            volume.Name,
		Owner:           volume.Owner,
		Disk:            volume.Disk,
		CopyId:          volume.CopyId,
		Format:          volume.Spec.Format,
		SizeMib:         volume.Spec.SizeMib,
		OvercommitMilli: volume.OvercommitMilli,
		Remove:          volume.IsDeleting(),
		Deletion:        volume.GetDeleting(),
		Written:         volume.AwaitsContent(),
		Created:         volume.IsCreated(), // so that the host never creates an empty file in place of a lost one
		TakeOver:        volume.GetPending().GetTakeOver(),
	}
	if volume.Replication != nil {
		desired.Replication = s.desiredReplication(volume, volume.NodeId)
		return desired
	}

	// The label of the file names the target of a move too, so that a restored cluster knows where a newer file may be.
	desired.Epoch = volume.Epoch
	desired.InSyncCopies = []*logv1.CopyRef{{NodeId: volume.NodeId, CopyId: volume.CopyId}}
	for _, other := range volume.Copies {
		if other.IsArriving() {
			desired.InSyncCopies = append(desired.InSyncCopies, &logv1.CopyRef{NodeId: other.NodeId, CopyId: other.CopyId})
		}
	}
	return desired
}

// DesiredVolumes returns the desired states of all volumes of a host, and the revision of the newest one.
func (s *State) DesiredVolumes(node uint64) (revision uint64, list []*logv1.DesiredVolume) {
	s.VolumesOn(node, func(volume *logv1.ClusterVolume) bool {
		list = append(list, s.desiredVolume(volume))
		return true
	})
	s.CopiesOn(node, func(volume *logv1.ClusterVolume, hostCopy *logv1.VolumeCopy) bool {
		if !hostCopy.IsOld() { // the old copy of a migration needs no desired state until it is removed
			list = append(list, s.desiredCopy(volume, hostCopy))
		}
		return true
	})
	return s.VolumeRevision(node), list
}

// VolumeRevision returns the revision of the newest desired state of a host's volumes.
func (s *State) VolumeRevision(node uint64) (revision uint64) {
	// The index is sorted by host and then by revision, so the newest desired state is the last key before the next host.
	s.idx.DesiredVolumes.Descend(sortKey(node+1), func(key, name string) bool {
		if strings.HasPrefix(key, sortKey(node)) {
			revision = s.Volume(name).DesiredRevision
		}
		return false
	})

	s.CopiesOn(node, func(volume *logv1.ClusterVolume, _ *logv1.VolumeCopy) bool {
		revision = max(revision, volume.DesiredRevision)
		return true
	})

	// Withdrawing an entry changes the list too, but leaves no record of a volume.
	return max(revision, s.Node(node).GetHost().GetWithdrawnRevision())
}

// UnrecordedVolumes returns the differences between a host's inventory and the state, or nil if they
// agree. The leader proposes them for applyInventoryDelta.
func (s *State) UnrecordedVolumes(node uint64, inv *logv1.VolumeInventory) *logv1.InventoryDelta {
	return s.UnrecordedVolumesAt(node, inv, s.meta.LoggedTime)
}

// UnrecordedVolumesAt is UnrecordedVolumes at a later logged time, at which the checkpoint of a replication session may be due.
func (s *State) UnrecordedVolumesAt(node uint64, inv *logv1.VolumeInventory, now uint64) *logv1.InventoryDelta {
	host := s.Node(node).GetHost()
	if inv == nil || host == nil {
		return nil
	}
	if inv.Sequence <= host.VolumeSequence { // a late inventory must not undo a newer one
		return nil
	}

	view := s.copyView()
	view.Now = now
	delta := &logv1.InventoryDelta{Revision: inv.Revision, Sequence: inv.Sequence}
	isListed := make(map[string]bool, len(inv.Volumes)) // by uid: the inventory has a report about the recorded file
	namesakes := map[string]int{}
	for _, report := range inv.Volumes {
		volume := s.VolumeByUID(report.Uid)

		// The number of recorded orphans is limited. But decisions depend on the files of known and unlocated
		// volumes, so unknown files must not displace them.
		_, isRepeated := isListed[report.Uid]
		isKnown := volume != nil && !isRepeated
		if volume == nil && s.UnlocatedVolumeFor(report) != nil {
			namesakes[report.Name]++
			isKnown = namesakes[report.Name] <= maxNamesakes
		}
		hasRoom := isKnown || len(delta.Orphans) < s.retention.Orphans

		// If the task is set aside, the file must still count. Otherwise a restore could choose an older one of another host.
		verdict := volumeReportVerdict{isOrphan: volume == nil || volume.GetLocating() != nil}
		s.runTask(task{kind: ReportTask, volume: volume.GetName()}, func() { verdict = judgeVolumeReport(view, node, volume, report, inv.Revision) })
		if verdict.isOrphan && !report.Absent && hasRoom {
			delta.Orphans = append(delta.Orphans, report)
		}
		if verdict.isChanged {
			delta.Changed = append(delta.Changed, report)
		}
		if verdict.isGone {
			delta.Gone = append(delta.Gone, report.Uid)
		}
		isListed[report.Uid] = !isOtherThanDeletedFile(volume, node, report)
	}
	delta.Gone = append(delta.Gone, s.goneByOmission(node, isListed, inv.Revision)...)

	// The unlocated volumes of a restored cluster wait for the host's inventory, even if that changes nothing.
	isSameReport := func(a, b *logv1.VolumeReport) bool { return logv1.Equal(a, b) }
	hasSameOrphans := slices.EqualFunc(delta.Orphans, host.OrphanVolumes, isSameReport)
	hasChanges := !hasSameOrphans || len(delta.Changed) > 0 || len(delta.Gone) > 0
	if !hasChanges && !host.InventoryPending {
		return nil
	}
	return delta
}

// volumeReportVerdict is what the report of one file means for the state.
type volumeReportVerdict struct {
	isChanged bool // the record of the volume must change
	isGone    bool // the host has removed its copy, as requested
	isOrphan  bool // the file, if it exists, is not the one that the state expects on the host
}

// judgeVolumeReport compares the report of a file on a node with the volume that has its uid, which may be nil. revision is
// that of the desired state which the host had.
func judgeVolumeReport(view copies.View, node uint64, volume *logv1.ClusterVolume, report *logv1.VolumeReport, revision uint64) volumeReportVerdict {
	var verdict volumeReportVerdict

	// Another file in the place of a mirror is an orphan, so that no mirror is planned there again.
	hostCopy := copies.On(volume, node)
	isMirror := hostCopy != nil && volume.Replication != nil
	verdict.isOrphan = isMirror && copies.IsOtherFile(hostCopy, report)

	changesReplication := observeCopy(view, node, report, revision) != nil
	switch {
	case changesReplication:
		verdict.isChanged = true
	case hostCopy != nil:
		hasDesiredState := revision >= volume.DesiredRevision
		verdict.isGone = hasDesiredState && copyGone(hostCopy, report)
	case volume == nil || volume.NodeId != node:
		verdict.isOrphan = true
	case !copies.IsStaleReport(volume, report, revision):
		verdict.isChanged = changesVolume(volume, report)
	}
	return verdict
}

// isOtherThanDeletedFile reports whether a node has another copy of a volume than the one that it is to delete, as it
// may after a restore. The deletion then counts as complete, and the file is orphaned.
func isOtherThanDeletedFile(volume *logv1.ClusterVolume, node uint64, report *logv1.VolumeReport) bool {
	isToDelete := volume.IsDeleting() && volume.NodeId == node
	return isToDelete && !report.Absent && report.CopyId != volume.CopyId
}

// goneByOmission returns the uids of the copies and volumes of a node that are gone, because its inventory at a revision
// does not list them.
func (s *State) goneByOmission(node uint64, isListed map[string]bool, revision uint64) (uids []string) {
	s.CopiesOn(node, func(volume *logv1.ClusterVolume, hostCopy *logv1.VolumeCopy) bool {
		if !isListed[volume.Uid] && hasGotRemovalRequest(volume, hostCopy, revision) {
			uids = append(uids, volume.Uid)
		}
		return true
	})

	s.VolumesOn(node, func(volume *logv1.ClusterVolume) bool {
		if !isListed[volume.Uid] && absenceMatters(volume, revision) {
			uids = append(uids, volume.Uid)
		}
		return true
	})
	return uids
}

// hasGotRemovalRequest reports whether the desired state at a revision tells a host to remove its copy. With an older one, the
// host may still create the file.
func hasGotRemovalRequest(volume *logv1.ClusterVolume, hostCopy *logv1.VolumeCopy, revision uint64) bool {
	return hostCopy.IsRemoving() && revision >= volume.DesiredRevision
}

// absenceMatters reports whether the state must change because a volume is absent from an inventory
// at the given desired revision. Either its deletion is complete, or it existed and is now lost.
func absenceMatters(volume *logv1.ClusterVolume, revision uint64) bool {
	// Until the host has got the request to delete the volume, it may still create the file.
	if volume.IsDeleting() {
		mark.ReachIf(revision < volume.DesiredRevision, "volumes: a deleted volume is absent before its host has the desired state")
		return revision >= volume.DesiredRevision
	}

	// The volume may have come to the host after the inventory.
	if copies.IsStaleInventory(volume, revision) {
		mark.ReachIf(volume.IsCreated(), "volumes: an outdated inventory lacks a volume that has data")
		return false
	}
	return volume.IsCreated() && !isLostOnItsHost(volume)
}

// isLostOnItsHost is like isLost, but false for a plain disk that was lost on the source of a move, until the target
// has reported it. Only that report decides what becomes of the old copy, and lets the move end.
func isLostOnItsHost(volume *logv1.ClusterVolume) bool {
	awaitsTarget := isPlainDisk(volume) && slices.ContainsFunc(volume.Copies, (*logv1.VolumeCopy).IsOld)
	return isLost(volume) && !awaitsTarget
}

// showsCreation reports whether a pending volume has got its file, according to its host's report.
func showsCreation(volume *logv1.ClusterVolume, report *logv1.VolumeReport) bool {
	// A host reports such a disk as absent only if a start has created it.
	isCreatedByStart := isPlainDisk(volume) && volume.AwaitsContent()
	return volume.GetPending() != nil && (!report.Absent || isCreatedByStart)
}

// changesVolume reports whether the report of its host changes the record of a volume.
func changesVolume(volume *logv1.ClusterVolume, report *logv1.VolumeReport) bool {
	hasOtherStatus := !logv1.Equal(reportedStatus(volume, report), volume.Status)
	return hasOtherStatus || showsCreation(volume, report) || confirmsArrival(volume, report)
}

// reportedStatus returns the status that a volume has according to its host's report.
func reportedStatus(volume *logv1.ClusterVolume, report *logv1.VolumeReport) *logv1.VolumeStatus {
	status := &logv1.VolumeStatus{
		Phase:   logv1.VolumePhase_VOLUME_PHASE_READY,
		SizeMib: report.SizeMib,
		Message: report.Error,
		Fault:   report.Fault,
	}
	if volume.Spec.Format == logv1.VolumeFormat_VOLUME_FORMAT_DIRECTORY { // its size is only a reservation
		status.SizeMib = volume.Spec.SizeMib
	}

	hasExisted := volume.IsCreated() || showsCreation(volume, report)
	lacksFile := report.Absent || report.CopyId != volume.CopyId
	lacksData := report.Fault == logv1.FileFault_FILE_FAULT_SHRUNK || report.Fault == logv1.FileFault_FILE_FAULT_OUTDATED
	switch {
	case volume.IsDeleting():
		status.Phase = logv1.VolumePhase_VOLUME_PHASE_DELETING
		if status.Message == "" {
			status.Message = text.HostIsDeletingIt.With(volume.Node)
		}

	case lacksFile && hasExisted:
		status.Phase = logv1.VolumePhase_VOLUME_PHASE_LOST
		status.Fault = logv1.FileFault_FILE_FAULT_UNSPECIFIED // a reported fault is that of another copy
		if status.Message == "" {
			status.Message = text.HostLacksIt.With(volume.Node)
		}

	case lacksData:
		status.Phase = logv1.VolumePhase_VOLUME_PHASE_LOST
		if report.Label.GetPartial() { // the file is from the time of a catch-up, so no recovery may accept it
			status.Fault = logv1.FileFault_FILE_FAULT_UNSPECIFIED
		}

	case report.Error != "":
		status.Phase = logv1.VolumePhase_VOLUME_PHASE_FAILED

	case status.SizeMib < volume.Spec.SizeMib:
		status.Message = text.VolumeGrowsLater.With(report.SizeMib)
	}
	return status
}

// applyInventoryDelta updates the state from a host's volume inventory. Each item is checked again, because the state may
// have changed since UnrecordedVolumes. The caller must store the modified node.
func (tx *tx) applyInventoryDelta(node *logv1.Node, delta *logv1.InventoryDelta) {
	// A late inventory must not undo a newer one.
	if delta == nil || delta.Sequence <= node.Host.VolumeSequence {
		return
	}
	node.Host.VolumeSequence = delta.Sequence

	tx.applyChangedVolumes(node, delta)
	for _, uid := range delta.Gone {
		tx.runTask(tx.volumeReportTask(uid), func() { tx.applyGoneVolume(node, uid, delta.Revision) })
	}
	node.Host.OrphanVolumes = tx.withoutRecorded(node.Id, delta.Orphans)
	node.Host.InventoryPending = false
}

// applyChangedVolumes applies the reports of delta.Changed. The caller must store the modified node.
func (tx *tx) applyChangedVolumes(node *logv1.Node, delta *logv1.InventoryDelta) {
	view := tx.copyView()
	view.WallTime = tx.wallTime()

	for _, report := range delta.Changed {
		tx.runTask(tx.volumeReportTask(report.Uid), func() {
			// Decide this first: the edit below may change the desired state, and the report would then look stale.
			old := tx.VolumeByUID(report.Uid)
			isStale := old == nil || copies.IsStaleReport(old, report, delta.Revision)

			if edit := observeCopy(view, node.Id, report, delta.Revision); edit != nil {
				tx.storeEdit(edit)
				old = edit.Volume
			}

			// Only a current report of the writer's host sets the status of a volume.
			if !isStale && old.NodeId == node.Id {
				tx.observeVolume(node, old, report)
			}
		})
	}
}

func (s *State) volumeReportTask(uid string) task {
	return task{kind: ReportTask, volume: s.VolumeByUID(uid).GetName()}
}

// applyGoneVolume handles a file that a host no longer has, according to its inventory at a revision. If the removal was
// not requested, the volume is lost. The caller must store the modified node.
func (tx *tx) applyGoneVolume(node *logv1.Node, uid string, revision uint64) {
	volume := tx.VolumeByUID(uid)
	if hostCopy := copies.On(volume, node.Id); hostCopy != nil {
		if hasGotRemovalRequest(volume, hostCopy, revision) {
			tx.dropCopy(volume, node, node.Id)
		}
		return
	}

	isOnNode := volume != nil && volume.NodeId == node.Id
	if !isOnNode || !absenceMatters(volume, revision) {
		return
	}

	if volume.IsDeleting() {
		tx.dropVolume(volume, node)
	} else {
		tx.loseVolume(volume, text.HostLacksIt.With(node.Name))
	}
}

// observeVolume applies the report of a volume's host. The caller must store the modified node.
func (tx *tx) observeVolume(node *logv1.Node, old *logv1.ClusterVolume, report *logv1.VolumeReport) {
	if !changesVolume(old, report) {
		return
	}

	status := reportedStatus(old, report)
	volume := clone(old)
	volume.Status = status
	if showsCreation(old, report) {
		volume.SetCreated()
	}
	if volume.IsCreated() && old.GetPending().GetPopulateFrom() != nil {
		tx.requestBackup(volume.Uid) // no backup has the new uid
		tx.retryPending()            // the VM must reserve its memory before the next volume gets a host
	}
	tx.recordArrival(volume, report)

	// A file that was taken over may be larger than its spec. Reserve the space even if it exceeds the host's capacity.
	followsFileSize := !volume.IsDeleting() && volume.Replication == nil
	if followsFileSize && status.SizeMib > volume.Spec.SizeMib {
		volume.Spec.SizeMib = status.SizeMib
		addedMiB := record.VolumeMiB(volume) - record.VolumeMiB(old)
		record.ReserveDisk(node, int64(addedMiB))

		message := text.VolumeFoundLarger.With(volume.Name, volume.Spec.SizeMib, old.Spec.SizeMib)
		tx.addEvent(vocab.EventVolumeGrown, "", node.Name, message)
	}
	tx.putRecord(volumeKey(volume.Name), volume)

	isNewlyLost := isLost(volume) && !isLostOnItsHost(old)
	if isPlainDisk(volume) && isNewlyLost {
		tx.loseDisk(volume)
	} else {
		tx.announceStatus(old, volume)
	}
}

// announceStatus adds the events for a reported change of a volume.
func (tx *tx) announceStatus(old, volume *logv1.ClusterVolume) {
	const outdated = logv1.FileFault_FILE_FAULT_OUTDATED
	status := volume.Status

	isNewlyOutdated := status.Fault == outdated && old.Status.GetFault() != outdated
	if isNewlyOutdated && volume.Replication != nil {
		writer, _ := tx.usersOf(volume)
		tx.addEvent(vocab.EventCopyOutdated, writer.GetName(), volume.Node, text.CopyOutdated.With(volume.Name, volume.Node))
	}

	isFoundAgain := isLost(old) && !isLost(volume)
	isNewlyCreated := volume.IsCreated() && !old.IsCreated()
	hasOtherPhase := status.Phase != old.Status.GetPhase()
	switch {
	case isFoundAgain && isPlainDisk(volume):
		mark.Reach("volumes: a lost disk is found again")
		owner := tx.VMByUID(volume.Owner)
		tx.addEvent(vocab.EventDiskFound, owner.GetName(), volume.Node, text.DiskFound.With(volume.Disk))
	case isNewlyCreated && isWatched(volume):
		tx.addEvent(vocab.EventVolumeProvisioned, "", volume.Node, text.VolumeNamed.With(volume.Name))
	case hasOtherPhase && status.Phase != logv1.VolumePhase_VOLUME_PHASE_READY:
		tx.addEvent(vocab.EventVolumeFailed, "", volume.Node, text.VolumeNote.With(volume.Name, status.Message))
	}
}

// loseVolume marks a volume as lost.
func (tx *tx) loseVolume(old *logv1.ClusterVolume, why string) {
	volume := clone(old)
	volume.Status.Phase = logv1.VolumePhase_VOLUME_PHASE_LOST
	volume.Status.Message = why
	if volume.GetPending().GetPopulateFrom() != nil { // no server tries the backup again
		volume.SetWritten()
	}
	volume.Status.Fault = logv1.FileFault_FILE_FAULT_UNSPECIFIED
	tx.putRecord(volumeKey(volume.Name), volume)

	if !isPlainDisk(volume) {
		tx.addEvent(vocab.EventVolumeLost, "", volume.Node, text.VolumeNote.With(volume.Name, why))
	} else if !isLostOnItsHost(old) {
		tx.loseDisk(volume)
	}
}

// loseVolumes marks the volumes of a permanently lost host as lost, and drops the copies there. A
// lost volume keeps its record until a user deletes it.
func (tx *tx) loseVolumes(node *logv1.Node) {
	for _, volume := range tx.volumesOf(node.Id) {
		// An earlier round of this loop may have orphaned the volume, by the loss of its successor.
		if tx.Volume(volume.Name) == nil {
			continue
		}

		if volume.IsDeleting() {
			tx.dropVolume(volume, nil)
		} else {
			tx.loseVolume(volume, text.HostLostPermanently.With(node.Name))
		}
	}

	for _, volume := range tx.copiesOf(node.Id) {
		tx.dropCopy(volume, nil, node.Id)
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

// freeVolumes deletes or orphans the own volumes of a dropped VM, and deletes those named volumes that end with it.
func (tx *tx) freeVolumes(vm *logv1.VM) {
	for _, volume := range tx.OwnVolumes(vm) {
		switch {
		case volume.IsDeleting():
			continue
		case vm.KeepDisks:
			tx.orphanVolume(volume)
		default:
			deletion := record.NewDeletion(tx.Settings(), causeForOwnDisk(vm, volume), vm.Project)
			deletion.Outdated = volume.IsReplaced()
			tx.startVolumeDeletion(volume, deletion)
		}
	}

	for _, hold := range vm.Volumes {
		// No other VM can populate the volume of a clone. But the host may have a file that it has not reported yet,
		// so that file is deleted only on request.
		volume := tx.VolumeByUID(hold.Uid)
		isDeletionRequested := vm.DeleteVolumes && !hold.ReadOnly
		if isUnpopulated(volume, vm) && !isDeletionRequested {
			mark.Reach("snapshots: a clone is deleted before its volume is populated")
			tx.dropUnpopulated(volume)
			continue
		}

		if namedVolumeEndsWithVM(hold, vm) {
			tx.deleteVolumeIfUnused(hold.Uid, vm.DeletionCause)
		}
	}
}

// causeForOwnDisk returns why an own volume of a deleted VM is deleted. The layers of 'run --rm' skip the trash.
func causeForOwnDisk(vm *logv1.VM, volume *logv1.ClusterVolume) logv1.DeletionCause {
	isLayer := volume.Disk == bootspec.WritableLayerDisk && bootspec.HasPrograms(vm.Spec.GetBoot())
	if isLayer && vm.Spec.DeleteAfterEnd {
		return logv1.DeletionCause_DELETION_CAUSE_PURGED
	}
	return vm.DeletionCause
}

// namedVolumeEndsWithVM reports whether a hold is that of a named volume which is to be deleted with its VM.
func namedVolumeEndsWithVM(hold *logv1.VolumeHold, vm *logv1.VM) bool {
	if hold.OwnDisk != "" {
		return false
	}

	// A volume that the VM only reads, or that an update has detached, is always kept.
	if hold.ReadOnly || hold.Leaving {
		return false
	}

	isTemporary := vm.Spec.DeleteAfterEnd && record.IsImageVolume(vm, hold.Volume)
	return vm.DeleteVolumes || isTemporary
}

// reindexVolume updates the volume indexes when a volume changes from old to next. Either may be nil. Most changes
// leave most entries as they are.
func (s *State) reindexVolume(old, next *logv1.ClusterVolume) {
	for _, hostCopy := range old.GetCopies() {
		s.idx.VolumeCopies.Delete(sortKey(hostCopy.NodeId) + old.Uid)
	}
	for _, hostCopy := range next.GetCopies() {
		s.idx.VolumeCopies.Set(sortKey(hostCopy.NodeId)+next.Uid, next.Name)
	}

	// The owner of a volume never changes, so only its deletion and its creation matter.
	if old.GetOwner() != "" && next == nil {
		s.idx.OwnVolumes.Delete(uidKey(old.Owner) + old.Name)
	}
	if next.GetOwner() != "" && old == nil {
		s.idx.OwnVolumes.Set(uidKey(next.Owner)+next.Name, struct{}{})
	}

	if next.GetReplication() != nil {
		s.idx.Replicated.Set(next.Name, struct{}{})
	} else if old.GetReplication() != nil {
		s.idx.Replicated.Delete(old.Name)
	}

	// Locating can give a volume another uid.
	hasSameUID := old.GetUid() == next.GetUid()
	if old != nil && !hasSameUID {
		s.idx.VolumeByUID.Delete(uidKey(old.Uid))
	}
	if next != nil && !hasSameUID {
		s.idx.VolumeByUID.Set(uidKey(next.Uid), next.Name)
	}

	hasSameDesiredState := old.GetNodeId() == next.GetNodeId() && old.GetDesiredRevision() == next.GetDesiredRevision()
	if hasSameUID && hasSameDesiredState {
		return
	}
	if old.GetNodeId() != 0 {
		s.idx.DesiredVolumes.Delete(desiredVolumeKey(old))
	}
	if next.GetNodeId() != 0 {
		s.idx.DesiredVolumes.Set(desiredVolumeKey(next), next.Name)
	}
}

// desiredVolumeKey returns the key of a bound volume in idx.DesiredVolumes, which sorts the desired volumes of each host by revision.
func desiredVolumeKey(volume *logv1.ClusterVolume) string {
	return sortKey(volume.NodeId) + sortKey(volume.DesiredRevision) + volume.Uid
}

// reindexHolds updates idx.VolumeUsers when a VM changes from old to next. Either may be nil.
func (s *State) reindexHolds(old, next *logv1.VM) {
	// Nearly every entry changes a VM, and leaves these pointers as they are.
	if slices.Equal(old.GetVolumes(), next.GetVolumes()) {
		return
	}

	for _, hold := range old.GetVolumes() {
		s.idx.VolumeUsers.Delete(uidKey(hold.Uid) + old.Uid)
	}

	// A VM that holds a volume both read-only and writable counts as a writer.
	for _, hold := range next.GetVolumes() {
		writes := func(other *logv1.VolumeHold) bool { return other.Uid == hold.Uid && !other.ReadOnly }
		onlyReads := !slices.ContainsFunc(next.Volumes, writes)
		s.idx.VolumeUsers.Set(uidKey(hold.Uid)+next.Uid, onlyReads)
	}
}
