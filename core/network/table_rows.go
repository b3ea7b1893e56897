package network

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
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
		previous, _ := old.(*logv1.VM)
		r.EndpointRevision = previous.GetEndpointRevision()
		if !sameEndpoint(previous, r) {
			r.EndpointRevision = index
		}
	case *logv1.Node:
		previous, _ := old.(*logv1.Node)
		r.PeerRevision = previous.GetPeerRevision()
		if previous == nil || !samePeer(previous, r) {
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
	if a != nil && !bootspec.IsPod(b.Spec) && haveSameEndpointFields(a, b) {
		return true
	}
	return logv1.Equal(endpointOf(a), endpointOf(b))
}

// haveSameEndpointFields reports whether two versions of a VM share all that endpointOf reads, except the state of the replica.
func haveSameEndpointFields(a, b *logv1.VM) bool {
	sameInterfaces := a.Spec == b.Spec && a.Project == b.Project && slices.Equal(a.Attachments, b.Attachments)
	sameState := a.Deleting == b.Deleting && a.Deallocated == b.Deallocated && isStopped(a) == isStopped(b)
	return sameInterfaces && sameState && a.Placement.GetNodeId() == b.Placement.GetNodeId()
}

// samePeer reports whether two versions of a node have the same row. It builds the rows only if a field differs.
func samePeer(a, b *logv1.Node) bool {
	if a.Host.GetTunnelAddress() != b.Host.GetTunnelAddress() || isSuspect(a) != isSuspect(b) {
		return false
	}

	sameNode := a.Name == b.Name && a.Address == b.Address && a.Lost == b.Lost
	sameReport := a.Host.GetNetwork() == b.Host.GetNetwork() && slices.Equal(a.MachineAddresses, b.MachineAddresses)
	if sameNode && sameReport && slices.Equal(a.UnacceptedAddresses, b.UnacceptedAddresses) {
		return true
	}
	return logv1.Equal(peerOf(a, nil), peerOf(b, nil))
}

func isSuspect(n *logv1.Node) bool {
	if n.Lost || n.Host.GetEpoch() == 0 {
		return false
	}
	return n.Host.Suspect || n.Host.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE
}

func isStopped(vm *logv1.VM) bool {
	return !vm.Run || record.HasFinished(vm)
}

// endpointOf returns the row of a VM, or nil if it has no interface on a network.
func endpointOf(vm *logv1.VM) *logv1.Endpoint {
	if len(vm.GetAttachments()) == 0 {
		return nil
	}
	if bootspec.IsPod(vm.Spec) {
		return podEndpoint(vm)
	}

	// The row of a deleted replica still lists its ports, and marks them as released.
	releasesPorts := vm.Deleting && !vm.Deallocated && vm.Spec.GetService() != ""
	current := vm.Spec.NetworkInterfaces()
	var rows []*logv1.EndpointInterface
	for i, attachment := range vm.Attachments {
		row := &logv1.EndpointInterface{
			Network:  attachment.Network,
			Mac:      attachment.Mac,
			Address:  attachment.Address,
			Address6: attachment.Address6,
			Detached: i >= len(current),
		}
		if !row.Detached {
			row.Aliases = current[i].Aliases
			row.ServiceAddress = attachment.ServiceAddress
			row.ServiceAddress6 = attachment.ServiceAddress6
			row.Ports = publishedPorts(vm, current[i])
			if releasesPorts {
				row.Ports = current[i].Ports
			}
		}
		rows = append(rows, row)
	}

	return &logv1.Endpoint{
		Uid:           vm.Uid,
		Name:          vm.Name,
		NodeId:        vm.Placement.GetNodeId(),
		Interfaces:    rows,
		Stopped:       isStopped(vm),
		Project:       cmp.Or(vm.Project, vmspec.ProjectOfService(vm.Spec.GetService())),
		Service:       vm.Spec.GetService(),
		Replica:       replicaStateOf(vm),
		PortsReleased: releasesPorts,
		Domains:       domainRows(vm.Spec),
	}
}

// podEndpoint returns the row of a pod, with one for each container that has an attachment.
func podEndpoint(pod *logv1.VM) *logv1.Endpoint {
	var names []string
	attachments := map[string][]*logv1.Attachment{}
	for _, attachment := range pod.Attachments {
		if attachments[attachment.Container] == nil {
			names = append(names, attachment.Container)
		}
		attachments[attachment.Container] = append(attachments[attachment.Container], attachment)
	}

	endpoint := &logv1.Endpoint{Uid: pod.Uid, Name: pod.Name, NodeId: pod.Placement.GetNodeId(), Stopped: isStopped(pod)}
	for _, name := range names {
		container := record.Container(pod, name)
		if container == nil { // a removed container may still be shutting down
			container = &logv1.VM{Uid: pod.Uid, Placement: pod.Placement, Attachments: attachments[name]}
		}

		row := endpointOf(container)
		row.Name = name + "." + pod.Name
		row.Container = name
		endpoint.Containers = append(endpoint.Containers, row)
	}
	return endpoint
}

// peerOf returns the row of a node. Without the default network, the row has no tunnel addresses.
func peerOf(node *logv1.Node, defaultNetwork *logv1.NetworkSpec) *logv1.Peer {
	peer := &logv1.Peer{NodeId: node.Id, Name: node.Name, Address: node.Address, UnacceptedAddresses: node.UnacceptedAddresses}
	if node.Lost {
		return peer
	}

	report := node.Host.GetNetwork()
	peer.Addresses = machineAddresses(node)
	peer.Suspect = isSuspect(node)
	peer.Mode = report.GetMode()
	peer.PublicKey = report.GetPublicKey()
	peer.Port = report.GetPort()

	if tunnel := node.Host.GetTunnelAddress(); tunnel != "" && defaultNetwork != nil {
		peer.TunnelAddress = tunnel
		peer.TunnelAddress6 = hostAddress6(defaultNetwork, tunnel)
	}
	return peer
}
