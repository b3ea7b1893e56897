package cluster

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/member"
	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// allowedReadmit returns why a caller may not return as the node in op. The right Join is checked apart.
func (s *State) allowedReadmit(c *logv1.Credential, op *logv1.ReadmitOp) *logv1.Error {
	n := s.Member(c.Key)
	if n == nil && c.Token != "" && s.Node(op.NodeId) == nil {
		return nil
	}

	// An invitation must not let its holder take the place of a member.
	if n == nil || n.Id != op.NodeId {
		return refuseUnknown(op).Error
	}
	if op.Node.GetServer() && n.ServerSince == 0 {
		return s.Allowed(c, access.AsServer)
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
	switch {
	case old.GetLost() || op.NodeId >= tx.meta.Restored:
		return refuseUnknown(op)
	case op.Generation >= tx.meta.Generation:
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.RejoinMember, op.Generation)
	case old == nil:
		return tx.readmitInvited(op)
	case op.Node.GetLevel() < tx.meta.Settings.GetLevel():
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.LevelTooLow, tx.meta.Settings.GetLevel(), op.Node.GetLevel())
	case op.Node.GetServer() && old.Server == logv1.ServerState_SERVER_STATE_UNSPECIFIED && tx.Voting().IsFull():
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.RejoinAsHost, member.MaxServers)
	}
	if n := tx.NodeAt(op.Node.GetAddress()); n != nil && n.Address != old.Address && tx.cmd.Credential != nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.NodeAddressInUse, n.Name, n.Address)
	}
	if err := tx.addresses.CheckRoutes(old.Name, network.JoiningRanges(op.Node)); err != nil {
		return &logv1.Response{Error: err}
	}

	// A member needs no invitation, but its admin expects that the line works only once.
	if c := tx.cmd.Credential; tx.token(c.GetToken()).GetKind() == logv1.TokenKind_TOKEN_KIND_NODE {
		tx.spendToken(c)
	}

	n := clone(old)
	n.Address = op.Node.GetAddress()
	n.Level = op.Node.GetLevel()
	n.Revision = tx.index
	if op.Node.GetServer() && n.Server == logv1.ServerState_SERVER_STATE_UNSPECIFIED {
		tx.editVoting().Readmit(n, tx.index)
	}
	tx.putRecord(nodeKey(n.Id), n)

	tx.noteRejoined(n.Id)
	tx.raiseLevel()
	tx.addEvent(vocab.EventNodeReadmitted, "", n.Name, text.NodeReadmitted.With(op.Generation, text.NodeAddress(n.Address)))
	if n.Address != old.Address {
		tx.resendAddress(n)
	}
	return nodeResponse(tx.Node(n.Id))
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

	n := clone(tx.Node(op.NodeId))
	if n.Host != nil {
		n.Host.Unsearched = true

		// The host has lists from the old cluster, which the empty ones must replace.
		n.Host.SnapshotRevision = tx.index
		n.Host.PrepareRevision = tx.index
		tx.putRecord(nodeKey(n.Id), n)
	}

	tx.noteRejoined(n.Id)
	return nodeResponse(tx.Node(n.Id))
}

// mayKeepID reports whether a machine without a record has joined after the backup, or was only a server in it.
// A removed host needs a new id. Under the old one, it would delete the snapshots that the cluster has given up.
func (tx *tx) mayKeepID(op *logv1.ReadmitOp) bool {
	if op.NodeId > tx.meta.Restored-RestoreGap {
		return true
	}

	key := cmp.Or(tx.cmd.Credential.GetKey(), op.Node.GetKey())
	isCaller := func(n *logv1.Node) bool { return n.Id == op.NodeId && n.Key == key }
	return !op.Node.GetHost() && slices.ContainsFunc(tx.meta.Recovery.GetOldMachines(), isCaller)
}
