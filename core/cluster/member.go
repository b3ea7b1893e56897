package cluster

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/member"
	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

func noNode(name string) *logv1.Response {
	return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.NodeNotFound, name)
}

// addNode admits a node. The id is the entry's index, so it is never reused. The first node gets
// FirstID. A server is only recorded as JOINING, and the leader then adds it to the Raft
// configuration.
func (tx *tx) addNode(op *logv1.AddNodeOp) *logv1.Response { return tx.addNodeAs(tx.index, op) }

// addNodeAs is addNode with an id that no node has.
func (tx *tx) addNodeAs(id uint64, op *logv1.AddNodeOp) *logv1.Response {
	if err := vmspec.ValidateDNSLabel(op.GetName()); err != nil {
		return &logv1.Response{Error: err}
	}
	if !op.Server && !op.Host {
		return refuse(logv1.ErrorCode_ERROR_CODE_INVALID, text.NodeWithoutRole)
	}
	if _, used := tx.idx.OwnerByPublicKey.Get(op.Key); used {
		return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.KeyInUse)
	}
	if err := tx.floatingSite().CheckJoin(op); err != nil {
		return &logv1.Response{Error: err}
	}
	name := op.Name
	if op.AnyName {
		name = tx.freeName(name, "")
	}
	if tx.NodeByName(name) != nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.NodeExists, op.Name)
	}
	if level := tx.meta.Settings.GetLevel(); op.Level < level {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.LevelTooLow, level, op.Level)
	}
	if op.Server && tx.Voting().IsFull() {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.TooManyServers, member.MaxServers)
	}
	if err := tx.addresses.CheckRoutes(name, network.JoiningRanges(op)); err != nil {
		return &logv1.Response{Error: err}
	}

	n := &logv1.Node{Id: id, Name: name, Address: op.Address, CreateTime: tx.wallTime(), Revision: tx.index, Level: op.Level, Key: op.Key}
	if tx.cmd.GetInit() != nil {
		n.Id = FirstID
	}
	if op.Server {
		n.Server = logv1.ServerState_SERVER_STATE_JOINING
		n.ServerSince = tx.index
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
		tx.joinSearch(n.Host)
	}

	tx.putRecord(nodeKey(n.Id), n)
	tx.addEvent(vocab.EventNodeAdded, "", n.Name, text.NodeAddress(n.Address))
	if op.Host && tx.hostCount == 2 { // the first host has needed no leases
		tx.updateLeases()
	}
	return nodeResponse(n)
}

// admitNodeAs adds a node with the role that its invitation permits, and spends the invitation.
func (tx *tx) admitNodeAs(id uint64, op *logv1.AddNodeOp) *logv1.Response {
	c := tx.cmd.Credential
	if c == nil {
		return tx.addNodeAs(id, op)
	}
	if n := tx.Member(c.Key); n != nil { // the first answer was lost
		return nodeResponse(n)
	}
	if n := tx.NodeAt(op.GetAddress()); n != nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.NodeAddressInUse, n.Name, n.Address)
	}

	role := tx.token(c.Token).GetNodeRole()
	op = clone(op)
	op.Key = c.Key
	if !tx.Voting().AdmitsServer(role) {
		if !op.Host {
			return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.InvitedAsHost)
		}
		op.Server = false
	}
	resp := tx.addNodeAs(id, op)
	if resp.Error != nil {
		return resp
	}

	tx.spendToken(c)
	n := copyNode(resp.GetNode())
	if op.Server {
		tx.editVoting().Admit(n, role)
	}
	tx.putRecord(nodeKey(n.Id), n)
	return nodeResponse(n)
}

// MaxAddress is the most bytes in the address of a node.
const MaxAddress = 300

// NodeAt returns the member with an address, or nil. Nodes verify a key by its address, so a host
// must not take the address of another member.
func (s *State) NodeAt(address string) *logv1.Node {
	for id := range s.addresses.NodesAt(address) {
		if n := s.Node(id); n.Server != logv1.ServerState_SERVER_STATE_LEAVING {
			return n
		}
	}
	return nil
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
	if old == nil {
		return nil
	}
	followsRecordedStart := IsServer(old) && op.PreviousStart == old.Start
	if op.Start != 0 && !followsRecordedStart {
		return nil
	}

	n := copyNode(old)
	n.Address = cmp.Or(op.Address, n.Address)
	n.Start = cmp.Or(op.Start, n.Start)
	if op.Start != 0 {
		n.MachineAddresses = network.CleanAddresses(op.MachineAddresses, nil, tx.Site())
	}
	switch owner := tx.NodeAt(n.Address); {
	case n.Address == old.Address: // no move, so no event
	case owner != nil && !IsServer(n): // the host releases its old address, so that two hosts can swap theirs
		tx.addEvent(vocab.EventNodeMoved, "", n.Name, text.AddressOfOtherNode.With(n.Address, owner.Name))
		n.Address = ""
	default:
		tx.addEvent(vocab.EventNodeMoved, "", n.Name, text.NodeWithAddress.With(n.Address))
	}

	tx.putRecord(nodeKey(n.Id), n)
	if n.Address != old.Address {
		tx.resendAddress(n)
	}
	return nodeResponse(tx.Node(n.Id))
}

