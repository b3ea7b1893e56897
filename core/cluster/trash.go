package cluster

import (
	"slices"
	"strings"

	"github.com/blixard/blixard/core/lifecycle"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// The state has no record of the trash. So the deletion of a volume tells each host what only the cluster knows about its
// file: whether it has all writes, and whether it is the copy that goes last when hosts need space.

// asDeleted returns a copy of a volume's record in which each file is to be removed. An earlier removal of a copy keeps its
// cause, except for a purge.
func (s *State) asDeleted(old *logv1.ClusterVolume, deletion *logv1.Deletion) *logv1.ClusterVolume {
	inSync := hostsInSync(old)
	last := s.hostOfLastCopy(inSync)
	deletionOn := func(node uint64) *logv1.Deletion {
		own := clone(deletion)
		own.Outdated = deletion.Outdated || !slices.Contains(inSync, node)
		own.Spare = last != 0 && node != last
		return own
	}

	volume := clone(old)
	volume.State = &logv1.ClusterVolume_Deleting{Deleting: deletionOn(old.NodeId)}
	volume.Status.Phase = logv1.VolumePhase_VOLUME_PHASE_DELETING
	volume.Status.Message = text.HostIsDeletingIt.With(volume.Node)
	for _, c := range volume.Copies {
		if !c.IsRemoving() || deletion.Cause == logv1.DeletionCause_DELETION_CAUSE_PURGED {
			c.SetRemoving(deletionOn(c.NodeId))
		}
	}
	return volume
}

// hostsInSync returns the hosts whose files of a volume have all synced writes, that of the writer first.
func hostsInSync(volume *logv1.ClusterVolume) (hosts []uint64) {
	if !isLost(volume) {
		hosts = append(hosts, volume.NodeId)
	}
	for _, c := range volume.Copies {
		fault := c.GetMirror().GetFault()
		lacksData := fault == logv1.FileFault_FILE_FAULT_SHRUNK || fault == logv1.FileFault_FILE_FAULT_OUTDATED
		if c.GetMirror().IsInSync() && !lacksData {
			hosts = append(hosts, c.NodeId)
		}
	}
	return hosts
}

// hostOfLastCopy returns the one of some hosts that is most likely to keep its file, or 0 if the deletion marks none.
func (s *State) hostOfLastCopy(inSync []uint64) uint64 {
	if len(inSync) == 0 || s.Settings().GetClusterVersion() < record.TrashClusterVersion {
		return 0
	}

	hasSpace := func(id uint64) bool {
		return s.nodeResponds(id) && s.Node(id).GetHost().GetFacts().GetDiskShortage() == nil
	}
	for _, isPreferred := range []func(uint64) bool{hasSpace, s.nodeResponds} {
		if i := slices.IndexFunc(inSync, isPreferred); i >= 0 {
			return inSync[i]
		}
	}
	return inSync[0]
}

// PlannedDeletion is what the hosts would be told if a user deleted a volume now.
type PlannedDeletion struct {
	Volume *logv1.ClusterVolume
	// Files has the desired state of each file, by its host.
	Files map[uint64]*logv1.DesiredVolume
}

// PlanDeletions returns the deletions of persistent data that requests for some volumes and VMs would cause, without a purge.
// withVolumes is DeleteVMOp.volumes.
func (s *State) PlanDeletions(volumes []*logv1.ClusterVolume, vms []*logv1.VM, withVolumes bool) (list []PlannedDeletion) {
	const requested = logv1.DeletionCause_DELETION_CAUSE_REQUESTED

	isPlanned := map[string]bool{}
	add := func(volume *logv1.ClusterVolume, deletion *logv1.Deletion) {
		isScratch := volume.Ephemeral || deletion.Cause != requested
		if isScratch || !volume.IsCreated() || isPlanned[volume.Uid] {
			return
		}
		isPlanned[volume.Uid] = true

		deleted := s.asDeleted(volume, deletion)
		files := map[uint64]*logv1.DesiredVolume{}
		for _, host := range lifecycle.Hosts(deleted) {
			files[host] = s.desiredVolumeOn(deleted, host)
		}
		list = append(list, PlannedDeletion{Volume: volume, Files: files})
	}

	for _, volume := range volumes {
		add(volume, s.newDeletion(volume, requested))
	}

	isDeleted := map[string]bool{}
	for _, vm := range vms {
		isDeleted[vm.Uid] = true
	}
	stays := func(user *logv1.VM, _ bool) bool { return !isDeleted[user.Uid] }
	for _, vm := range vms {
		vm = logv1.Shallow(vm)
		vm.DeletionCause = requested
		vm.DeleteVolumes = withVolumes

		for _, volume := range s.OwnVolumes(vm) {
			add(volume, s.newDeletionWithVM(volume, vm))
		}
		for _, hold := range vm.Volumes {
			volume := s.VolumeByUID(hold.Uid)
			if volume != nil && namedVolumeEndsWithVM(hold, vm) && s.describeUser(hold.Uid, stays) == "" {
				add(volume, s.newDeletionWithVM(volume, vm))
			}
		}
	}
	return list
}

// maxPurges is the limit of HostFacts.purges.
const maxPurges = 8

// recordPurges adds an event for each purge that a host reports for the first time. The caller must store the modified node.
func (tx *tx) recordPurges(node *logv1.Node, purges []*logv1.TrashPurge) {
	purges = purges[max(len(purges)-maxPurges, 0):]
	recorded := slices.IndexFunc(purges, func(purge *logv1.TrashPurge) bool { return purge.Id == node.Host.LastPurge })
	for _, purge := range purges[recorded+1:] {
		node.Host.LastPurge = purge.Id
		tx.addEvent(vocab.EventTrashPurged, "", node.Name, text.TrashPurged.With(purge.Count, purge.FreedMib, strings.Join(purge.Disks, ", ")))
	}
}
