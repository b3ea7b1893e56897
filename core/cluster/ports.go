package cluster

import (
	"strings"

	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A flake's microvm.forwardPorts are open on its own host only, so placement accounts them for each host. Package
// network accounts the ports that networks publish on all hosts.

// portKey returns the key of a port in idx.PortOwners.
func portKey(node uint64, p *logv1.HostPort) string {
	number := sortKey(uint64(vmspec.PortNumber(p)))
	return sortKey(node) + number[4:] // the number fits in the last four of the eight bytes
}

// nodesSharingPorts returns id, followed by the other nodes in its port space. A port used on one of
// them is unavailable on all.
func (s *State) nodesSharingPorts(id uint64) []uint64 {
	nodes := []uint64{id}
	space := s.Node(id).GetHost().GetFacts().GetPortSpace()
	if space == "" {
		return nodes
	}

	prefix := space + "/"
	s.idx.PortSpaces.Ascend(prefix, func(key string, other uint64) bool {
		if !strings.HasPrefix(key, prefix) {
			return false
		}
		if other != id {
			nodes = append(nodes, other)
		}
		return true
	})
	return nodes
}

// reindexPortSpaces updates idx.PortSpaces when a node changes from old to now.
func (s *State) reindexPortSpaces(old, now *logv1.Node) {
	oldSpace := old.GetHost().GetFacts().GetPortSpace()
	newSpace := now.GetHost().GetFacts().GetPortSpace()
	if oldSpace == newSpace {
		return
	}

	if oldSpace != "" {
		s.idx.PortSpaces.Delete(oldSpace + "/" + sortKey(old.Id))
	}
	if newSpace != "" {
		s.idx.PortSpaces.Set(newSpace+"/"+sortKey(now.Id), now.Id)
	}
}

// reindexPorts updates idx.PortOwners when a VM changes from old to now.
func (s *State) reindexPorts(old, now *logv1.VM) {
	for _, side := range sidesOf(old) {
		for _, port := range side.p.GetPorts() {
			s.idx.PortOwners.Delete(portKey(side.p.NodeId, port))
		}
	}
	for _, side := range sidesOf(now) {
		for _, port := range side.p.GetPorts() {
			s.idx.PortOwners.Set(portKey(side.p.NodeId, port), now.Uid)
		}
	}
}
