package sim

import (
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Found creates the cluster as in production: the first node founds it, and the others join one by
// one. Found returns when all servers vote and all hosts have an epoch.
func (s *Simulation) Found() {
	founders := s.initialMembers()
	for _, m := range founders {
		m.powerOn()
		m.nodeName, m.namesUsed = m.Name, 1
	}
	if err := s.Bootstrap(); err != nil {
		s.failRun("a cluster can be founded", "%v", err)
		return
	}
	for _, m := range founders[1:] {
		op := s.Clients.Do(&Operation{Verb: AddMember, Name: m.Name, machine: m})
		if s.isOver() {
			return
		}
		if op.Unknown || op.Error != nil {
			s.failRun("a node can be added", "%v: %v", op, op.Error)
			return
		}
		if err := m.joinCluster(op.Node, s.serverList()); err != nil {
			s.failRun("an admitted node can join", "%v", err)
			return
		}
	}
	// Where much is lost or late, leases lapse: it takes longer until all have one at
	// the same time.
	limit := 2 * time.Minute
	if s.config.Mix.Drop > 0 || s.config.Mix.Late > 0 {
		limit = 10 * time.Minute
	}
	if !s.RunUntil(limit, s.isFormed) {
		s.failRun("a cluster forms", "not all servers vote or not all hosts have an epoch after %v:\n%s", limit, s.describeNodes())
	}
	for i := range s.config.Mix.Files {
		if s.isOver() {
			return
		}
		if op := s.Clients.Do(&Operation{Verb: Announce, Name: fileName(i)}); !s.isOver() && (op.Unknown || op.Error != nil) {
			s.failRun("a file can be uploaded", "%v: %v", op, op.Error)
		}
	}
	if s.config.Mix.Files > 0 {
		if op := s.Clients.Do(&Operation{Verb: AddNetwork, Name: theNetwork}); !s.isOver() && (op.Unknown || op.Error != nil) {
			s.failRun("a network can be made", "%v: %v", op, op.Error)
		}
		for _, name := range theVolumes {
			if op := s.Clients.Do(&Operation{Verb: AddVolume, Name: name + ":1024"}); !s.isOver() && (op.Unknown || op.Error != nil) {
				s.failRun("a volume can be made", "%v: %v", op, op.Error)
			}
		}
	}
}

// initialMembers are the machines that are in the cluster from the start.
func (s *Simulation) initialMembers() []*Machine {
	return slices.DeleteFunc(slices.Clone(s.machines), func(m *Machine) bool { return m.spare })
}

// isFormed reports whether every server votes and every host has a lease. The check runs after every
// event, so it begins with the node that failed it last.
func (s *Simulation) isFormed() bool {
	v := s.Leader()
	if v == nil {
		return false
	}
	state := v.daemon.node.View()
	if n := state.Node(s.lastUnready); n != nil && !s.isNodeReady(n) {
		return false
	}
	n := 0
	state.Nodes(func(node *logv1.Node) bool {
		if s.isNodeReady(node) {
			n++
			return true
		}
		s.lastUnready = node.Id
		return false
	})
	return n == len(s.initialMembers())
}

func (s *Simulation) isNodeReady(node *logv1.Node) bool {
	m := s.byID(node.Id)
	return m != nil && m.daemon != nil &&
		(!m.Server || node.Server == logv1.ServerState_SERVER_STATE_VOTER) &&
		(!m.Host || m.daemon.node.Status().Granted &&
			node.Host.GetEpochState() == logv1.EpochState_EPOCH_STATE_ACTIVE && !node.Host.GetSuspect())
}
