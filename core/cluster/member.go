package cluster

import (
	"slices"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/member"
	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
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
	name, refusal := tx.checkJoiningNode(op)
	if refusal != nil {
		return refusal
	}

	node := &logv1.Node{
		Id:                id,
		Name:              name,
		Address:           op.Address,
		CreateTime:        tx.wallTime(),
		Revision:          tx.index,
		MaxClusterVersion: op.MaxClusterVersion,
		Key:               op.Key,
	}
	if tx.cmd.GetInit() != nil {
		node.Id = FirstID
	}

	if op.Server {
		node.Server = logv1.ServerState_SERVER_STATE_JOINING
		node.ServerSince = tx.index
		if slices.Contains(tx.meta.Voters, node.Id) { // the founder is a voter before it has a record
			node.Server = logv1.ServerState_SERVER_STATE_VOTER
		}
	}

	if op.Host {
		address, err := tx.addresses.HostAddress(tx.Network(vmspec.DefaultNetwork))
		if err != nil {
			return &logv1.Response{Error: err}
		}
		node.Host = &logv1.HostState{TunnelAddress: address}
		tx.awaitInventory(node.Host)
	}

	tx.putRecord(nodeKey(node.Id), node)
	tx.withdrawName(node.Name)
	tx.addEvent(vocab.EventNodeAdded, "", node.Name, text.NodeAddress(node.Address))

	// A single host has needed no leases, because its VMs could start nowhere else.
	isSecondHost := op.Host && tx.hostCount == 2
	if isSecondHost {
		tx.updateLeases()
	}
	if op.Host {
		tx.slowRenewalsIfLarge()
	}
	return nodeResponse(node)
}

// checkJoiningNode returns the name that a new node gets, or a refusal.
func (tx *tx) checkJoiningNode(op *logv1.AddNodeOp) (name string, refusal *logv1.Response) {
	if err := vmspec.ValidateDNSLabel(op.GetName()); err != nil {
		return "", &logv1.Response{Error: err}
	}
	if !op.Server && !op.Host {
		return "", refuse(logv1.ErrorCode_ERROR_CODE_INVALID, text.NodeWithoutRole)
	}
	if _, isUsed := tx.idx.OwnerByPublicKey.Get(op.Key); isUsed {
		return "", refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.KeyInUse)
	}
	if err := tx.floatingView().CheckJoin(op); err != nil {
		return "", &logv1.Response{Error: err}
	}

	name = op.Name
	if op.AnyName {
		name = tx.freeName(name, "")
	}
	if tx.NodeByName(name) != nil {
		return "", refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.NodeExists, op.Name)
	}

	// The cluster version never falls, so an older program could not apply its entries.
	if version := tx.meta.Settings.GetClusterVersion(); op.MaxClusterVersion < version {
		return "", refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.ClusterVersionTooLow, version, op.MaxClusterVersion)
	}
	if op.Server && tx.Voting().IsFull() {
		return "", refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.TooManyServers, member.MaxServers)
	}
	if err := tx.NetworkView().CheckRoutes(name, op); err != nil {
		return "", &logv1.Response{Error: err}
	}
	return name, nil
}

// admitNodeAs adds a node with the role that its invitation permits, and spends the invitation.
func (tx *tx) admitNodeAs(id uint64, op *logv1.AddNodeOp) *logv1.Response {
	caller := tx.cmd.Credential
	if caller == nil {
		return tx.addNodeAs(id, op)
	}

	if admitted := tx.Member(caller.Key); admitted != nil { // the first answer was lost
		return repeatAdmission(admitted, op)
	}
	invitation := tx.token(caller.Token)
	if refusal := checkInvitedName(invitation, op.GetName()); refusal != nil {
		return refusal
	}
	if other := tx.NodeAt(op.GetAddress()); other != nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.NodeAddressInUse, other.Name, other.Address)
	}

	// The key and the role come from the credential, whatever the request claims.
	role := invitation.GetNodeRole()
	op = clone(op)
	op.Key = caller.Key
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
	tx.spendToken(caller)

	node := copyNode(resp.GetNode())
	if op.Server {
		tx.editVoting().Admit(node, role)
	}
	tx.putRecord(nodeKey(node.Id), node)
	return nodeResponse(node)
}

// repeatAdmission returns the record of a member that repeats its join. The clones of a machine that has begun to join
// have one key, and must not become one node.
func repeatAdmission(admitted *logv1.Node, op *logv1.AddNodeOp) *logv1.Response {
	if !op.GetAnyName() && op.GetName() != admitted.Name {
		return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.JoinedUnderOtherName, admitted.Name)
	}
	return nodeResponse(admitted)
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
func (s *State) HasOnly(id uint64) bool {
	isOnly := false
	s.Nodes(func(n *logv1.Node) bool {
		isOnly = n.Id == id
		return isOnly // any other node ends the scan
	})
	return isOnly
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
		mark.Reach("raft: the start of a server does not follow its recorded one")
		return nil
	}

	node := copyNode(old)
	if op.Address != "" {
		node.Address = op.Address
	}
	if op.Start != 0 {
		node.Start = op.Start
		node.MachineAddresses = network.CleanAddresses(op.MachineAddresses, nil, tx.NetworkView())
	}

	if node.Address != old.Address {
		owner := tx.NodeAt(node.Address)
		if owner != nil && !IsServer(node) {
			// The host can't have that address. It still releases its old one, so that two hosts can swap theirs.
			tx.addEvent(vocab.EventNodeMoved, "", node.Name, text.AddressOfOtherNode.With(node.Address, owner.Name))
			node.Address = ""
		} else {
			tx.addEvent(vocab.EventNodeMoved, "", node.Name, text.NodeWithAddress.With(node.Address))
		}
	}

	tx.sortAddresses(node)
	tx.putRecord(nodeKey(node.Id), node)
	return nodeResponse(node)
}

