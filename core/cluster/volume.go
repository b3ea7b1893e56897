package cluster

import (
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

// CopiesOn calls f for every volume copy on a host, until f returns false. f must not modify its
// arguments.
func (s *State) CopiesOn(node uint64, f func(*logv1.ClusterVolume, *logv1.VolumeCopy) bool) {
	prefix := sortKey(node)
	s.idx.VolumeCopies.Ascend(prefix, func(key, name string) bool {
		if !strings.HasPrefix(key, prefix) {
			return false
		}
		volume := s.Volume(name)
		return f(volume, copies.On(volume, node))
	})
}

// copiesOf returns the volumes that have a copy on a host.
func (s *State) copiesOf(node uint64) (list []*logv1.ClusterVolume) {
	s.CopiesOn(node, func(v *logv1.ClusterVolume, _ *logv1.VolumeCopy) bool {
		list = append(list, v)
		return true
	})
	return list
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
