package cluster

import (
	"strings"

	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Assignments returns a host's newest revision, and its assignments that changed in (from, to]. If
// from is 0, the list is complete.
func (s *State) Assignments(node, from uint64) (to uint64, list []*logv1.Assignment) {
	to = s.Node(node).GetHost().GetRevision()

	// A key of the index begins with the sort keys of the node and of the assignment's revision.
	prefix := sortKey(node)
	s.idx.Assignments.Ascend(prefix+sortKey(from+1), func(key, name string) bool {
		rest, isOfNode := strings.CutPrefix(key, prefix)
		if !isOfNode || leadingSortKey(rest) > to {
			return false
		}
		list = append(list, s.assignmentFor(s.VM(name), node))
		return true
	})
	return to, list
}

// isBeingRemoved reports whether the VM's host must stop and remove it.
func isBeingRemoved(vm *logv1.VM) bool { return vm.Deleting || vm.Placement.GetLeaving() }

// assignmentFor builds the assignment of a VM for a host on which it has a placement.
func (s *State) assignmentFor(vm *logv1.VM, node uint64) *logv1.Assignment {
	placed := record.PlacementOn(vm, node)
	assignment := &logv1.Assignment{
		Uid:           vm.Uid,
		Name:          vm.Name,
		Project:       vm.Project,
		Incarnation:   placed.Incarnation,
		Revision:      vm.AssignmentRevision,
		Spec:          vm.Spec,
		Run:           vm.Run && !record.HasFinished(vm) && !placed.Held,
		RunGeneration: vm.RunGeneration + placed.Starts,
		Remove:        isBeingRemoved(vm),
		Lease:         placed.TargetLease,
		LeaseMs:       placed.TargetLeaseMs,
		Hypervisor:    placed.Hypervisor,
		PowerRequest:  vm.PowerRequest,

		DesiredContainers: s.assignedContainers(vm),
	}

	// A standby placement is the other end of a migration. Running the VM there would create a second
	// instance, and after the migration the host only has to remove what is left.
	isStandby := record.IsMigrationStandbyOn(vm, node)
	if isStandby {
		assignment.Revision = vm.Migration.AssignmentRevision
		assignment.Remove = !record.IsMigrating(vm)
		assignment.Run = false
	}

	if assignment.Remove {
		assignment.Deleted = vm.Deleting && !vm.KeepDisks
		assignment.UnlessRun = placed.UnlessRun && !isStandby && !vm.Deleting
		assignment.Abandon = placed.Abandoned
		if !assignment.UnlessRun { // with UnlessRun the VM may stay, so the host needs the rest
			return assignment
		}
	}

	s.assignInstanceState(assignment, vm, node)
	s.assignSpecAndInputs(assignment, vm, node)
	return assignment
}

// assignInstanceState adds to an assignment what the host must do with the instance, and attach to it.
func (s *State) assignInstanceState(assignment *logv1.Assignment, vm *logv1.VM, node uint64) {
	if record.IsMigrating(vm) {
		assignment.Migration = s.migrationTask(vm, node)
	}
	assignment.Paused = vm.Paused
	assignment.ArrivingBoot = vm.Placement.GetArrivingBoot()
	assignment.Restore = vm.Restore
	assignment.Snapshots = s.snapshotRequests(vm)
	assignment.Interfaces = network.InterfaceConfigs(vm, s.Network)
	assignment.Devices = record.DevicesForSpec(vm)

	// The guest must not run while its disks are copied to another host, or while a volume has its writer there.
	if assignment.Run {
		lacksVolumes := StoppedForMigration(vm) || s.copyView().AwaitsWriter(vm)
		assignment.Run = !lacksVolumes
	}
}

// assignSpecAndInputs adds to an assignment the generation of the spec to start, and the volumes and files for it.
// assignment.Migration must be set already.
func (s *State) assignSpecAndInputs(assignment *logv1.Assignment, vm *logv1.VM, node uint64) {
	assignment.SpecGeneration = vm.SpecGeneration
	assignment.Kernel = bootspec.KernelIDOf(vm.Spec)
	assignment.HasFallbackKernel = vm.FallbackKernel != nil
	assignment.RestartWhenBuilt = vm.RestartWhenBuilt
	assignment.SwitchFrom = vm.SwitchFrom
	assignment.Pins = vm.Pins
	assignment.Fresh = vm.Fresh
	assignment.TakeOver = vm.TakeOver
	assignment.Original = vm.Original
	assignment.ExistingPaths = vm.ExistingPaths
	assignment.Importing = vm.Importing
	assignment.ReusedOriginals = vm.ReusedOriginals

	// The target of a migration must match the size of the running guest, which a pending resize has not changed yet.
	if assignment.Migration.GetRole() == logv1.MigrationRole_MIGRATION_ROLE_TARGET {
		if running := s.generationBeforeResize(vm); running != nil {
			assignment.Spec = running.Spec
			assignment.SpecGeneration = running.SpecGeneration
		}
	}

	// The host may have to start the fallback instead, so it gets the volumes and files for both specs.
	fallback := s.fallbackGeneration(vm)
	assignment.Fallback = fallback
	assignment.Volumes = s.volumeConfigs(vm, node, fallback.GetSpec())

	assignment.Runner = vm.Runner
	if vmspec.NixBuilt(vm.Spec) {
		assignment.RunnerAddresses = s.sourcesFor(node, record.SystemPath(vm.Spec, vm.Runner))
		assignment.FallbackAddresses = s.sourcesFor(node, fallback.GetRunner().GetStorePath())
		assignment.SourceAddress = s.sourceAddress(vm.Spec, node)
	}

	assignment.Artifacts = record.InputArtifacts(vm.Spec, vm.Pins)
	if fallback != nil {
		assignment.Artifacts = append(assignment.Artifacts, record.InputArtifacts(fallback.Spec, fallback.Pins)...)
	}
}

// migrationTask returns the task for a host as source or target of the VM's migration.
func (s *State) migrationTask(vm *logv1.VM, node uint64) *logv1.MigrationTask {
	migration := vm.Migration
	task := &logv1.MigrationTask{Id: migration.Id, Offline: migration.Offline}

	if record.IsMigrationStandbyOn(vm, node) {
		task.Role = logv1.MigrationRole_MIGRATION_ROLE_TARGET
		task.PeerNodeId = vm.Placement.NodeId
		task.Send = migration.Offline && migration.State == logv1.MigrationState_MIGRATION_STATE_HANDED_OVER
	} else {
		task.Role = logv1.MigrationRole_MIGRATION_ROLE_SOURCE
		task.PeerNodeId = migration.Other.NodeId
		task.Attempt = migration.Attempt
		task.Send = migration.State >= logv1.MigrationState_MIGRATION_STATE_SENDING
	}

	task.PeerAddress = s.Node(task.PeerNodeId).GetAddress()
	return task
}
