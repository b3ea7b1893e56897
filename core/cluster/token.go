package cluster

import (
	"slices"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/member"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
)

// A token has two ends, and is refused once either has passed. Logged time can't be set back, but it stops while the
// cluster is off, so alone it would honour an invitation of one hour after a year. The wall clock covers that case.
// Only logged time deletes a token, because one server with a wrong clock would otherwise destroy all of them.

const (
	maxTokens          = 1000
	maxTokenLifetimeMs = 10 * 366 * 24 * 3600 * 1000
	// tokenClockStep is the longest pause in the log while there are tokens. A new leader continues
	// from the last logged time, so each pause delays the deadlines of tokens.
	tokenClockStep = 5 * 60 * record.Second
)

// Authority returns the cluster's CA, with its private key.
func (s *State) Authority() *logv1.Authority { return getRecord[*logv1.Authority](s, caKey) }

// setAuthority replaces the CA. All tokens are deleted, because each contains the hash of the old CA.
func (tx *tx) setAuthority(op *logv1.SetAuthorityOp) *logv1.Response {
	if op.GetAuthority() == nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_INVALID, text.OperationUnknown)
	}
	authority, err := member.ReplaceKeys(tx.Authority(), op.Authority, tx.Node, tx.index)
	if err != nil {
		return &logv1.Response{Error: err}
	}

	tx.putRecord(caKey, authority)
	tx.deleteAllTokens()
	tx.addEvent(vocab.EventAuthorityReplaced, "", "", text.AuthorityReplaced.With())
	return nil
}

// exposeKeys records the eviction of a node that has been a server. All tokens are deleted, because clients have
// sent theirs to that node.
func (tx *tx) exposeKeys(node *logv1.Node) {
	tx.exposeBackups(node.Name)

	authority := member.Evict(tx.Authority(), node, tx.index, tx.retention.Evictions)
	tx.putRecord(caKey, authority)
	tx.deleteAllTokens()
}

// token returns the unexpired token with a hash, or nil.
func (s *State) token(hash string) *logv1.Token {
	if hash == "" {
		return nil
	}

	// An expired token keeps its record until the leader collects it.
	token, _ := s.idx.TokenByHash.Get(hash)
	if token == nil || token.Deadline < s.meta.LoggedTime {
		mark.ReachIf(token != nil, "access: an expired token is used before its collection")
		return nil
	}
	return token
}

// CheckTokenEnd returns an error if a wall clock has passed the end of the token in a credential. wallTime is in Unix
// nanoseconds. A key has no end, so a wrong clock locks out neither a user nor the local admin.
func (s *State) CheckTokenEnd(credential *logv1.Credential, wallTime int64) *logv1.Error {
	token := s.token(credential.GetToken())
	if token == nil || wallTime <= token.ExpireTime.AsTime().UnixNano() {
		return nil
	}

	// A member that repeats its join needs no invitation, but still shows the one that stays for the other names.
	if hasNames(token) && s.Member(credential.Key) != nil {
		return nil
	}

	mark.Reach("access: a token has ended only by the wall clock")
	const layout = "2006-01-02 15:04:05"
	now := &timestamppb.Timestamp{Seconds: wallTime / record.Second}
	return text.Error(logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED, "", text.TokenExpired,
		token.ExpireTime.AsTime().Format(layout), now.AsTime().Format(layout))
}

// Tokens returns all tokens, in the order of their hashes.
func (s *State) Tokens() (list []*logv1.Token) {
	ascendRecords(s, tokenPrefix, "", func(t *logv1.Token) bool {
		list = append(list, t)
		return true
	})
	return list
}

func tokenPrincipal(t *logv1.Token) string { return "token/" + t.Name }

// tokenDue reports whether tokens require a log entry at a logged time.
func (s *State) tokenDue(loggedTime uint64) bool {
	isLogIdle := s.meta.LoggedTime+tokenClockStep < loggedTime
	for _, token := range s.Tokens() {
		hasExpired := token.Deadline < loggedTime
		if hasExpired || isLogIdle {
			return true
		}
	}
	return false
}

// ValidateToken returns why a token can't be created in any state.
func ValidateToken(op *logv1.CreateTokenOp) *logv1.Error {
	const minLifetimeMs = 1000
	switch {
	case op.GetKind() < logv1.TokenKind_TOKEN_KIND_NODE || op.Kind > logv1.TokenKind_TOKEN_KIND_API:
		return text.Invalid("kind", text.TokenKindInvalid)
	case op.NodeRole < 0 || op.NodeRole > logv1.NodeRole_NODE_ROLE_STANDBY:
		return text.Invalid("node_role", text.TokenKindInvalid)
	case op.LifetimeMs < minLifetimeMs || op.LifetimeMs > maxTokenLifetimeMs:
		return text.Invalid("lifetime", text.TokenLifetime)
	}

	// The invitation of a node has neither a user's role nor a user's name.
	if op.Kind == logv1.TokenKind_TOKEN_KIND_NODE {
		return validateInvitedNames(op.NodeNames)
	}
	if len(op.NodeNames) > 0 {
		return text.Invalid("node_names", text.NamesOnlyForNodes)
	}
	if !validRole(op.Role) {
		return text.Invalid("role", text.RoleInvalid)
	}
	return vmspec.ValidateDNSLabel(op.Name)
}

