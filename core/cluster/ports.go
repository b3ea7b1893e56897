package cluster

import (
	"strings"

	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A flake's microvm.forwardPorts are open on its own host only, so placement accounts them for each host. Package
// network accounts the ports that networks publish on all hosts.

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

// reindexPortSpaces updates idx.PortSpaces when a node changes from o to n.
func (s *State) reindexPortSpaces(o, n *logv1.Node) {
	was := o.GetHost().GetFacts().GetPortSpace()
	is := n.GetHost().GetFacts().GetPortSpace()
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

// reindexPorts updates idx.PortOwners when a VM changes from o to n.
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
