package sim

import (
	"fmt"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
)

// Found creates the cluster as in production: the first node founds it, and the others join one by
// one. Found returns when all servers vote and all hosts have an epoch.
func (s *Simulation) Found() {
	founders := s.initialMembers()
	for _, m := range founders {
		m.PowerOn()
		m.NodeName = m.Name
		m.NamesUsed = 1
	}
	if err := s.Bootstrap(); err != nil {
		s.FailRun("a cluster can be founded", "%v", err)
		return
	}
	for _, m := range founders[1:] {
		op := s.Clients.Do(&client.Operation{Verb: client.AddNode, Name: m.Name, Machine: m})
		if s.IsOver() {
			return
		}
		if op.Unknown || op.Error != nil {
			s.FailRun("a node can be added", "%v: %v", op, op.Error)
			return
		}
		if err := m.JoinCluster(op.Node, s.ServerList()); err != nil {
			s.FailRun("an admitted node can join", "%v", err)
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
		s.FailRun("a cluster forms", "not all servers vote or not all hosts have an epoch after %v:\n%s", limit, s.DescribeNodes())
	}
	for i := range s.config.Mix.Files {
		if s.IsOver() {
			return
		}
		if op := s.Clients.Do(&client.Operation{Verb: client.Announce, Name: client.FileName(i)}); !s.IsOver() && (op.Unknown || op.Error != nil) {
			s.FailRun("a file can be uploaded", "%v: %v", op, op.Error)
		}
		if s.config.Mix.ArtifactAge != 0 { // these files are uploaded only once, and a name keeps them
			s.Clients.Do(client.NewOperation(&logv1.TagOp{Digest: client.File(client.FileName(i)).Digest, Name: fmt.Sprint("file-", i)}))
		}
	}
	if s.config.Mix.Files > 0 {
		if op := s.Clients.Do(&client.Operation{Verb: client.CreateNetwork, Name: client.NetworkName}); !s.IsOver() && (op.Unknown || op.Error != nil) {
			s.FailRun("a network can be made", "%v: %v", op, op.Error)
		}
		for _, name := range client.VolumeNames {
			if op := s.Clients.Do(&client.Operation{Verb: client.CreateVolume, Name: name + ":1024"}); !s.IsOver() && (op.Unknown || op.Error != nil) {
				s.FailRun("a volume can be made", "%v: %v", op, op.Error)
			}
		}
	}
}

// initialMembers are the machines that are in the cluster from the start.
func (s *Simulation) initialMembers() []*world.Machine {
	return slices.DeleteFunc(slices.Clone(s.Machines), func(m *world.Machine) bool { return m.Spare })
}

// isFormed reports whether every server votes and every host has a lease. The check runs after every
// event, so it begins with the node that failed it last.
func (s *Simulation) isFormed() bool {
	v := s.Leader()
	if v == nil {
		return false
	}
	state := v.Daemon.Node.View()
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
	m := s.ByID(node.Id)
	return m != nil && m.Daemon != nil &&
		(!m.Server || node.Server == logv1.ServerState_SERVER_STATE_VOTER) &&
		(!m.Host || m.Daemon.Node.Status().Granted &&
			node.Host.GetEpochState() == logv1.EpochState_EPOCH_STATE_ACTIVE && !node.Host.GetSuspect())
}
