package resource

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Network converts a network that has size addresses, of which some are used.
func Network(n *logv1.ClusterNetwork, size, used uint32) *blixardv1.Network {
	s := n.GetSpec()
	return &blixardv1.Network{
		Name: n.Name, Uid: n.Uid, Labels: n.GetTags().GetLabels(), Annotations: n.GetTags().GetAnnotations(),
		Revision: n.Revision, CreateTime: n.CreateTime,
		Spec: &blixardv1.NetworkSpec{
			Cidr: s.GetCidr(), Gateway: s.GetGateway(), Bridge: s.GetBridge(), Dns: s.GetDns(),
			Internal: s.GetInternal(), HostPorts: Each(s.GetHostPorts(), portRange),
		},
		Status: &blixardv1.NetworkStatus{AddressCount: size, UsedAddresses: used, Cidr6: s.GetCidr6()},
	}
}

// NetworkSpecRecord converts the spec of a network in a request.
func NetworkSpecRecord(s *blixardv1.NetworkSpec) *logv1.NetworkSpec {
	return &logv1.NetworkSpec{
		Cidr: s.GetCidr(), Gateway: s.GetGateway(), Bridge: s.GetBridge(), Dns: s.GetDns(),
		Internal: s.GetInternal(), HostPorts: Each(s.GetHostPorts(), PortRangeRecord),
	}
}

func portRange(r *logv1.PortRange) *blixardv1.PortRange {
	return &blixardv1.PortRange{Port: r.Port, Count: r.Count, Protocol: blixardv1.Protocol(r.Protocol)}
}

// PortRangeRecord converts a range of ports in a request.
func PortRangeRecord(r *blixardv1.PortRange) *logv1.PortRange {
	return &logv1.PortRange{Port: r.GetPort(), Count: r.GetCount(), Protocol: logv1.Protocol(r.GetProtocol())}
}