// resendAddress resends the orders for which a host may have to call a node: those of replicated volumes, of
// runners to prebuild, and of VMs that move or whose newest spec is not built yet.
func (tx *tx) resendAddress(n *logv1.Node) {
	var volumes []string
	for _, v := range slices.Concat(tx.volumesOf(n.Id), tx.copiesOf(n.Id)) {
		volumes = append(volumes, v.Name)
	}
	for range Find[*logv1.ArtifactRecord](tx.State, "", index.OnNode(n.Id)) { // the host of any copy may fetch an image from n
		volumes = tx.idx.Replicated.Keys()
		break
	}
	tx.editReplicated(volumes, (*copies.Edit).Reorder)

	for vm := range Find[*logv1.VM](tx.State, "", index.OnNode(n.Id)) {
		tx.notifyPrebuildHosts(slices.Clone(vm.PreparedNodes))
	}

	for vm := range Find[*logv1.VM](tx.State, "", index.CallsPeers) {
		for _, at := range sidesOf(vm) {
			if at.p != nil {
				tx.putAssignmentOn(clone(tx.VM(vm.Name)), copyNode(tx.Node(at.p.NodeId)))
			}
		}
	}
}

// FirstID is the id of the node that founds a cluster.
const FirstID = 1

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
		// A host that responds can be evicted, but its machine is certainly not off.
		if isResponding(old) && (!op.Evict || op.Off) {
			return tx.refuseResponding(old)
		}
	} else if resp := tx.checkNodeEmpty(old); resp != nil {
		return resp
	}

	n := clone(old)
	n.Cordoned = true
	n.Drain = nil
	if IsServer(n) {
		if err := tx.editVoting().Remove(n); err != nil {
			return &logv1.Response{Error: err}
		}
	}

	tx.leaveSearch(n)
	if op.Lost && op.Evict && member.MayHaveKeys(tx.Authority(), old, tx.meta.Restored) {
		tx.exposeKeys(old)
	}
	if op.Lost {
		tx.loseNode(n, op.Off)
	} else {
		tx.addEvent(vocab.EventNodeRemoved, "", n.Name, text.NodeRemoved.With())
		tx.retireNode(n)
	}
	return nodeResponse(n)
}

// checkNodeEmpty refuses the removal of a node that has VMs or data.
func (tx *tx) checkNodeEmpty(n *logv1.Node) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	if count := n.GetHost().GetInstances(); count > 0 {
		return refuse(code, text.NodeHasVMs, count, n.Name)
	}
	if err := copies.WhyHostStays(n, slices.Concat(tx.volumesOf(n.Id), tx.copiesOf(n.Id))); err != nil {
		return &logv1.Response{Error: err}
	}
	if count := countExceptPlainDisks(tx.volumesOf(n.Id)); count > 0 {
		return refuse(code, text.NodeHasVolumes, count, n.Name)
	}
	if count := countExceptPlainDisks(tx.copiesOf(n.Id)); count > 0 {
		return refuse(code, text.NodeHasCopies, n.Name, count)
	}
	if resp := tx.checkNoDisks(n); resp != nil {
		return resp
	}
	if tx.mayHaveSearchedFile(n) {
		return refuse(code, text.NodeHasFoundFiles, n.Name)
	}
	return tx.checkNoSnapshots(n)
}

func (tx *tx) deleteNodeRecord(id uint64) {
	if n := tx.Node(id); n != nil {
		tx.addTombstone(&logv1.Removed{Kind: logv1.Kind_KIND_NODE, NodeId: id, Name: n.Name})
	}
	tx.deleteRecord(nodeKey(id))
	tx.deleteLocalUsers(id)
	tx.raiseLevel()

	for a := range Find[*logv1.ArtifactRecord](tx.State, "", index.OnNode(id)) {
		a = clone(a)
		a.Nodes = slices.DeleteFunc(a.Nodes, func(n uint64) bool { return n == id })
		tx.putRecord(artifactKey(a.Digest), a)
	}
}

// Reconfigure applies an entry that changed the Raft configuration. times has the times of the entry, or is nil.
func (s *State) Reconfigure(index, term uint64, voters, learners []uint64, times *logv1.Command) {
	s.Apply(index, term, nil)
	s.meta.Voters = slices.Clone(voters)
	s.meta.Learners = slices.Clone(learners)
	s.meta.LoggedTime = max(s.meta.LoggedTime, times.GetLoggedTime())

	tx := &tx{State: s, index: index, term: term, cmd: times}
	for _, old := range slices.Collect(s.Servers) {
		n := copyNode(old)
		switch {
		case n.Server != logv1.ServerState_SERVER_STATE_LEAVING:
			event := tx.editVoting().Follow(n)
			if n.Server != old.Server {
				tx.putServer(n, event)
			}
		case slices.Contains(voters, n.Id) || slices.Contains(learners, n.Id): // the server has not left yet
		case n.Host == nil:
			tx.deleteNodeRecord(n.Id)
		default: // lost, and VMs may still run there
			n.Server = logv1.ServerState_SERVER_STATE_UNSPECIFIED
			n.Absence = nil
			tx.putRecord(nodeKey(n.Id), n)
			if isRemnant(n) {
				tx.raiseLevel()
			}
		}
	}
	tx.putRecord(metaKey, s.meta)
}
