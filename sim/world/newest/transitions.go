package newest

import (
	"maps"
	"slices"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A Transition is a VM, a volume or a node that has just entered a state that does not last, such as a move that is
// handed over. Most bugs need a request or a fault during such a state, and few random ones fall into it.
type Transition struct {
	// Stage names the state, in the same words for each resource.
	Stage string

	// Exactly one of these is set.
	VM     *logv1.VM
	Volume *logv1.ClusterVolume
	Node   *logv1.Node
}

// Nodes returns the ids of the nodes that take part in the transition. The list may be empty.
func (t Transition) Nodes() []uint64 {
	ids := []uint64{
		t.VM.GetPlacement().GetNodeId(),
		t.VM.GetMigration().GetOther().GetNodeId(),
		t.Volume.GetNodeId(),
		t.Node.GetId(),
	}
	for _, other := range t.Volume.GetCopies() {
		ids = append(ids, other.NodeId)
	}
	return slices.DeleteFunc(ids, func(id uint64) bool { return id == 0 })
}

// addTransitions adds the stages that a resource has entered.
func (n *State) addTransitions(of Transition, before, after stages) {
	for _, stage := range after {
		if !slices.Contains(before, stage) {
			of.Stage = stage
			n.Transitions = append(n.Transitions, of)
		}
	}
}

// stages lists the passing states of a resource. A resource at rest has none.
type stages []string

func (s *stages) addIf(condition bool, stage string) {
	if condition {
		*s = append(*s, stage)
	}
}

func stagesOfVM(vm *logv1.VM) (s stages) {
	if vm == nil {
		return nil
	}

	placement := vm.Placement
	phase := vm.Status.GetPhase()
	s.addIf(vm.Deleting, "a VM is deleted")
	s.addIf(WaitsForPlacement(vm), "a VM waits for a host")
	s.addIf(phase == logv1.Phase_PHASE_BUILDING, "a VM is built")
	s.addIf(phase == logv1.Phase_PHASE_STARTING, "a VM starts")
	s.addIf(phase == logv1.Phase_PHASE_FAILED, "a VM has failed")
	s.addIf(record.HasFinished(vm), "a VM has finished")
	s.addIf(vm.Paused, "a VM is paused")
	s.addIf(vm.Restore != nil && !vm.Restore.Clone, "a VM returns to a snapshot")
	s.addIf(vm.Restore.GetClone(), "a clone is populated")
	s.addIf(vm.Migration.GetLoaded() && vm.Migration.Other != nil, "a target has loaded its guest")
	s.addIf(placement.GetUnlessRun(), "a VM tries another host")
	s.addIf(vm.HostLoss != nil, "a VM has lost its host")
	s.addIf(placement.GetLeaving(), "a VM leaves its host")
	s.addIf(placement.GetHeld(), "a VM is held")
	s.addIf(placement.GetEvacuated(), "a VM is evacuated")
	s.addIf(placement.GetLease() != placement.GetTargetLease(), "a lease changes its class")
	s.addIf(placement.GetLeaseMs() > placement.GetTargetLeaseMs(), "a lease becomes shorter")

	isRunning := phase == logv1.Phase_PHASE_RUNNING
	s.addIf(isRunning && !vm.Run, "a VM stops")
	s.addIf(isRunning && vm.Status.SpecGeneration < vm.SpecGeneration, "a VM runs with an earlier spec")
	s.addIf(slices.ContainsFunc(vm.Volumes, (*logv1.VolumeHold).GetLeaving), "a VM gives up a volume")

	if state := vm.Migration.GetState(); vm.Migration != nil && state != logv1.MigrationState_MIGRATION_STATE_DONE {
		s = append(s, logv1.MigrationState_name[int32(state)])
	}
	return s
}

func stagesOfVolume(volume *logv1.ClusterVolume) (s stages) {
	if volume == nil {
		return nil
	}

	status := volume.Status
	s.addIf(volume.IsDeleting(), "a volume is deleted")
	s.addIf(volume.NodeId != 0 && volume.GetPending() != nil, "a volume is created")
	s.addIf(volume.IsCreated() && status.SizeMib < volume.Spec.GetSizeMib(), "a volume grows")
	s.addIf(status.GetPhase() == logv1.VolumePhase_VOLUME_PHASE_LOST, "a volume is lost")
	s.addIf(volume.Replication.GetRecoverFrom() != 0, "a volume is recovered")
	s.addIf(volume.Replication.GetRepairFrom() != 0, "a volume is repaired")
	s.addIf(volume.Replication.GetRestoring(), "a volume returns to a snapshot")

	outOfSync := 0
	for _, other := range volume.Copies {
		s.addIf(other.NeverArrived(), "a copy arrives")
		s.addIf(other.IsRemoving(), "a copy is removed")

		mirror := other.GetMirror()
		s.addIf(mirror.GetVerification() != nil, "a mirror is verified")
		s.addIf(len(mirror.GetDifferences()) > 0, "a mirror differs")
		s.addIf(mirror.GetRetiring(), "a mirror retires")
		s.addIf(mirror.GetPartial(), "a mirror catches up")
		s.addIf(mirror.GetSuperseded(), "a mirror is superseded")
		if mirror.IsCreated() && !mirror.IsInSync() {
			outOfSync++
		}
	}
	s.addIf(outOfSync == 1, "a mirror is out of sync")
	s.addIf(outOfSync > 1, "several mirrors are out of sync")
	return s
}

func stagesOfNode(node *logv1.Node) (s stages) {
	if node == nil {
		return nil
	}

	s.addIf(node.Server == logv1.ServerState_SERVER_STATE_JOINING, "a server joins")
	s.addIf(node.Server == logv1.ServerState_SERVER_STATE_LEARNER, "a server has no vote")
	s.addIf(node.Server == logv1.ServerState_SERVER_STATE_LEAVING, "a server leaves")
	s.addIf(node.Demoted, "a server is demoted")
	s.addIf(node.Absence != nil, "a server is absent")
	s.addIf(node.Lost, "a node is removed as lost")
	s.addIf(node.Drain != nil && !node.Drain.Done, "a host is drained")
	s.addIf(node.Host.GetOff(), "a host is declared off")
	s.addIf(node.Host.GetSuspect(), "a host is suspect")
	s.addIf(node.Host.GetLapsed(), "the lease of a host has lapsed")
	s.addIf(node.Host.GetEpochState() == logv1.EpochState_EPOCH_STATE_FENCED, "a host is fenced")
	s.addIf(node.Host.GetShutdown() != nil, "a host shuts down")
	return s
}

// Affected returns the present VMs and volumes that take part in a transition, sorted by name.
func (n *State) Affected(t Transition) (vms []*logv1.VM, volumes []*logv1.ClusterVolume) {
	holds := func(vm *logv1.VM, volume *logv1.ClusterVolume) bool {
		return slices.ContainsFunc(vm.GetVolumes(), func(hold *logv1.VolumeHold) bool { return hold.Uid == volume.GetUid() })
	}
	isOnNode := func(resource Transition) bool { return t.Node != nil && slices.Contains(resource.Nodes(), t.Node.Id) }

	for _, name := range slices.Sorted(maps.Keys(n.VMs)) {
		if vm := n.VMs[name]; name == t.VM.GetName() || holds(vm, t.Volume) || isOnNode(Transition{VM: vm}) {
			vms = append(vms, vm)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(n.Volumes)) {
		if volume := n.Volumes[name]; name == t.Volume.GetName() || holds(t.VM, volume) || isOnNode(Transition{Volume: volume}) {
			volumes = append(volumes, volume)
		}
	}
	return vms, volumes
}
