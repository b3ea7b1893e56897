package cluster

import (
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/mark"
)

// An invitation with names lets several machines share one secret, which stays in their configuration long after they
// have joined.
//
// Invariant: no invitation has the name of a member. Suppose that an admin invites n2 and n3. The entry that admits n2
// takes that name out of each invitation, and a new invitation can't name n2. If n2 loses the answer, it repeats the
// request with the key of a member, which needs no invitation. If n2 is reinstalled, or a second machine has its name,
// that machine has another key, and the invitation lacks its name. This still holds after the removal of n2, so only an
// invitation that is newer than the removal admits the name again.

// maxInvitedNames limits the names in one invitation.
const maxInvitedNames = 500

func hasNames(token *logv1.Token) bool { return len(token.GetNodeNames()) > 0 }

func validateInvitedNames(names []string) *logv1.Error {
	if len(names) > maxInvitedNames {
		return text.Invalid("node_names", text.TooMany, len(names), maxInvitedNames)
	}
	for _, name := range names {
		if err := vmspec.ValidateDNSLabel(name); err != nil {
			return err
		}
	}
	return nil
}

func (tx *tx) checkNoMemberIsInvited(names []string) *logv1.Response {
	for _, name := range names {
		if tx.NodeByName(name) != nil {
			return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.InvitedNameIsMember, name)
		}
	}
	return nil
}

// invitedRole returns the role of a new invitation for names, which may be empty.
func (tx *tx) invitedRole(asked logv1.NodeRole, names []string) logv1.NodeRole {
	// A voter that is absent today must not turn all of these machines into servers, which get the cluster's keys.
	if len(names) > 1 && asked == logv1.NodeRole_NODE_ROLE_UNSPECIFIED {
		return asked
	}
	return tx.Voting().InvitedRole(asked)
}

// checkInvitedName refuses a name that an invitation with names doesn't have.
func checkInvitedName(invitation *logv1.Token, name string) *logv1.Response {
	if !hasNames(invitation) || slices.Contains(invitation.NodeNames, name) {
		return nil
	}
	mark.Reach("access: a machine joins under a name that its invitation lacks")
	return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.NameNotInvited, name, record.DescribeInvitedNames(invitation))
}

// withdrawName takes the name of a new member out of all invitations. An invitation ends with its last name, because
// an empty list would admit any name.
func (tx *tx) withdrawName(name string) {
	for _, token := range tx.Tokens() {
		i := slices.Index(token.NodeNames, name)
		if i < 0 {
			continue
		}
		if len(token.NodeNames) == 1 {
			tx.deleteRecord(tokenPrefix + token.Hash)
			continue
		}

		token = clone(token)
		token.NodeNames = slices.Delete(token.NodeNames, i, i+1)
		tx.putRecord(tokenPrefix+token.Hash, token)
	}
}
