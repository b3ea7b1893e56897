package cluster

import (
	"encoding/binary"

	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Assignments returns a host's newest revision, and its assignments that changed in (from, to]. If
// from is 0, the list is complete.
func (s *State) Assignments(node, from uint64) (to uint64, list []*logv1.Assignment) {
	prefix := sortKey(node)
	to = s.Node(node).GetHost().GetRevision()
	s.idx.Assignments.Ascend(prefix+sortKey(from+1), func(k, name string) bool {
		if k[:8] != prefix || binary.BigEndian.Uint64([]byte(k[8:16])) > to {
			return false
		}
		list = append(list, s.assignmentFor(s.VM(name), node))
		return true
	})
	return to, list
}

// assignmentFor builds the assignment of a VM for a host on which it has a placement.
func (s *State) assignmentFor(vm *logv1.VM, node uint64) *logv1.Assignment {
	p := record.PlacementOn(vm, node)
	a := &logv1.Assignment{
		Uid: vm.Uid, Name: vm.Name, Incarnation: p.Incarnation, Revision: vm.AssignmentRevision,
		Spec: vm.Spec, Run: vm.Run && !record.HasFinished(vm) && !p.Held, RunGeneration: vm.RunGeneration + p.Starts,
		Remove: isBeingRemoved(vm), Lease: p.TargetLease, LeaseMs: p.TargetLeaseMs,
		Hypervisor: p.Hypervisor, PowerOrder: vm.PowerOrder,
	}
	if record.IsStandbyOn(vm, node) {
		a.Revision = vm.Migration.AssignmentRevision
		a.Remove = !record.IsMigrating(vm)
		a.Run = false
	}

	if a.Remove {
		a.Deleted = vm.Deleting && !vm.KeepDisks
		a.UnlessRun = !record.IsStandbyOn(vm, node) && !vm.Deleting && p.UnlessRun
		a.Abandon = p.Abandoned
		if !a.UnlessRun { // with UnlessRun the VM may stay, so the host needs the rest
			return a
		}
	}

	if record.IsMigrating(vm) {
		a.Migration = s.migrationOrder(vm, node)
		a.Run = a.Run && !StoppedForMigration(vm)
	}
	a.Paused = vm.Paused
	a.ArrivingBoot = vm.Placement.GetArrivingBoot()
	a.Restore = vm.Restore
	a.Snapshots = s.snapshotOrders(vm)
	a.Interfaces = network.InterfaceConfigs(vm, s.Network)
	a.Devices = record.DevicesForSpec(vm)
	a.Run = a.Run && !s.copySite().AwaitsWriter(vm)

	a.SpecGeneration = vm.SpecGeneration
	a.RestartWhenBuilt = vm.RestartWhenBuilt
	a.Pins = vm.Pins
	a.Fresh = vm.Fresh
	if a.Migration.GetRole() == logv1.MigrationRole_MIGRATION_ROLE_TARGET {
		if g := s.generationBeforeResize(vm); g != nil { // the target must match the size of the running guest
			a.Spec = g.Spec
			a.SpecGeneration = g.SpecGeneration
		}
	}

	// The host may have to start the fallback instead, so it gets the volumes and files for both specs.
	a.Fallback = s.fallbackGeneration(vm)
	a.Volumes = s.volumeConfigs(vm, node, a.Fallback.GetSpec())
	a.Runner = vm.Runner
	if a.Runner == nil {
		a.RunnerAddresses = s.runnerAddresses(a.Fallback.GetRunner(), node)
	} else {
		a.RunnerAddresses = s.runnerAddresses(a.Runner, node)
	}
	needs := record.InputArtifacts(vm.Spec, vm.Pins)
	if a.Fallback != nil {
		needs = append(needs, record.InputArtifacts(a.Fallback.Spec, a.Fallback.Pins)...)
	}
	a.Sources = s.artifactSources(needs)
	return a
}

// artifactSources returns the addresses from which each artifact can be fetched.
func (s *State) artifactSources(artifacts []*blixardv1.ImageRef) (list []*logv1.ArtifactSource) {
	for _, art := range artifacts {
		src := &logv1.ArtifactSource{Artifact: art}
		for _, id := range s.Artifact(art.Digest).GetNodes() {
			if n := s.Node(id); n != nil {
				src.Addresses = append(src.Addresses, n.Address)
			}
		}
		list = append(list, src)
	}
	return list
}

// migrationOrder returns the order for a host as source or target of the VM's live migration.
func (s *State) migrationOrder(vm *logv1.VM, node uint64) *logv1.MigrationOrder {
	m := vm.Migration
	o := &logv1.MigrationOrder{
		Id: m.Id, Role: logv1.MigrationRole_MIGRATION_ROLE_SOURCE, PeerNodeId: m.Other.NodeId,
		Attempt: m.Attempt, Send: m.State >= logv1.MigrationState_MIGRATION_STATE_SENDING,
	}
	if record.IsStandbyOn(vm, node) {
		o = &logv1.MigrationOrder{Id: m.Id, Role: logv1.MigrationRole_MIGRATION_ROLE_TARGET, PeerNodeId: vm.Placement.NodeId}
		o.Send = m.Offline && m.State == logv1.MigrationState_MIGRATION_STATE_HANDED_OVER
	}
	o.Offline = m.Offline
	o.PeerAddress = s.Node(o.PeerNodeId).GetAddress()
	return o
}
