package cluster

import (
	"cmp"
	"encoding/binary"
	"slices"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/ipam"
	"github.com/blixard/blixard/core/nettable"
	"github.com/blixard/blixard/core/records"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func noNode(name string) *logv1.Response {
	return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.NodeNotFound, name)
}

// MaxServers is the maximum number of voters in a cluster.
const MaxServers = 7

// addNode admits a node. The id is the entry's index, so it is never reused. The first node gets
// FirstID. A server is only recorded as JOINING, and the leader then adds it to the Raft
// configuration.
func (tx *tx) addNode(op *logv1.AddNodeOp) *logv1.Response {
	if err := vmspec.ValidateDNSLabel(op.GetName()); err != nil {
		return &logv1.Response{Error: err}
	}
	if !op.Server && !op.Host {
		return refuse(logv1.ErrorCode_ERROR_CODE_INVALID, text.NodeWithoutRole)
	}
	if _, used := tx.idx.OwnerByPublicKey.Get(op.Key); used {
		return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.KeyInUse)
	}
	if err := floatingSite(tx.State).CheckJoin(op); err != nil {
		return &logv1.Response{Error: err}
	}
	name := op.Name
	if op.AnyName {
		name = freeName(tx.State, name, "")
	}
	if tx.NodeByName(name) != nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.NodeExists, op.Name)
	}
	if level := tx.meta.Settings.GetLevel(); op.Level < level {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.LevelTooLow, level, op.Level)
	}
	if op.Server && tx.countServers() >= MaxServers {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.TooManyServers, MaxServers)
	}
	if err := ipam.CheckRoutes(name, ipam.JoiningRanges(op), tx.Networks); err != nil {
		return &logv1.Response{Error: err}
	}
	n := &logv1.Node{Id: tx.index, Name: name, Address: op.Address, CreateTime: tx.wallTime(), Revision: tx.index, Level: op.Level, Key: op.Key}
	if tx.cmd.GetInit() != nil {
		n.Id = FirstID
	}
	if op.Server {
		n.Server, n.ServerSince = logv1.ServerState_SERVER_STATE_JOINING, tx.index
		if slices.Contains(tx.meta.Voters, n.Id) {
			n.Server = logv1.ServerState_SERVER_STATE_VOTER
		}
	}
	if op.Host {
		address, err := tx.addresses.HostAddress(tx.Network(vmspec.DefaultNetwork))
		if err != nil {
			return &logv1.Response{Error: err}
		}
		n.Host = &logv1.HostState{TunnelAddress: address}
	}
	tx.putRecord(nodeKey(n.Id), n)
	tx.addEvent("NodeAdded", "", n.Name, text.At.With(n.Address))
	if op.Host {
		tx.updateLeases()
	}
	return nodeResponse(n)
}

// usualServers is the number of servers that a cluster gets unless its invitations ask for more.
const usualServers = 3

// admitNode adds a node with the role that its invitation permits, and spends the invitation.
func (tx *tx) admitNode(op *logv1.AddNodeOp) *logv1.Response {
	c := tx.cmd.Credential
	if c == nil {
		return tx.addNode(op)
	}
	if n := tx.Member(c.Key); n != nil { // the first answer was lost
		return nodeResponse(n)
	}
	if n := tx.NodeAt(op.GetAddress()); n != nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.NodeAddressInUse, n.Name, n.Address)
	}
	token := tx.token(c.Token)
	automatic := token.GetNodeRole() == logv1.NodeRole_NODE_ROLE_UNSPECIFIED
	op = clone(op)
	op.Key = c.Key
	if token.GetNodeRole() == logv1.NodeRole_NODE_ROLE_HOST || automatic && tx.countServers() >= usualServers {
		if !op.Host {
			return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.InvitedAsHost)
		}
		op.Server = false
	}
	resp := tx.addNode(op)
	if resp.Error != nil {
		return resp
	}
	tx.spendToken(c)
	n := copyNode(resp.GetNode())
	n.Standby = automatic && op.Server
	tx.putRecord(nodeKey(n.Id), n)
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

// HasOnly reports whether a node is the only one in the cluster.
func (s *State) HasOnly(id uint64) (only bool) {
	s.Nodes(func(n *logv1.Node) bool {
		only = n.Id == id
		return only
	})
	return only
}

// setAddress records the address of a node, and the start number of a server. Package core
// predicts from the log which start numbers are recorded, so no other condition may reject one.
func (tx *tx) setAddress(op *logv1.SetAddressOp) *logv1.Response {
	old := tx.Node(op.NodeId)
	if old == nil || op.Start != 0 && (op.PreviousStart != old.Start || !IsServer(old)) {
		return nil
	}
	n := copyNode(old)
	n.Address, n.Start = cmp.Or(op.Address, n.Address), cmp.Or(op.Start, n.Start)
	if op.Start != 0 {
		n.MachineAddresses = nettable.CleanAddresses(op.MachineAddresses, nil, Site(tx.State))
	}
	switch owner := tx.NodeAt(n.Address); {
	case n.Address == old.Address:
	case owner != nil && !IsServer(n): // the host releases its old address, so that two hosts can swap theirs
		tx.addEvent("NodeMoved", "", n.Name, text.AddressOfOtherNode.With(n.Address, owner.Name))
		n.Address = ""
	default:
		tx.addEvent("NodeMoved", "", n.Name, text.At.With(n.Address))
	}
	if tx.putRecord(nodeKey(n.Id), n); n.Address != old.Address {
		tx.resendAddresses()
	}
	return nodeResponse(tx.Node(n.Id))
}

