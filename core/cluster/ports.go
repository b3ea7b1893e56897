package cluster

import (
	"slices"
	"strings"

	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A flake's microvm.forwardPorts are open on its own host only, so placement accounts them for each host. Package
// ipam accounts the ports that networks publish on all hosts.

// hostPorts returns the host ports that the flake of a spec forwards, sorted.
func hostPorts(spec *logv1.VMSpec) (list []*logv1.HostPort) {
	for _, p := range spec.GetFlake().GetConfig().GetPorts() {
		list = append(list, &logv1.HostPort{Port: p.HostPort, Protocol: vmspec.ProtocolOf(p)})
	}
	return unionPorts(list)
}

func portKey(node uint64, p *logv1.HostPort) string {
	return sortKey(node) + sortKey(uint64(vmspec.PortNumber(p)))[4:]
}

// nodesSharingPorts returns id, followed by the other nodes in its port space. A port used on one of
// them is unavailable on all.
func (s *State) nodesSharingPorts(id uint64) []uint64 {
	nodes := []uint64{id}
	if space := s.Node(id).GetHost().GetFacts().GetPortSpace(); space != "" {
		s.idx.PortSpaces.Ascend(space+"/", func(k string, other uint64) bool {
			if !strings.HasPrefix(k, space+"/") {
				return false
			}
			if other != id {
				nodes = append(nodes, other)
			}
			return true
		})
	}
	return nodes
}

// reindexPortSpaces updates nodesByPortSpace when a node changes from o to n.
func (s *State) reindexPortSpaces(o, n *logv1.Node) {
	was, is := o.GetHost().GetFacts().GetPortSpace(), n.GetHost().GetFacts().GetPortSpace()
	if was == is {
		return
	}
	if was != "" {
		s.idx.PortSpaces.Delete(was + "/" + sortKey(o.Id))
	}
	if is != "" {
		s.idx.PortSpaces.Set(is+"/"+sortKey(n.Id), n.Id)
	}
}

// unionPorts returns each port of the lists once, sorted.
func unionPorts(lists ...[]*logv1.HostPort) []*logv1.HostPort {
	all := slices.Concat(lists...)
	slices.SortFunc(all, func(a, b *logv1.HostPort) int { return int(vmspec.PortNumber(a)) - int(vmspec.PortNumber(b)) })
	return slices.CompactFunc(all, func(a, b *logv1.HostPort) bool { return vmspec.PortNumber(a) == vmspec.PortNumber(b) })
}

// reindexPorts updates portOwners when a VM changes from o to n.
func (s *State) reindexPorts(o, n *logv1.VM) {
	for _, at := range sidesOf(o) {
		for _, p := range at.p.GetPorts() {
			s.idx.PortOwners.Delete(portKey(at.p.NodeId, p))
		}
	}
	for _, at := range sidesOf(n) {
		for _, p := range at.p.GetPorts() {
			s.idx.PortOwners.Set(portKey(at.p.NodeId, p), n.Uid)
		}
	}
}
