package network

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// RowRevision returns the revision at which the row of a record last changed, or 0 if the record has no row.
func RowRevision(record proto.Message) uint64 {
	switch r := record.(type) {
	case *logv1.VM:
		return r.EndpointRevision
	case *logv1.Node:
		return r.PeerRevision
	case *logv1.ClusterNetwork:
		return r.Revision
	case *logv1.FloatingAddress:
		return r.Revision
	}
	return 0
}

// StampRow sets the RowRevision of a record that replaces old in the entry at index. old is nil for a new record.
func StampRow(old, record proto.Message, index uint64) {
	switch r := record.(type) {
	case *logv1.VM:
		o, _ := old.(*logv1.VM)
		r.EndpointRevision = o.GetEndpointRevision()
		if !sameEndpoint(o, r) {
			r.EndpointRevision = index
		}
	case *logv1.Node:
		o, _ := old.(*logv1.Node)
		r.PeerRevision = o.GetPeerRevision()
		if o == nil || !samePeer(o, r) {
			r.PeerRevision = index
		}
	case *logv1.ClusterNetwork:
		r.Revision = index
	case *logv1.FloatingAddress:
		r.Revision = index
	}
}

// sameEndpoint compares pointers first, because nearly every entry of the log stores a VM.
func sameEndpoint(a, b *logv1.VM) bool {
	if len(b.Attachments) > 0 && replicaStateOf(a) != replicaStateOf(b) {
		return false
	}
	if a != nil && a.Spec == b.Spec && slices.Equal(a.Attachments, b.Attachments) && a.Deleting == b.Deleting && isStopped(a) == isStopped(b) &&
		a.Deallocated == b.Deallocated && a.Placement.GetNodeId() == b.Placement.GetNodeId() {
		return true
	}
	return logv1.Equal(endpointOf(a), endpointOf(b))
}

func samePeer(a, b *logv1.Node) bool {
	if a.Host.GetTunnelAddress() != b.Host.GetTunnelAddress() || isSuspect(a) != isSuspect(b) {
		return false
	}
	return a.Host.GetNetwork() == b.Host.GetNetwork() && a.Name == b.Name && a.Address == b.Address && a.Lost == b.Lost &&
		slices.Equal(a.MachineAddresses, b.MachineAddresses) ||
		logv1.Equal(peerOf(a, nil), peerOf(b, nil))
}

func isSuspect(n *logv1.Node) bool {
	return !n.Lost && n.Host.GetEpoch() != 0 && (n.Host.Suspect || n.Host.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE)
}

func isStopped(vm *logv1.VM) bool {
	return !vm.Run || record.HasFinished(vm)
}

// endpointOf returns the row of a VM, or nil if it has no interface on a network.
func endpointOf(vm *logv1.VM) *logv1.Endpoint {
	var list []*logv1.EndpointInterface
	releasesPorts := vm.GetDeleting() && !vm.Deallocated && vm.Spec.GetService() != ""
	for i, a := range vm.GetAttachments() {
		row := &logv1.EndpointInterface{Network: a.Network, Mac: a.Mac, Address: a.Address, Address6: a.Address6, Detached: true}
		if current := vm.Spec.NetworkInterfaces(); i < len(current) {
			row.Ports = publishedPorts(vm, current[i])
			row.Aliases = current[i].Aliases
			row.Detached = false
			row.ServiceAddress = a.ServiceAddress
			row.ServiceAddress6 = a.ServiceAddress6
			if releasesPorts {
				row.Ports = current[i].Ports
			}
		}
		list = append(list, row)
	}
	if list == nil {
		return nil
	}
	return &logv1.Endpoint{
		Uid: vm.Uid, Name: vm.Name, NodeId: vm.Placement.GetNodeId(), Interfaces: list, Stopped: isStopped(vm),
		Service: vm.Spec.GetService(), Replica: replicaStateOf(vm), PortsReleased: releasesPorts,
	}
}

// peerOf returns the row of a node. Without the default network, the row has no tunnel addresses.
func peerOf(n *logv1.Node, defaultNetwork *logv1.NetworkSpec) *logv1.Peer {
	report := n.Host.GetNetwork()
	p := &logv1.Peer{NodeId: n.Id, Name: n.Name, Address: n.Address}
	if n.Lost {
		return p
	}
	p.Addresses, p.Suspect = machineAddresses(n), isSuspect(n)
	p.Mode, p.PublicKey, p.Port = report.GetMode(), report.GetPublicKey(), report.GetPort()
	if a := n.Host.GetTunnelAddress(); a != "" && defaultNetwork != nil {
		p.TunnelAddress6 = hostAddress6(defaultNetwork, a)
		p.TunnelAddress = a
	}
	return p
}
