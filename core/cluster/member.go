package cluster

import (
	"slices"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func noNode(name string) *logv1.Response {
	return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.NodeNotFound, name)
}

// MaxServers is the most voters that a cluster has.
const MaxServers = 7

// addNode admits a node. Its id is the index of the entry, so that no id is
// used twice; the first node's is 1. A server is only noted here: the leader
// sees the difference to the Raft configuration, and changes that.
func (s *State) addNode(e *entry, op *logv1.AddNodeOp) *logv1.Response {
	if err := vmspec.ValidateName(op.GetName()); err != nil {
		return &logv1.Response{Error: err}
	}
	if !op.Server && !op.Host {
		return refuse(logv1.ErrorCode_ERROR_CODE_INVALID, text.NodeWithoutRole)
	}
	if _, used := s.idx.OwnerByPublicKey.Get(op.Key); used {
		return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.KeyInUse)
	}
	name := op.Name
	if op.AnyName {
		name = freeName(s, name, "")
	}
	if s.NodeByName(name) != nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.NodeExists, op.Name)
	}
	if level := s.meta.Settings.GetLevel(); op.Level < level {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.LevelTooLow, level, op.Level)
	}
	if op.Server && s.servers() >= MaxServers {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.TooManyServers, MaxServers)
	}
	n := &logv1.Node{Id: e.index, Name: name, Address: op.Address, CreateTime: e.time(), Revision: e.index, Level: op.Level, Key: op.Key}
	if e.cmd.GetInit() != nil {
		n.Id = FirstID
	}
	if op.Server {
		n.Server, n.ServerSince = logv1.ServerState_SERVER_STATE_JOINING, e.index
		if slices.Contains(s.meta.Voters, n.Id) {
			n.Server = logv1.ServerState_SERVER_STATE_VOTER
		}
	}
	if op.Host {
		n.Host = &logv1.HostState{}
	}
	s.put(nodeKey(n.Id), n)
	s.event(e, "NodeAdded", "", n.Name, text.At.With(n.Address))
	if op.Host {
		s.retarget(e)
	}
	return nodeResponse(n)
}

// usualServers is the number of servers that a cluster gets unless its invitations ask for more.
const usualServers = 3

// admitNode adds a node with the role that its invitation permits, and spends the invitation.
func (s *State) admitNode(e *entry, op *logv1.AddNodeOp) *logv1.Response {
	c := e.cmd.Credential
	if c == nil {
		return s.addNode(e, op)
	}
	if n := s.Member(c.Key); n != nil { // the first answer was lost
		return nodeResponse(n)
	}
	if n := s.NodeAt(op.GetAddress()); n != nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.NodeAddressInUse, n.Name, n.Address)
	}
	token := s.token(c.Token)
	automatic := token.GetNodeRole() == logv1.NodeRole_NODE_ROLE_UNSPECIFIED
	op = clone(op)
	op.Key = c.Key
	if token.GetNodeRole() == logv1.NodeRole_NODE_ROLE_HOST || automatic && s.servers() >= usualServers {
		if !op.Host {
			return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.InvitedAsHost)
		}
		op.Server = false
	}
	resp := s.addNode(e, op)
	if resp.Error != nil {
		return resp
	}
	s.spendToken(c)
	n := copyNode(resp.GetNode())
	n.Standby = automatic && op.Server
	s.put(nodeKey(n.Id), n)
	return nodeResponse(n)
}

// MaxAddress is the most bytes in the address of a node.
const MaxAddress = 300

// NodeAt returns the member with an address, or nil. Nodes verify a key by its address, so a host
// must not take the address of another member.
func (s *State) NodeAt(address string) (found *logv1.Node) {
	s.Nodes(func(n *logv1.Node) bool {
		if n.Address == address && !n.Lost && n.Server != logv1.ServerState_SERVER_STATE_LEAVING {
			found = n
		}
		return found == nil
	})
	return found
}

func (s *State) setAddress(e *entry, op *logv1.SetAddressOp) *logv1.Response {
	n := s.Node(op.NodeId)
	if n == nil || n.Address == op.Address || s.NodeAt(op.Address) != nil {
		return nil
	}
	n = copyNode(n)
	n.Address = op.Address
	s.put(nodeKey(n.Id), n)
	s.event(e, "NodeMoved", "", n.Name, text.At.With(n.Address))
	return nodeResponse(n)
}

