package check

import (
	"fmt"
	"maps"
	"slices"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// This file is the model of users and tokens for the checker "access". The model follows only accepted requests, and
// never takes a right from a state. A restore loses what was granted after the backup, and brings nothing back.

// The promises about access.
const (
	WithinRights  = "no right is exceeded"
	RightsGranted = "a right is not denied"
	SpentOnce     = "an invitation admits one key"
	OnlyMembers   = "what is removed or unknown does not act"
	OnlyRestorer  = "only the restoring user acts before the review"
	KeysUnknown   = "an evicted server does not get the new keys"
)

const (
	adminRole = logv1.Role_ROLE_ADMIN
	apiToken  = logv1.TokenKind_TOKEN_KIND_API
)

// rightsModel predicts who may send which request.
type rightsModel struct {
	w      *world.World
	tokens map[string]*logv1.Token // by hash
	users  map[string]*logv1.User  // by name
	// awaitsReview is set from a restore until the review.
	awaitsReview bool
	// evicted is the server that was evicted last, in the entry evictedAt.
	evicted, evictedAt uint64
}

// newRightsModel returns the model of a new world.
func newRightsModel(w *world.World) *rightsModel {
	m := &rightsModel{w: w, tokens: map[string]*logv1.Token{}, users: map[string]*logv1.User{}}
	world.Observe(w, func(world.RestoreBegun) { m.onRestore(w.Saved) })
	return m
}

// onRestore takes away the rights that a backup lacks.
func (m *rightsModel) onRestore(backup newest.Records) {
	m.awaitsReview = true
	m.evicted = 0
	m.evictedAt = 0

	// No invitation survives a restore (docs/spec/backup.md).
	maps.DeleteFunc(m.tokens, func(hash string, t *logv1.Token) bool {
		return t.Kind != apiToken || newest.Named[*logv1.Token](backup, hash) == nil
	})

	for name, user := range m.users { // any order: each user changes alone
		saved := newest.Named[*logv1.User](backup, name)
		user.Role = min(user.Role, saved.GetRole())
		if saved.GetKey() != user.Key {
			delete(m.users, name)
		}
	}
}

// OnAnswer checks the answer to a command in the newest entry, and follows an accepted one.
func (m *rightsModel) OnAnswer(before newest.Records, cmd *logv1.Command, resp *logv1.Response) {
	if cmd.Credential != nil && resp.Error.GetCode() != logv1.ErrorCode_ERROR_CODE_REQUEST_ID_EXPIRED {
		m.check(before, cmd, resp.Error)
	}
	if resp.Error != nil {
		return
	}
	switch op := newest.OpOf(cmd).(type) {
	case *logv1.CreateTokenOp:
		m.tokens[op.Hash] = &logv1.Token{
			Hash: op.Hash, Id: resp.Revision, Kind: op.Kind, Name: op.Name, Role: op.Role, Creator: cmd.Principal,
			Deadline: m.w.Newest.Meta.LoggedTime + op.LifetimeMs*1e6,
		}
	case *logv1.DeleteTokenOp:
		m.revoke(before, func(t *logv1.Token) bool { return t.Id == op.Id })
	case *logv1.SetAuthorityOp:
		clear(m.tokens)
		if meta := m.w.Newest.Meta; op.Authority.Revision < m.evictedAt || slices.Contains(slices.Concat(meta.Voters, meta.Learners), m.evicted) {
			m.w.FailRun(KeysUnknown, "keys from revision %d are accepted, and the node %d was evicted at %d", op.Authority.Revision, m.evicted, m.evictedAt)
		}
	case *logv1.RemoveNodeOp:
		n := before.NodeByName(op.Name)
		// A host of the backup may have been promoted since, so the first eviction of one replaces the keys (docs/spec/backup.md).
		mayHaveKeys := n.GetId() < before.Meta().Restored && m.w.Newest.Authority.GetRevision() == resp.Revision
		if op.Evict && (n.GetServerSince() != 0 || mayHaveKeys) { // a server has seen all tokens
			m.evicted = n.Id
			m.evictedAt = resp.Revision
			clear(m.tokens)
		}
	case *logv1.LoginOp:
		t := m.token(cmd.Credential.Token)
		delete(m.tokens, t.GetHash())
		m.setUser(before, t.GetName(), cmd.Credential.Key, t.GetRole())
	case *logv1.ReviewAccessOp:
		m.awaitsReview = false
	case *logv1.AddNodeOp, *logv1.ReadmitOp:
		delete(m.tokens, cmd.Credential.GetToken())
	case *logv1.SetRoleOp:
		m.setUser(before, op.Name, m.users[op.Name].GetKey(), op.Role)
	case *logv1.DeleteUserOp:
		m.setUser(before, op.Name, "", 0)
	}
}

// setUser also revokes the tokens with which a user who is not an admin could get more rights.
func (m *rightsModel) setUser(before newest.Records, name, key string, role logv1.Role) {
	m.users[name] = (&logv1.User{Key: key, Role: role})
	if role != adminRole {
		m.revoke(before, func(t *logv1.Token) bool {
			return t.Creator == name || t.Kind == logv1.TokenKind_TOKEN_KIND_USER && t.Name == name
		})
	}
}

// revoke deletes the matching tokens, and those that were created with them.
func (m *rightsModel) revoke(before newest.Records, matches func(*logv1.Token) bool) {
	for _, t := range world.SortedValues(m.tokens) {
		isCollected := m.token(t.Hash) == nil && newest.Named[*logv1.Token](before, t.Hash) == nil
		if m.tokens[t.Hash] == nil || isCollected || !matches(t) {
			continue
		}
		delete(m.tokens, t.Hash)
		if t.Kind == apiToken {
			m.revoke(before, func(child *logv1.Token) bool { return child.Creator == "token/"+t.Name })
		}
	}
}

// token returns the token with a hash, unless it has expired.
func (m *rightsModel) token(hash string) *logv1.Token {
	if t := m.tokens[hash]; t.GetDeadline() >= m.w.Newest.Meta.LoggedTime {
		return t
	}
	return nil
}

// roleOf returns the role of a credential, or 0 for a stranger.
func (m *rightsModel) roleOf(before newest.Records, c *logv1.Credential) logv1.Role {
	if t := m.token(c.Token); t.GetKind() == apiToken {
		return t.Role
	}
	if c.Token != "" || c.Key == "" {
		return 0
	}
	for _, u := range m.users { // any order: keys are unique
		if u.Key == c.Key {
			return u.Role
		}
	}
	if c.LocalUser == "" && newest.Any(before, func(n *logv1.Node) bool { return n.Key == c.Key && n.Server != 0 && !n.Lost }) {
		return adminRole // a host was promoted after its key was stolen
	}
	return 0
}

// invitationFor has the operations that need an invitation.
var invitationFor = map[string]logv1.TokenKind{
	"login":    logv1.TokenKind_TOKEN_KIND_USER,
	"add_node": logv1.TokenKind_TOKEN_KIND_NODE,
	"readmit":  logv1.TokenKind_TOKEN_KIND_NODE,
}

func (m *rightsModel) check(before newest.Records, cmd *logv1.Command, err *logv1.Error) {
	c := cmd.Credential
	op := client.OpName(cmd)
	isDenied := isDenial(err)

	// The restoring user acts with the key of the only server.
	isRestorer := func(n *logv1.Node) bool { return n.Key == c.Key && n.Server != 0 }
	if m.awaitsReview && (c.Token != "" || !newest.Any(before, isRestorer)) {
		if err.GetCode() != logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED {
			m.w.FailRun(OnlyRestorer, "%s is not rejected as unauthenticated: %v", op, cmd)
		}
		return
	}

	if kind := invitationFor[op]; kind != 0 {
		switch isOpen := m.token(c.Token).GetKind() == kind; {
		case !isOpen && !isDenied:
			m.w.FailRun(SpentOnce, "%s is admitted with %q, which is not an open invitation for it", c.Key, c.Token)
		case isOpen && isDenied:
			m.w.FailRun(RightsGranted, "%s is denied with the open invitation %q", op, c.Token)
		}
		return
	}
	if promise, why := checkRole(before, cmd, m.roleOf(before, c), err); promise != "" {
		m.w.FailRun(promise, "%s %s: %v", op, why, cmd)
	}
}

func isDenial(err *logv1.Error) bool {
	return slices.Contains([]string{text.CallerUnknown.Name, text.TokenInvalid.Name, text.RoleTooLow.Name, text.NodesOnly.Name, text.AccessUnreviewed.Name}, err.GetReason())
}

// checkRole compares the answer to a command with the role of its caller, which is 0 for a stranger.
// It returns the broken promise and an explanation, or two empty strings.
func checkRole(before newest.Records, cmd *logv1.Command, has logv1.Role, err *logv1.Error) (promise, why string) {
	isDenied := isDenial(err)
	if has == adminRole && !isDenied || err.GetCode() == logv1.ErrorCode_ERROR_CODE_REQUEST_ID_EXPIRED { // the id is checked first
		return "", ""
	}
	switch least, enough := needs(before, cmd); {
	case isDenied && has >= enough:
		return RightsGranted, fmt.Sprintf("needs %v, and is denied with %v", enough, has)
	case !isDenied && has == 0:
		return OnlyMembers, "is allowed for a stranger"
	case !isDenied && has < least:
		return WithinRights, fmt.Sprintf("needs %v, and is allowed with %v", least, has)
	}
	return "", ""
}