func (tx *tx) createToken(op *logv1.CreateTokenOp) *logv1.Response {
	if err := ValidateToken(op); err != nil {
		return &logv1.Response{Error: err}
	}
	existing := tx.Tokens()
	if len(existing) >= maxTokens {
		return refuse(logv1.ErrorCode_ERROR_CODE_EXHAUSTED, text.TooManyTokens, maxTokens)
	}

	// The name of an API token is its principal, so two tokens with one name could not be told apart.
	isNamesake := func(other *logv1.Token) bool { return other.Kind == op.Kind && other.Name == op.Name }
	if op.Kind == logv1.TokenKind_TOKEN_KIND_API && slices.ContainsFunc(existing, isNamesake) {
		return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.TokenNameInUse, op.Name)
	}
	if refusal := tx.checkNoMemberIsInvited(op.NodeNames); refusal != nil {
		return refusal
	}

	lifetime := op.LifetimeMs * record.Millisecond
	token := &logv1.Token{
		Hash:       op.Hash,
		Id:         tx.index,
		Kind:       op.Kind,
		Creator:    tx.cmd.Principal,
		Deadline:   tx.meta.LoggedTime + lifetime,
		ExpireTime: tx.timeAfter(int64(lifetime)),
		LifetimeMs: op.LifetimeMs,
	}
	if op.Kind == logv1.TokenKind_TOKEN_KIND_NODE {
		token.NodeNames = slices.Compact(slices.Sorted(slices.Values(op.NodeNames)))
		token.NodeRole = tx.invitedRole(op.NodeRole, token.NodeNames)
	} else {
		token.Name = op.Name
		token.Role = op.Role
	}

	// The holder of a token could otherwise keep its rights permanently, by creating the next one in time.
	if parent := tx.token(tx.cmd.Credential.GetToken()); parent != nil {
		token.Deadline = min(token.Deadline, parent.Deadline)
		token.LifetimeMs = (token.Deadline - tx.meta.LoggedTime) / record.Millisecond
		if token.ExpireTime.AsTime().After(parent.ExpireTime.AsTime()) {
			token.ExpireTime = parent.ExpireTime
		}
	}

	tx.putRecord(tokenPrefix+token.Hash, token)
	tx.addEvent(vocab.EventTokenCreated, "", "", record.DescribeToken(token))
	return &logv1.Response{Result: &logv1.Response_Token{Token: token}}
}

func (tx *tx) deleteToken(op *logv1.DeleteTokenOp) *logv1.Response {
	deleted := tx.revokeTokens(func(t *logv1.Token) bool { return t.Id == op.GetId() })
	if len(deleted) == 0 {
		return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.TokenNotFound, op.GetId())
	}

	token := deleted[0]
	tx.addEvent(vocab.EventTokenRevoked, "", "", record.DescribeToken(token))
	return &logv1.Response{Result: &logv1.Response_Token{Token: token}}
}

func (tx *tx) deleteAllTokens() {
	tx.deleteTokens(func(*logv1.Token) bool { return true })
}

// spendToken deletes the invitation in a credential, unless that has names: see withdrawName.
func (tx *tx) spendToken(c *logv1.Credential) {
	if token := tx.token(c.Token); token != nil && !hasNames(token) {
		tx.deleteRecord(tokenPrefix + c.Token)
	}
}

func (tx *tx) deleteTokens(matches func(*logv1.Token) bool) (deleted []*logv1.Token) {
	for _, t := range tx.Tokens() {
		if matches(t) {
			tx.deleteRecord(tokenPrefix + t.Hash)
			deleted = append(deleted, t)
		}
	}
	return deleted
}

// revokeTokens deletes the matching tokens and returns them. Tokens that were created with them are deleted too.
func (tx *tx) revokeTokens(matches func(*logv1.Token) bool) []*logv1.Token {
	deleted := tx.deleteTokens(matches)
	for _, parent := range deleted {
		if parent.Kind == logv1.TokenKind_TOKEN_KIND_API {
			tx.revokeTokens(func(t *logv1.Token) bool { return t.Creator == tokenPrincipal(parent) })
		}
	}
	return deleted
}