// FirstID is the id of the node that founds a cluster.
const FirstID = 1

func (s *State) servers() (n int) {
	s.Servers(func(node *logv1.Node) bool {
		if node.Server != logv1.ServerState_SERVER_STATE_LEAVING {
			n++
		}
		return true
	})
	return n
}

// removeNode takes a node out. A host must have nothing left that may run, or be lost
// (lost.go). A server leaves the Raft configuration, which the leader sees to.
func (s *State) removeNode(e *entry, op *logv1.RemoveNodeOp) *logv1.Response {
	old := s.NodeByName(op.Name)
	if old == nil {
		return noNode(op.Name)
	}
	if op.NodeId != 0 && op.NodeId != old.Id {
		return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.NodeReplaced, op.Name)
	}
	if op.Lost {
		if heard(old) {
			return s.stillHeard(old)
		}
	} else if k := old.GetHost().GetInstances(); k > 0 {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.NodeHasVMs, k, op.Name)
	}
	if k := len(s.volumesOf(old.Id)); k > 0 && !op.Lost {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.NodeHasVolumes, k, op.Name)
	}
	if k := len(s.copiesOf(old.Id)); k > 0 && !op.Lost {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.NodeHasCopies, op.Name, k)
	}
	if list := s.strandedOn(old.Id); len(list) > 0 && !op.Lost {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.NodeHasDisks, op.Name, list[0].Name)
	}
	if resp := s.keepsSome(old); resp != nil && !op.Lost {
		return resp
	}
	server := old.Server != logv1.ServerState_SERVER_STATE_UNSPECIFIED
	if server && old.Server != logv1.ServerState_SERVER_STATE_LEAVING && s.servers() == 1 {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.LastServer, op.Name)
	}
	if slices.Equal(s.meta.Voters, []uint64{old.Id}) {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.OnlyVoter, op.Name)
	}
	n := clone(old)
	n.Cordoned, n.Drain = true, nil
	if server {
		n.Server = logv1.ServerState_SERVER_STATE_LEAVING
	}
	if op.Lost {
		s.lose(e, n, op.Off)
	} else {
		s.event(e, "NodeRemoved", "", n.Name, text.NodeRemoved.With())
		s.leave(e, n)
	}
	s.endSearch(e)
	return nodeResponse(n)
}

func (s *State) removed(e *entry, id uint64) {
	if n := s.Node(id); n != nil {
		s.bury(e, &logv1.Removed{Kind: logv1.Kind_KIND_NODE, NodeId: id, Name: n.Name})
	}
	s.del(nodeKey(id))
	s.deleteLocalUsers(id)
	s.raise(e)
	var held []*logv1.ArtifactRecord
	s.Artifacts(func(a *logv1.ArtifactRecord) bool {
		if slices.Contains(a.Nodes, id) {
			held = append(held, a)
		}
		return true
	})
	for _, a := range held {
		a = clone(a)
		a.Nodes = slices.DeleteFunc(a.Nodes, func(n uint64) bool { return n == id })
		s.put(artifactKey(a.Digest), a)
	}
}

// Reconfigure applies an entry that changed the Raft configuration.
func (s *State) Reconfigure(index, term uint64, voters, learners []uint64) {
	s.Apply(index, term, nil)
	s.meta.Voters, s.meta.Learners = slices.Clone(voters), slices.Clone(learners)
	var nodes []*logv1.Node
	s.Servers(func(n *logv1.Node) bool {
		nodes = append(nodes, n)
		return true
	})
	e := &entry{index: index, term: term}
	for _, n := range nodes {
		want := n.Server
		switch {
		case n.Server == logv1.ServerState_SERVER_STATE_LEAVING:
			if slices.Contains(voters, n.Id) || slices.Contains(learners, n.Id) {
				continue
			}
			if n.Host == nil {
				s.removed(e, n.Id)
				continue
			}
			want = logv1.ServerState_SERVER_STATE_UNSPECIFIED // lost, and VMs may still run there
		case slices.Contains(voters, n.Id):
			want = logv1.ServerState_SERVER_STATE_VOTER
		case slices.Contains(learners, n.Id):
			want = logv1.ServerState_SERVER_STATE_LEARNER
		}
		if want != n.Server {
			n = clone(n)
			n.Server = want
			s.put(nodeKey(n.Id), n)
			if remnant(n) {
				s.raise(e)
			}
		}
	}
	s.put(metaKey, s.meta)
}
