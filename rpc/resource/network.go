package resource

import (
	"slices"
	"strings"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Network converts a network that has size addresses, of which some are used.
func Network(n *logv1.ClusterNetwork, size, used uint32) *blixardv1.Network {
	s := n.GetSpec()
	return &blixardv1.Network{
		Name:        n.Name,
		Uid:         n.Uid,
		Labels:      n.GetTags().GetLabels(),
		Annotations: n.GetTags().GetAnnotations(),
		Project:     n.GetProject(),
		Revision:    n.Revision,
		CreateTime:  n.CreateTime,
		Spec: &blixardv1.NetworkSpec{
			Cidr:      s.GetCidr(),
			Gateway:   s.GetGateway(),
			Bridge:    s.GetBridge(),
			Dns:       s.GetDns(),
			Internal:  s.GetInternal(),
			Ipv6:      s.GetIpv6(),
			HostPorts: Each(s.GetHostPorts(), portRange),
		},
		Status: &blixardv1.NetworkStatus{AddressCount: size, UsedAddresses: used, Cidr6: s.GetCidr6()},
	}
}

// NetworkSpecRecord converts the spec of a network in a request.
func NetworkSpecRecord(s *blixardv1.NetworkSpec) *logv1.NetworkSpec {
	return &logv1.NetworkSpec{
		Cidr:      s.GetCidr(),
		Gateway:   s.GetGateway(),
		Bridge:    s.GetBridge(),
		Dns:       s.GetDns(),
		Internal:  s.GetInternal(),
		Ipv6:      s.GetIpv6(),
		HostPorts: Each(s.GetHostPorts(), PortRangeRecord),
	}
}

func portRange(r *logv1.PortRange) *blixardv1.PortRange {
	return &blixardv1.PortRange{Port: r.Port, Count: r.Count, Protocol: r.Protocol}
}

// PortRangeRecord converts a range of ports in a request.
func PortRangeRecord(r *blixardv1.PortRange) *logv1.PortRange {
	return &logv1.PortRange{Port: r.GetPort(), Count: r.GetCount(), Protocol: r.GetProtocol()}
}

func portConflict(c *logv1.PortConflict) *blixardv1.PortConflict {
	return &blixardv1.PortConflict{Node: c.Node, Port: c.Port, Protocol: c.Protocol, Program: c.Program, MissingAddress: c.MissingAddress}
}

// unreachablePeers returns the names of the hosts that n can't reach, although both respond to the cluster.
func unreachablePeers(view *cluster.State, n *logv1.Node) (names []string) {
	for _, id := range n.Host.Network.GetUnreachablePeers() {
		if peer := view.Node(id); isReadyHost(n) && isReadyHost(peer) {
			names = append(names, peer.Name)
		}
	}
	slices.Sort(names)
	return names
}

// narrowPaths returns the paths from n to other hosts that drop large packets, if both ends respond to the cluster.
func narrowPaths(view *cluster.State, n *logv1.Node) (list []*blixardv1.NarrowPath) {
	for _, path := range n.Host.Network.GetNarrowPaths() {
		if peer := view.Node(path.NodeId); isReadyHost(n) && isReadyHost(peer) {
			list = append(list, &blixardv1.NarrowPath{Node: peer.Name, Mtu: path.Mtu})
		}
	}
	return list
}

func isReadyHost(n *logv1.Node) bool {
	return n.GetHost() != nil && nodePhase(n) == blixardv1.NodePhase_NODE_PHASE_READY
}

// NetworkDetails returns sentences for people about the networking of a node.
func NetworkDetails(view *cluster.State, n *logv1.Node) (notes []string) {
	report := n.Host.GetNetwork()
	if report == nil {
		return nil
	}

	note := "VMs can't be connected to networks"
	switch report.Mode {
	case logv1.NetworkMode_NETWORK_MODE_ROOT:
		note = "the kernel routes the packets of VMs"
	case logv1.NetworkMode_NETWORK_MODE_ROOTLESS:
		note = "a switch in user space connects VMs, only under QEMU"
	}
	if report.Detail != "" {
		note += ": " + report.Detail
	}
	notes = append(notes, note)

	if len(report.Addresses) > 0 {
		notes = append(notes, "addresses: "+strings.Join(report.Addresses, ", "))
	}

	return append(notes, view.Addresses().DescribeOverlaps(n)...)
}
