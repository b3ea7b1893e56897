package resource

import (
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// Node converts a node of a state.
func Node(view *cluster.State, n *logv1.Node) *blixardv1.Node {
	out := &blixardv1.Node{
		Name:        n.Name,
		Uid:         cluster.UIDOf(n),
		Labels:      placement.HostLabels(n),
		Annotations: n.GetTags().GetAnnotations(),
		Revision:    n.Revision,
		CreateTime:  n.CreateTime,
		Spec:        &blixardv1.NodeSpec{Cordoned: n.Cordoned, Demoted: n.Demoted && cluster.IsServer(n)},
		Status: &blixardv1.NodeStatus{
			Phase:   nodePhase(n),
			Address: n.Address,
			Server:  n.Server != 0,
			Voter:   n.Server == logv1.ServerState_SERVER_STATE_VOTER,
			Host:    n.Host != nil,
			Message: text.Sentence(view.Unready(n)),
			Reason:  string(nodeReason(n)),

			UnacceptedAddresses: n.UnacceptedAddresses,
		},
	}

	if drain := n.Drain; drain != nil {
		out.Spec.Drain = &blixardv1.NodeDrain{Parallel: drain.Parallel, StopLocal: drain.StopLocal, LiveOnly: drain.LiveOnly}
		out.Status.Drain = &blixardv1.NodeDrainStatus{StartTime: drain.StartTime, MovedVms: drain.Moved, Done: drain.Done}
	}
	if cluster.IsServer(n) && view.Settings() != nil { // a host has no state
		out.Status.VoteMessage = view.Voting().Explain(n)
	}

	if n.Host == nil {
		out.Status.UnreachableSince = n.Absence.GetTime()
	} else {
		addHostStatus(out.Status, view, n)
	}
	return out
}

// addHostStatus sets the fields of a status that only a host has.
func addHostStatus(status *blixardv1.NodeStatus, view *cluster.State, node *logv1.Node) {
	host := node.Host
	facts := host.GetFacts()
	status.Version = facts.GetVersion()
	status.VmCount = host.Instances
	status.Devices = convertDevices(facts.GetDevices())
	status.CgroupControllers = facts.GetIsolation().GetBounds()
	status.Freezes = facts.GetFreezes()
	status.SharedPaths = facts.GetSharedPaths()
	status.FreezeMessage = facts.GetFreezesWhy()
	for _, fact := range facts.GetHypervisors() {
		converted := &blixardv1.NodeHypervisor{Hypervisor: fact.Hypervisor, Version: fact.Version, Kvm: fact.Kvm}
		status.Hypervisors = append(status.Hypervisors, converted)
	}

	status.NetworkMode = blixardv1.NetworkMode(host.Network.GetMode())
	status.TunnelPort = host.Network.GetPort()
	status.UnreachablePeers = unreachablePeers(view, node)
	status.NarrowPaths = narrowPaths(view, node)

	status.Capacity = convertResources(facts.GetCapacity())
	if status.Capacity != nil {
		status.Allocated = &blixardv1.NodeResources{}
		if host.Allocated != nil {
			status.Allocated = convertResources(host.Allocated)
			status.Allocated.MemoryBytes = record.ReservedMemoryMiB(host) * mib
		}
	}

	if IsSilent(node) {
		status.UnreachableSince = host.SilentSince
	}
}

// IsSilent reports whether a node is unreachable or lost.
func IsSilent(n *logv1.Node) bool {
	phase := nodePhase(n)
	return phase == blixardv1.NodePhase_NODE_PHASE_UNREACHABLE || phase == blixardv1.NodePhase_NODE_PHASE_LOST
}

// nodeReason returns a one-word reason that refines the phase of a node.
func nodeReason(n *logv1.Node) vocab.NodeReason {
	host := n.Host
	switch {
	case n.Lost:
		return vocab.NodeRemoved
	case host.GetRefusedBoot() != "" || host.GetLapsed():
		return vocab.NodeNoLease
	case host.GetEpochState() == logv1.EpochState_EPOCH_STATE_OFF:
		return vocab.NodeMachineOff
	case host.GetShutdown().GetComplete():
		return vocab.NodeShutDown
	case host.GetShutdown() != nil:
		return vocab.NodeShuttingDown
	case host.GetFacts().GetDiskHangs():
		return vocab.NodeDiskHung
	case host.GetFacts().GetDiskShortage() != nil:
		return vocab.NodeDiskFull
	}
	return ""
}

func nodePhase(n *logv1.Node) blixardv1.NodePhase {
	host := n.Host
	switch {
	case n.Lost:
		return blixardv1.NodePhase_NODE_PHASE_LOST
	case n.Server == logv1.ServerState_SERVER_STATE_LEAVING:
		return blixardv1.NodePhase_NODE_PHASE_LEAVING
	case host == nil && n.Absence != nil:
		return blixardv1.NodePhase_NODE_PHASE_UNREACHABLE
	case host == nil:
		return blixardv1.NodePhase_NODE_PHASE_READY
	case host.Epoch == 0:
		return blixardv1.NodePhase_NODE_PHASE_JOINING
	case host.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE:
		return blixardv1.NodePhase_NODE_PHASE_LOST
	case host.Suspect:
		return blixardv1.NodePhase_NODE_PHASE_UNREACHABLE
	}
	return blixardv1.NodePhase_NODE_PHASE_READY
}

func convertResources(r *logv1.Resources) *blixardv1.NodeResources {
	if r == nil {
		return nil
	}
	return &blixardv1.NodeResources{Vcpus: r.Vcpus, MemoryBytes: r.MemoryMib * mib, DiskBytes: r.DiskMib * mib}
}
