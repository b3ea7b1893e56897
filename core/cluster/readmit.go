package cluster

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/member"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
)

// allowedReadmit returns why a caller may not return as the node in op. The right Join is checked separately.
func (s *State) allowedReadmit(caller *logv1.Credential, op *logv1.ReadmitOp) *logv1.Error {
	node := s.Member(caller.Key)
	if node == nil {
		// An invitation must not let its holder take the place of a member.
		isInvited := caller.Token != ""
		if isInvited && s.Node(op.NodeId) == nil {
			return nil
		}
		return refuseUnknown(op).Error
	}
	if node.Id != op.NodeId {
		return refuseUnknown(op).Error
	}

	// A host must not become a server by merely claiming to have been one.
	if op.Node.GetServer() && node.ServerSince == 0 {
		return s.Allowed(caller, access.AsServer)
	}
	return nil
}

func refuseUnknown(op *logv1.ReadmitOp) *logv1.Response {
	return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.RejoinUnknown, op.NodeId, op.Generation)
}

// readmitNode admits a node of an earlier generation, which has ended its instances. A server joins as a learner,
// because its log has diverged.
func (tx *tx) readmitNode(op *logv1.ReadmitOp) *logv1.Response {
	old := tx.Node(op.NodeId)
	joinedAfterRestore := op.NodeId >= tx.meta.Restored // an id is the index of the entry that added the node
	if old.GetLost() || joinedAfterRestore {
		return refuseUnknown(op)
	}
	if op.Generation >= tx.meta.Generation {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.RejoinMember, op.Generation)
	}
	if old == nil {
		return tx.readmitInvited(op)
	}
	if refusal := tx.checkReturningNode(old, op.Node); refusal != nil {
		return refusal
	}

	// A member needs no invitation, but its admin expects that the line works only once.
	caller := tx.cmd.Credential
	if tx.token(caller.GetToken()).GetKind() == logv1.TokenKind_TOKEN_KIND_NODE {
		tx.spendToken(caller)
	}

	node := clone(old)
	node.Address = op.Node.GetAddress()
	node.MaxClusterVersion = op.Node.GetMaxClusterVersion()
	node.Revision = tx.index
	if returnsAsServer(old, op.Node) {
		tx.editVoting().Readmit(node, tx.index)
	}
	tx.putRecord(nodeKey(node.Id), node)

	tx.noteRejoined(node.Id)
	tx.addEvent(vocab.EventNodeReadmitted, "", node.Name, text.NodeReadmitted.With(op.Generation, text.NodeAddress(node.Address)))
	return nodeResponse(tx.Node(node.Id))
}

// checkReturningNode refuses a node of the backup if it may not return with the maximum cluster version, role and addresses in request.
func (tx *tx) checkReturningNode(old *logv1.Node, request *logv1.AddNodeOp) *logv1.Response {
	if version := tx.meta.Settings.GetClusterVersion(); request.GetMaxClusterVersion() < version {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.ClusterVersionTooLow, version, request.GetMaxClusterVersion())
	}
	if returnsAsServer(old, request) && tx.Voting().IsFull() {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.RejoinAsHost, member.MaxServers)
	}

	// A caller must not take the address of another member: see NodeAt.
	owner := tx.NodeAt(request.GetAddress())
	takesAddress := owner != nil && owner.Address != old.Address
	if takesAddress && tx.cmd.Credential != nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.NodeAddressInUse, owner.Name, owner.Address)
	}
	if err := tx.NetworkView().CheckRoutes(old.Name, request); err != nil {
		return &logv1.Response{Error: err}
	}
	return nil
}

// returnsAsServer reports whether a node asks to be a server, and is not one yet in this generation.
func returnsAsServer(old *logv1.Node, request *logv1.AddNodeOp) bool {
	return request.GetServer() && old.Server == logv1.ServerState_SERVER_STATE_UNSPECIFIED
}

// readmitInvited admits a machine of the old cluster that has no record. The machine keeps its id, because the labels
// of volumes name it.
func (tx *tx) readmitInvited(op *logv1.ReadmitOp) *logv1.Response {
	if !tx.mayKeepID(op) {
		return refuseUnknown(op)
	}
	if resp := tx.admitNodeAs(op.NodeId, op.Node); resp.Error != nil {
		return resp
	}

	node := clone(tx.Node(op.NodeId))
	if node.Host != nil {
		node.Host.InventoryPending = true

		// The host has lists from the old cluster, which the empty ones must replace.
		node.Host.SnapshotRevision = tx.index
		node.Host.RootRevision = tx.index
		tx.putRecord(nodeKey(node.Id), node)
	}

	tx.noteRejoined(node.Id)
	return nodeResponse(tx.Node(node.Id))
}

// mayKeepID reports whether a machine without a record has joined after the backup, or was only a server in it.
// A removed host needs a new id. Under the old one, it would delete the snapshots that the cluster has given up.
func (tx *tx) mayKeepID(op *logv1.ReadmitOp) bool {
	backupRevision := tx.meta.Restored - RestoreGap
	if op.NodeId > backupRevision {
		mark.Reach("restores: a machine returns that joined after the backup")
		return true
	}

	key := cmp.Or(tx.cmd.Credential.GetKey(), op.Node.GetKey())
	isCaller := func(n *logv1.Node) bool { return n.Id == op.NodeId && n.Key == key }
	return !op.Node.GetHost() && slices.ContainsFunc(tx.meta.Recovery.GetOldMachines(), isCaller)
}
