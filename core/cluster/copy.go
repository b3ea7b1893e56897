package cluster

import (
	"slices"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Stored records are immutable. To change one, copy it, modify the copy, and store that with
// putRecord. A function that modifies a VM, node or volume must be given such a copy.
//
// copyVM, copyNode and copyMeta are shallow, because nearly every entry calls them. A copy shares
// the spec, pins, status, migration, facts, drain and tags with the original: replace those as a
// whole, or use clone. These parts may be modified in place:
//   - the message itself, and the lists of a VM or host
//   - the placement and runner of a VM
//   - the state and allocated resources of a host

func copyVM(vm *logv1.VM) *logv1.VM {
	c := &logv1.VM{
		Name: vm.Name, Uid: vm.Uid, Spec: vm.Spec, Run: vm.Run, RunGeneration: vm.RunGeneration, FinishedRun: vm.FinishedRun,
		Deleting: vm.Deleting, DeletedBy: vm.DeletedBy, KeepDisks: vm.KeepDisks, Deallocated: vm.Deallocated, PowerOrder: vm.PowerOrder,
		Status: vm.Status, CreateTime: vm.CreateTime, Revision: vm.Revision, AssignmentRevision: vm.AssignmentRevision,
		SpecGeneration: vm.SpecGeneration, Pins: vm.Pins, RestartWhenBuilt: vm.RestartWhenBuilt, Fresh: vm.Fresh, Paused: vm.Paused,
		PauseRevision: vm.PauseRevision, PauseSession: vm.PauseSession,
		PreparedNodes: slices.Clone(vm.PreparedNodes), Attachments: slices.Clone(vm.Attachments), Migration: vm.Migration, Restore: vm.Restore,
		Volumes: slices.Clone(vm.Volumes), DeleteVolumes: vm.DeleteVolumes, Disks: slices.Clone(vm.Disks), Searching: vm.Searching,
		Tags: vm.Tags, ChangeRevision: vm.ChangeRevision, WrittenSpec: vm.WrittenSpec, RestartMark: vm.RestartMark, SpecRevision: vm.SpecRevision,
		HostLoss: vm.HostLoss, StartFailures: slices.Clone(vm.StartFailures), Found: vm.Found, SearchIncomplete: vm.SearchIncomplete,
		FoundHandedOver: vm.FoundHandedOver, FailedMigration: vm.FailedMigration, StandInFor: vm.StandInFor,
		EndpointRevision: vm.EndpointRevision, PortConflicts: slices.Clone(vm.PortConflicts), CopyNodes: slices.Clone(vm.CopyNodes),
	}
	if vm.Runner != nil {
		c.Runner = clone(vm.Runner)
	}
	if p := vm.Placement; p != nil {
		c.Placement = &logv1.Placement{
			NodeId: p.NodeId, Epoch: p.Epoch, Incarnation: p.Incarnation, Lease: p.Lease, TargetLease: p.TargetLease,
			Hypervisor: p.Hypervisor, Vcpus: p.Vcpus, MemoryMib: p.MemoryMib, DiskMib: p.DiskMib, Node: p.Node,
			LeaseMs: p.LeaseMs, TargetLeaseMs: p.TargetLeaseMs, ArrivingBoot: p.ArrivingBoot,
			Leaving: p.Leaving, Held: p.Held, Starts: p.Starts, HasDisks: p.HasDisks, UnlessRun: p.UnlessRun, Evacuated: p.Evacuated,
			Ports: slices.Clone(p.Ports), Devices: slices.Clone(p.Devices),
		}
	}
	return c
}

func copyNode(n *logv1.Node) *logv1.Node {
	c := &logv1.Node{
		Id: n.Id, Name: n.Name, Address: n.Address, Server: n.Server, Cordoned: n.Cordoned,
		CreateTime: n.CreateTime, Revision: n.Revision, Level: n.Level, Drain: n.Drain, Lost: n.Lost,
		Tags: n.Tags, ChangeRevision: n.ChangeRevision, Key: n.Key, ServerSince: n.ServerSince, Standby: n.Standby, Start: n.Start,
		PeerRevision: n.PeerRevision, MachineAddresses: slices.Clone(n.MachineAddresses), Demoted: n.Demoted, Absence: n.Absence,
	}
	if h := n.Host; h != nil {
		c.Host = &logv1.HostState{
			BootId: h.BootId, Epoch: h.Epoch, EpochState: h.EpochState, Suspect: h.Suspect, Off: h.Off, Facts: h.Facts,
			RefusedBoot: h.RefusedBoot, RefusedMachineIds: slices.Clone(h.RefusedMachineIds),
			Instances: h.Instances, Revision: h.Revision, Sequence: h.Sequence,
			PrepareRevision: h.PrepareRevision, RefusedBoots: slices.Clone(h.RefusedBoots), SilentSince: h.SilentSince,
			HeardRevision: h.HeardRevision, SnapshotRevision: h.SnapshotRevision, VolumeSequence: h.VolumeSequence,
			OrphanVolumes: slices.Clone(h.OrphanVolumes), Unsearched: h.Unsearched, WithdrawnRevision: h.WithdrawnRevision, Shutdown: h.Shutdown,
			Network: h.Network, TunnelAddress: h.TunnelAddress, Lapsed: h.Lapsed, SilentEarlier: h.SilentEarlier, WindowStart: h.WindowStart,
		}
		if a := h.Allocated; a != nil {
			c.Host.Allocated = &logv1.Resources{Vcpus: a.Vcpus, MemoryMib: a.MemoryMib, DiskMib: a.DiskMib}
		}
	}
	return c
}

func copyMeta(m *logv1.Meta) *logv1.Meta {
	return &logv1.Meta{
		ClusterId: m.ClusterId, Generation: m.Generation, Settings: m.Settings, LoggedTime: m.LoggedTime,
		Applied: m.Applied, AppliedTerm: m.AppliedTerm, PlaceMore: m.PlaceMore, PlaceAfter: m.PlaceAfter,
		PlaceAgain: m.PlaceAgain, Voters: m.Voters, Learners: m.Learners, Pins: m.Pins,
		RemovedFloor: m.RemovedFloor, EventFloor: m.EventFloor, DrainMore: m.DrainMore, OpenVotes: m.OpenVotes,
		Restored: m.Restored, Unsettled: m.Unsettled, OldOff: m.OldOff, SettlesAbout: m.SettlesAbout,
		OldLeaseMs: m.OldLeaseMs, UncontainedHosts: m.UncontainedHosts, Known: m.Known, NetworkRevision: m.NetworkRevision,
	}
}

// clone returns a deep copy of m.
func clone[M proto.Message](m M) M { return proto.Clone(m).(M) }
