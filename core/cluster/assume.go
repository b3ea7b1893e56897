package cluster

import (
	"cmp"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// AssumeDone changes the state as if the hosts had reached the desired state of a VM: its removal, its move, the copies
// of its volumes and of its system, and its start. A host that does not respond does nothing.
//
// The changes have no log entry, so the state must be the result of [State.Fork].
func (s *State) AssumeDone(name string) {
	steps := []func(*tx, *logv1.VM){(*tx).assumeRemoved, (*tx).assumeVolumes, (*tx).assumeSwitched, (*tx).assumeRunning}
	if vmspec.NixBuilt(s.VM(name).GetSpec()) {
		steps = append(steps, (*tx).assumeSystemCopied)
	}

	for _, step := range steps {
		vm := s.VM(name)
		if vm.GetPlacement() == nil || isUnresponsive(s.Node(vm.Placement.NodeId)) {
			return
		}

		entry := s.beginEntry(s.ReadOnlyCopy(), s.Revision()+1, s.meta.AppliedTerm, &logv1.Command{})
		step(entry, vm)
		entry.settleReservations()
		entry.applyConsequences()
		entry.endEntry()
	}
}

func (tx *tx) assumeRemoved(vm *logv1.VM) {
	if isBeingRemoved(vm) {
		tx.assumeObserved(vm, &logv1.Observation{Removed: true})
	}
}

func (tx *tx) assumeVolumes(vm *logv1.VM) {
	// A change without a start begins no replication session, and its caller does not wait for copies that lag.
	keepsRunning := vm.Status.GetSpecGeneration() == vm.SpecGeneration && vm.Status.Phase == logv1.Phase_PHASE_RUNNING
	if keepsRunning {
		return
	}

	for _, volume := range tx.writtenVolumes(vm) {
		if isLost(volume) || volume.Status.GetPhase() == logv1.VolumePhase_VOLUME_PHASE_FAILED {
			continue
		}

		edit := tx.copyView().Edit(volume)
		edit.Volume.Status.Phase = logv1.VolumePhase_VOLUME_PHASE_READY
		edit.Volume.SetCreated()
		edit.Volume.Status.SizeMib = volume.Spec.SizeMib
		if volume.Replication != nil {
			edit.AssumeInSync()
		}
		tx.storeEdit(edit)
	}
}

func (tx *tx) assumeSwitched(vm *logv1.VM) {
	if !record.IsMigrating(vm) {
		return
	}

	vm = clone(vm)
	vm.Migration.State = logv1.MigrationState_MIGRATION_STATE_HANDED_OVER
	vm.Migration.Loaded = true
	tx.putRecord(vmKey(vm.Name), vm)

	switched := tx.switchOver(&logv1.SwitchoverOp{
		Name:        vm.Name,
		Id:          vm.Migration.Id,
		Term:        tx.term,
		SourceEpoch: vm.Placement.Epoch,
		TargetEpoch: vm.Migration.Other.Epoch,
	})
	if switched == nil {
		return
	}

	source := copyNode(tx.Node(vm.Placement.NodeId))
	tx.releaseStandby(copyVM(switched.GetVm()), source, text.HostDeletedIt.With())
	for _, volume := range tx.HeldVolumes(vm) {
		if copies.On(volume, source.Id).IsOld() {
			tx.dropCopy(volume, source, source.Id)
		}
	}
	tx.putRecord(nodeKey(source.Id), source)
}

func (tx *tx) assumeRunning(vm *logv1.VM) {
	if isDown(vm) {
		return
	}

	var containers []*logv1.ContainerStatus
	for _, desired := range vm.DesiredContainers {
		if isToRun(desired) {
			containers = append(containers, &logv1.ContainerStatus{
				Name:          desired.Name,
				Phase:         logv1.Phase_PHASE_RUNNING,
				Attempt:       1,
				RunGeneration: desired.RunGeneration,
				Replica:       logv1.ReplicaState_REPLICA_STATE_SERVING,
			})
		}
	}
	tx.assumeObserved(vm, &logv1.Observation{
		Containers:      containers,
		Runner:          assumedRunner(vm),
		Phase:           logv1.Phase_PHASE_RUNNING,
		Reason:          string(vocab.Running),
		Attempt:         vm.Status.GetAttempt() + 1,
		SpecGeneration:  vm.SpecGeneration,
		BuiltGeneration: vm.SpecGeneration,
		Replica:         logv1.ReplicaState_REPLICA_STATE_SERVING,
		Lease:           vm.Placement.TargetLease,
		LeaseMs:         vm.Placement.TargetLeaseMs,
	})
}

// assumedRunner returns the result of the build that a VM waits for, or nil. Only the real one can show that the VM may move live.
func assumedRunner(vm *logv1.VM) *logv1.Runner {
	if !awaitsNixBuild(vm) {
		return nil
	}
	return &logv1.Runner{StorePath: cmp.Or(record.SystemPath(vm.Spec, nil), "/assumed/"+vm.Uid), Stays: text.IsBeingBuilt.With()}
}

func (tx *tx) assumeSystemCopied(vm *logv1.VM) {
	system := vm.Runner.GetStorePath()
	for _, id := range keepersOf(vm) {
		if isSource(tx.Node(id)) && tx.Root(id, system).GetError() == "" {
			tx.recordHolder(id, system)
		}
	}
}

// assumeObserved applies an observation as the answer of a VM's host to its newest assignment.
func (tx *tx) assumeObserved(vm *logv1.VM, observed *logv1.Observation) {
	observed.Uid = vm.Uid
	observed.Incarnation = vm.Placement.Incarnation
	observed.AssignmentRevision = vm.AssignmentRevision

	node := copyNode(tx.Node(vm.Placement.NodeId))
	tx.observeVM(node, observed)
	tx.putRecord(nodeKey(node.Id), node)
}