// resendAddresses resends the assignments for which a host may have to call another node: those of
// VMs that move, or whose newest spec is not built yet. The lists of runners to prebuild are resent, too.
func (tx *tx) resendAddresses() {
	editReplicated(tx, (*copies.Edit).Reorder)
	var preparing []uint64
	for _, key := range tx.idx.PreparedRunners.Keys() {
		preparing = append(preparing, binary.BigEndian.Uint64([]byte(key)))
	}
	tx.notifyPrebuildHosts(preparing)
	for _, key := range tx.idx.PlacedVMs.Keys() {
		if vm := tx.VMByUID(key[8:]); records.IsMigrating(vm) || vm.Status.GetBuiltGeneration() != vm.SpecGeneration {
			tx.putAssignmentOn(clone(vm), copyNode(tx.Node(binary.BigEndian.Uint64([]byte(key)))))
		}
	}
}

// FirstID is the id of the node that founds a cluster.
const FirstID = 1

func (s *State) countServers() (n int) {
	s.Servers(func(node *logv1.Node) bool {
		if node.Server != logv1.ServerState_SERVER_STATE_LEAVING {
			n++
		}
		return true
	})
	return n
}

// removeNode removes a node. A host must have no VMs or data, unless it is lost (lost.go). A server
// is marked as LEAVING, and the leader then removes it from the Raft configuration.
func (tx *tx) removeNode(op *logv1.RemoveNodeOp) *logv1.Response {
	old := tx.NodeByName(op.Name)
	if old == nil {
		return noNode(op.Name)
	}
	if op.NodeId != 0 && op.NodeId != old.Id {
		return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.NodeReplaced, op.Name)
	}
	if op.Lost {
		if isResponding(old) && (!op.Evict || op.Off) {
			return tx.refuseResponding(old)
		}
	} else if k := old.GetHost().GetInstances(); k > 0 {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.NodeHasVMs, k, op.Name)
	}
	if err := copies.WhyHostStays(old, slices.Concat(tx.volumesOf(old.Id), tx.copiesOf(old.Id))); err != nil && !op.Lost {
		return &logv1.Response{Error: err}
	}
	if k := len(tx.volumesOf(old.Id)); k > 0 && !op.Lost {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.NodeHasVolumes, k, op.Name)
	}
	if k := len(tx.copiesOf(old.Id)); k > 0 && !op.Lost {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.NodeHasCopies, op.Name, k)
	}
	if list := tx.strandedOn(old.Id); len(list) > 0 && !op.Lost {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.NodeHasDisks, op.Name, list[0].Name)
	}
	if resp := tx.checkNoSnapshots(old); resp != nil && !op.Lost {
		return resp
	}
	server := old.Server != logv1.ServerState_SERVER_STATE_UNSPECIFIED
	if server && old.Server != logv1.ServerState_SERVER_STATE_LEAVING && tx.countServers() == 1 {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.LastServer, op.Name)
	}
	if slices.Equal(tx.meta.Voters, []uint64{old.Id}) {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.OnlyVoter, op.Name)
	}
	n := clone(old)
	n.Cordoned, n.Drain = true, nil
	if server {
		n.Server = logv1.ServerState_SERVER_STATE_LEAVING
	}
	if n.Host.GetUnsearched() {
		tx.loseUnsearched()
		n.Host.Unsearched = false
	}
	if op.Lost {
		tx.loseNode(n, op.Off)
	} else {
		tx.addEvent("NodeRemoved", "", n.Name, text.NodeRemoved.With())
		tx.retireNode(n)
	}
	tx.endSearch()
	return nodeResponse(n)
}

func (tx *tx) deleteNodeRecord(id uint64) {
	if n := tx.Node(id); n != nil {
		tx.addTombstone(&logv1.Removed{Kind: logv1.Kind_KIND_NODE, NodeId: id, Name: n.Name})
	}
	tx.deleteRecord(nodeKey(id))
	tx.deleteLocalUsers(id)
	tx.raiseLevel()
	var held []*logv1.ArtifactRecord
	tx.Artifacts(func(a *logv1.ArtifactRecord) bool {
		if slices.Contains(a.Nodes, id) {
			held = append(held, a)
		}
		return true
	})
	for _, a := range held {
		a = clone(a)
		a.Nodes = slices.DeleteFunc(a.Nodes, func(n uint64) bool { return n == id })
		tx.putRecord(artifactKey(a.Digest), a)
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
	tx := &tx{State: s, index: index, term: term}
	for _, n := range nodes {
		want := n.Server
		switch {
		case n.Server == logv1.ServerState_SERVER_STATE_LEAVING:
			if slices.Contains(voters, n.Id) || slices.Contains(learners, n.Id) {
				continue
			}
			if n.Host == nil {
				tx.deleteNodeRecord(n.Id)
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
			tx.putRecord(nodeKey(n.Id), n)
			if isRemnant(n) {
				tx.raiseLevel()
			}
		}
	}
	tx.putRecord(metaKey, s.meta)
}
