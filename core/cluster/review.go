package cluster

import (
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// A backup has the users, tokens and nodes that were revoked after it, and nothing shows which they are. So a
// restored cluster accepts only the restoring user and the first server, until that user has reviewed the list.

// rootUser is the id of a local user who can read the key of its node.
const rootUser = "0"

// AwaitsReview reports whether the cluster was restored, and its users, tokens and nodes are not reviewed yet.
func (s *State) AwaitsReview() bool {
	recovery := s.meta.GetRecovery()
	return recovery != nil && !recovery.Reviewed
}

// IsKeySuspended reports whether the owner of a key must wait for the review.
func (s *State) IsKeySuspended(key string) bool {
	return s.AwaitsReview() && key != s.meta.Recovery.Restorer.GetKey()
}

// isSuspended reports whether the owner of a credential must wait for the review.
func (s *State) isSuspended(credential *logv1.Credential) bool {
	if !s.AwaitsReview() {
		return false
	}

	// The restoring user has a key or is local, and any token may have been revoked after the backup.
	if credential.GetToken() != "" {
		return true
	}
	if s.IsKeySuspended(credential.GetKey()) {
		return true
	}

	// Root can read the key of its node, so suspending root would protect nothing.
	user := credential.GetLocalUser()
	if user == "" || user == rootUser {
		return false
	}
	return user != s.meta.Recovery.Restorer.GetLocalUser()
}

// errSuspended is also the answer to strangers, so that it doesn't show which credentials the backup has.
func errSuspended() *logv1.Error {
	return text.Error(logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED, "", text.AccessUnreviewed)
}

// suspendAccess records who has restored the cluster. The first server must be a member already.
func (tx *tx) suspendAccess(op *logv1.RestoreOp) {
	recovery := tx.editRecovery()
	recovery.Restorer = &logv1.Credential{Key: op.Node.GetKey(), LocalUser: op.LocalUser}
	recovery.Proof = op.Proof

	// The backup may give this user a lower role than trustFounder does, and the cluster would then have no admin.
	restorer := localPrefix + tx.Member(op.Node.GetKey()).GetName() + "/" + op.LocalUser
	if tx.User(restorer) != nil {
		tx.deleteRecord(userPrefix + restorer)
	}
}

// reviewAccess lets the remaining users, tokens and nodes of the backup work again.
func (tx *tx) reviewAccess() *logv1.Response {
	if !tx.AwaitsReview() {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.NothingToReview)
	}

	tx.editRecovery().Reviewed = true
	tx.rightsRevision = tx.index
	tx.addEvent(vocab.EventAccessReviewed, "", "", text.AccessReviewed.With())
	return &logv1.Response{}
}