// FirstID is the id of the node that founds a cluster.
const FirstID = 1

// removeNode removes a node. A host must have no VMs or data, unless it is lost (lost.go). A server
// is marked as LEAVING, and the leader then removes it from the Raft configuration.
func (tx *tx) removeNode(op *logv1.RemoveNodeOp) *logv1.Response {
	if op.Off && !op.Lost {
		return refuse(logv1.ErrorCode_ERROR_CODE_INVALID, text.OffNeedsLost, op.Name)
	}

	old := tx.NodeByName(op.Name)
	if old == nil {
		return noNode(op.Name)
	}
	if op.NodeId != 0 && op.NodeId != old.Id { // another node has the name by now
		return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.NodeReplaced, op.Name)
	}

	if op.Lost {
		// A host that responds can be evicted, but its machine is certainly not off.
		mayRespond := op.Evict && !op.Off
		if isResponding(old) && !mayRespond {
			return tx.refuseResponding(old)
		}
	} else if resp := tx.checkNodeEmpty(old); resp != nil {
		return resp
	}

	node := clone(old)
	node.Cordoned = true
	node.Drain = nil
	if IsServer(node) {
		if err := tx.editVoting().Remove(node); err != nil {
			return &logv1.Response{Error: err}
		}
	}

	tx.discardInventory(node)
	isEvicted := op.Lost && op.Evict
	if isEvicted && member.MayHaveKeys(tx.Authority(), old, tx.meta.Restored) {
		tx.exposeKeys(old)
	}
	if isEvicted { // machines share these invitations, so the intruder may have them
		tx.deleteTokens(hasNames)
	}

	if op.Lost {
		tx.loseNode(node, op.Off)
	} else {
		tx.addEvent(vocab.EventNodeRemoved, "", node.Name, text.NodeRemoved.With())
		tx.retireNode(node)
	}
	return nodeResponse(node)
}

// checkNodeEmpty refuses the removal of a node that has VMs or data.
func (tx *tx) checkNodeEmpty(node *logv1.Node) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	if count := node.GetHost().GetInstances(); count > 0 {
		return refuse(code, text.NodeHasVMs, count, node.Name)
	}

	volumes := tx.volumesOf(node.Id)
	volumeCopies := tx.copiesOf(node.Id)
	if err := copies.WhyHostStays(node, slices.Concat(volumes, volumeCopies)); err != nil {
		mark.Reach("copies: a user removes a host whose copies are needed")
		return &logv1.Response{Error: err}
	}
	if count := countExceptPlainDisks(volumes); count > 0 {
		return refuse(code, text.NodeHasVolumes, count, node.Name)
	}
	if count := countExceptPlainDisks(volumeCopies); count > 0 {
		return refuse(code, text.NodeHasCopies, node.Name, count)
	}

	if resp := tx.checkNoDisks(node); resp != nil {
		return resp
	}
	if tx.mayHoldUnlocatedVolume(node) {
		mark.Reach("restores: a user removes a host that may have a file of an unlocated volume")
		return refuse(code, text.NodeHasFoundFiles, node.Name)
	}
	if resp := tx.checkNoSnapshots(node); resp != nil {
		return resp
	}
	return tx.checkNoLastRoot(node)
}

// deleteNodeRecord deletes a node with its local users, and removes it from the holders of artifacts.
func (tx *tx) deleteNodeRecord(id uint64) {
	if n := tx.Node(id); n != nil {
		tx.addTombstone(&logv1.Removed{Kind: logv1.Kind_KIND_NODE, NodeId: id, Name: n.Name})
	}
	tx.deleteRecord(nodeKey(id))
	tx.deleteLocalUsers(id)

	for artifact := range Find[*logv1.ArtifactRecord](tx.State, "", index.OnNode(id)) {
		artifact = clone(artifact)
		artifact.Nodes = slices.DeleteFunc(artifact.Nodes, func(n uint64) bool { return n == id })
		tx.putRecord(artifactKey(artifact.Digest), artifact)
	}
}

// Reconfigure is like Apply, for an entry that changes the Raft configuration. times has the times of the entry, or is nil.
func (s *State) Reconfigure(index, term uint64, voters, learners []uint64, times *logv1.Command) {
	tx := s.beginEntry(s.ReadOnlyCopy(), index, term, times)
	tx.reconfigure(voters, learners)
	tx.endEntry()
}

func (tx *tx) reconfigure(voters, learners []uint64) {
	tx.meta.Voters = slices.Clone(voters)
	tx.meta.Learners = slices.Clone(learners)

	for _, old := range slices.Collect(tx.Servers) {
		if old.Server == logv1.ServerState_SERVER_STATE_LEAVING {
			hasLeft := !slices.Contains(voters, old.Id) && !slices.Contains(learners, old.Id)
			if hasLeft {
				tx.retireServer(copyNode(old))
			}
			continue
		}

		node := copyNode(old)
		event := tx.editVoting().Follow(node)
		if node.Server != old.Server {
			tx.putServer(node, event)
		}
	}
}

// retireServer completes the removal of a server that has left the Raft configuration. node must be a
// copy, and is stored or deleted.
func (tx *tx) retireServer(node *logv1.Node) {
	if node.Host == nil {
		tx.deleteNodeRecord(node.Id)
		return
	}

	// The node is a lost host, and its record stays while VMs may still run there.
	node.Server = logv1.ServerState_SERVER_STATE_UNSPECIFIED
	node.Absence = nil
	tx.putRecord(nodeKey(node.Id), node)
}
