package sim

import (
	"fmt"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
)

// FormCluster creates the cluster as in production: the first node founds it, and the others join one by
// one. FormCluster returns when all servers vote and all hosts have an epoch.
func (s *Simulation) FormCluster() {
	if !s.addFounders() {
		return
	}
	s.awaitFormed()

	for i := range s.config.Mix.Files {
		if s.IsOver() {
			return
		}
		s.uploadFile(i)
	}

	if s.config.Mix.Files > 0 {
		s.doOrFail("a network can be made", client.CreateNetwork, client.NetworkName)
		for _, name := range client.VolumeNames {
			s.doOrFail("a volume can be made", client.CreateVolume, name+":1024")
		}
	}
}

// addFounders founds the cluster, adds the other initial members, and reports whether that has succeeded.
func (s *Simulation) addFounders() bool {
	founders := s.initialMembers()
	for _, m := range founders {
		m.PowerOn()
		m.NodeName = m.Name
		m.NamesUsed = 1
	}

	if err := s.Bootstrap(); err != nil {
		s.FailRun("a cluster can be founded", "%v", err)
		return false
	}

	for _, m := range founders[1:] {
		op := s.Clients.Do(&client.Operation{Verb: client.AddNode, Name: m.Name, Machine: m})
		if s.IsOver() {
			return false
		}
		if op.Unknown || op.Error != nil {
			s.FailRun("a node can be added", "%v: %v", op, op.Error)
			return false
		}
		if err := m.JoinCluster(op.Node, s.ServerList()); err != nil {
			s.FailRun("an admitted node can join", "%v", err)
			return false
		}
	}
	return true
}

// awaitFormed fails the run unless all nodes become ready.
func (s *Simulation) awaitFormed() {
	// Lost and late messages let leases expire, so it takes longer until all hosts have one at the same time.
	limit := 2 * time.Minute
	if s.config.Mix.Drop > 0 || s.config.Mix.Late > 0 {
		limit = 10 * time.Minute
	}

	if !s.RunUntil(limit, s.isFormed) {
		s.FailRun("a cluster forms", "not all servers vote or not all hosts have an epoch after %v:\n%s", limit, s.DescribeNodes())
	}
}

// uploadFile registers file number i.
func (s *Simulation) uploadFile(i int) {
	name := client.FileName(i)
	s.doOrFail("a file can be uploaded", client.Announce, name)

	// The file is uploaded only once, so it needs a tag to outlast a short ArtifactAge.
	if s.config.Mix.ArtifactAge != 0 {
		tag := &logv1.TagImageOp{Digest: client.File(name).Digest, Name: fmt.Sprint("file-", i)}
		s.Clients.Do(client.NewOperation(tag))
	}
}

// doOrFail runs an operation, and fails the run with a promise unless the operation succeeds.
func (s *Simulation) doOrFail(promise string, verb client.Verb, name string) {
	op := s.Clients.Do(&client.Operation{Verb: verb, Name: name})
	if s.IsOver() {
		return
	}
	if op.Unknown || op.Error != nil {
		s.FailRun(promise, "%v: %v", op, op.Error)
	}
}

// initialMembers are the machines that are in the cluster from the start.
func (s *Simulation) initialMembers() []*world.Machine {
	return slices.DeleteFunc(slices.Clone(s.Machines), func(m *world.Machine) bool { return m.Spare })
}

// isFormed reports whether every server votes and every host has a lease. The check runs after every
// event, so it begins with the node that failed it last.
func (s *Simulation) isFormed() bool {
	state := s.View()
	if state == nil {
		return false
	}
	if node := state.Node(s.lastUnready); node != nil && !s.isNodeReady(node) {
		return false
	}

	ready := 0
	for node := range state.Nodes {
		if !s.isNodeReady(node) {
			s.lastUnready = node.Id
			break
		}
		ready++
	}
	return ready == len(s.initialMembers())
}

func (s *Simulation) isNodeReady(node *logv1.Node) bool {
	m := s.ByID(node.Id)
	if m == nil || m.Daemon == nil {
		return false
	}
	if m.Server && node.Server != logv1.ServerState_SERVER_STATE_VOTER {
		return false
	}
	if !m.Host {
		return true
	}

	isActive := node.Host.GetEpochState() == logv1.EpochState_EPOCH_STATE_ACTIVE
	return m.Daemon.Node.Status().Granted && isActive && !node.Host.GetSuspect()
}
