package cluster

import (
	"slices"

	"github.com/blixard/blixard/core/member"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

const (
	maxTokens          = 1000
	maxTokenLifetimeMs = 10 * 366 * 24 * 3600 * 1000
	// tokenClockStep is the longest pause in the log while there are tokens. A new leader continues
	// from the last logged time, so each pause can extend the life of tokens.
	tokenClockStep = 5 * 60 * record.Second
)

// Authority returns the cluster's CA, with its private key.
func (s *State) Authority() *logv1.Authority { return getRecord[*logv1.Authority](s, caKey) }

// setAuthority replaces the CA. Each token contains the hash of the old one.
func (tx *tx) setAuthority(op *logv1.SetAuthorityOp) *logv1.Response {
	if op.GetAuthority() == nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_INVALID, text.OperationUnknown)
	}
	a, err := member.ReplaceKeys(tx.Authority(), op.Authority, tx.Node, tx.index)
	if err != nil {
		return &logv1.Response{Error: err}
	}
	tx.putRecord(caKey, a)
	tx.deleteTokens(func(*logv1.Token) bool { return true })
	tx.addEvent(vocab.EventAuthorityReplaced, "", "", text.AuthorityReplaced.With())
	return nil
}

// exposeKeys records the eviction of a node that has been a server. Clients have sent it their tokens.
func (tx *tx) exposeKeys(n *logv1.Node) {
	tx.putRecord(caKey, member.Evict(tx.Authority(), n, tx.index, tx.retention.Evictions))
	tx.deleteTokens(func(*logv1.Token) bool { return true })
}

// token returns the unexpired token with a hash, or nil.
func (s *State) token(hash string) *logv1.Token {
	if t, _ := s.idx.TokenByHash.Get(hash); hash != "" && t != nil && t.Deadline >= s.meta.LoggedTime {
		return t
	}
	return nil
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
	return slices.ContainsFunc(s.Tokens(), func(t *logv1.Token) bool {
		return min(t.Deadline, s.meta.LoggedTime+tokenClockStep) < loggedTime
	})
}

// ValidateToken returns why a token can't be created in any state.
func ValidateToken(op *logv1.CreateTokenOp) *logv1.Error {
	switch {
	case op.GetKind() < logv1.TokenKind_TOKEN_KIND_NODE || op.Kind > logv1.TokenKind_TOKEN_KIND_API:
		return text.Invalid("kind", text.TokenKindInvalid)
	case op.NodeRole < 0 || op.NodeRole > logv1.NodeRole_NODE_ROLE_STANDBY:
		return text.Invalid("node_role", text.TokenKindInvalid)
	case op.LifetimeMs < 1000 || op.LifetimeMs > maxTokenLifetimeMs:
		return text.Invalid("lifetime", text.TokenLifetime)
	case op.Kind == logv1.TokenKind_TOKEN_KIND_NODE:
		return nil
	case !validRole(op.Role):
		return text.Invalid("role", text.RoleInvalid)
	}
	return vmspec.ValidateDNSLabel(op.Name)
}

func (tx *tx) createToken(op *logv1.CreateTokenOp) *logv1.Response {
	if err := ValidateToken(op); err != nil {
		return &logv1.Response{Error: err}
	}
	all := tx.Tokens()
	if len(all) >= maxTokens {
		return refuse(logv1.ErrorCode_ERROR_CODE_EXHAUSTED, text.TooManyTokens, maxTokens)
	}
	isNamesake := func(t *logv1.Token) bool { return t.Kind == op.Kind && t.Name == op.Name }
	if op.Kind == logv1.TokenKind_TOKEN_KIND_API && slices.ContainsFunc(all, isNamesake) {
		return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.TokenNameInUse, op.Name)
	}

	lifetime := op.LifetimeMs * record.Millisecond
	t := &logv1.Token{
		Hash: op.Hash, Id: tx.index, Kind: op.Kind, Creator: tx.cmd.Principal,
		Deadline: tx.meta.LoggedTime + lifetime, ExpireTime: tx.timeBefore(-int64(lifetime)),
	}
	if op.Kind == logv1.TokenKind_TOKEN_KIND_NODE {
		t.NodeRole = tx.Voting().InvitedRole(op.NodeRole)
	} else {
		t.Name = op.Name
		t.Role = op.Role
	}

	tx.putRecord(tokenPrefix+t.Hash, t)
	tx.addEvent(vocab.EventTokenCreated, "", "", record.DescribeToken(t))
	return &logv1.Response{Result: &logv1.Response_Token{Token: t}}
}

func (tx *tx) deleteToken(op *logv1.DeleteTokenOp) *logv1.Response {
	deleted := tx.revokeTokens(func(t *logv1.Token) bool { return t.Id == op.GetId() })
	if len(deleted) == 0 {
		return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.TokenNotFound, op.GetId())
	}
	tx.addEvent(vocab.EventTokenRevoked, "", "", record.DescribeToken(deleted[0]))
	return &logv1.Response{Result: &logv1.Response_Token{Token: deleted[0]}}
}

func (tx *tx) spendToken(c *logv1.Credential) {
	tx.deleteRecord(tokenPrefix + c.Token)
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
