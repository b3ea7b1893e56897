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
	NamedOnce     = "an invitation with names admits only those, and each once"
	EndsInTime    = "a token ends at the time that is shown, and no later than its creator"
	OnlyMembers   = "what is removed or unknown does not act"
	OnlyRestorer  = "only the restoring user acts before the review"
	KeysUnknown   = "an evicted server does not get the new keys"
)

const (
	noRole    = logv1.Role(0) // of a stranger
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

// OnAnswer checks the answer to a command in the newest entry, and follows an accepted one. wallTime is that of the entry.
func (m *rightsModel) OnAnswer(before newest.Records, cmd *logv1.Command, resp *logv1.Response, wallTime int64) {
	if cmd.Credential != nil && resp.Error.GetCode() != logv1.ErrorCode_ERROR_CODE_REQUEST_ID_EXPIRED {
		m.check(before, cmd, resp.Error, wallTime)
	}
	if resp.Error != nil {
		return
	}

	switch op := newest.OpOf(cmd).(type) {
	case *logv1.CreateTokenOp:
		m.onNewToken(cmd, resp, wallTime)
	case *logv1.DeleteTokenOp:
		m.revoke(before, func(t *logv1.Token) bool { return t.Id == op.Id })
	case *logv1.SetAuthorityOp:
		m.onNewKeys(op)
	case *logv1.RemoveNodeOp:
		m.onRemoval(before, op, resp.Revision)
	case *logv1.LoginOp:
		invitation := m.token(cmd.Credential.Token)
		delete(m.tokens, invitation.GetHash())
		m.setUser(before, invitation.GetName(), cmd.Credential.Key, invitation.GetRole())
	case *logv1.ReviewAccessOp:
		m.awaitsReview = false
	case *logv1.AddNodeOp, *logv1.ReadmitOp:
		m.onAdmission(before, cmd, resp.GetNode())
	case *logv1.SetRoleOp:
		m.setUser(before, op.Name, m.users[op.Name].GetKey(), op.Role)
	case *logv1.DeleteUserOp:
		m.setUser(before, op.Name, "", noRole)
	}
}

// onNewToken records a token, and checks both of its ends.
func (m *rightsModel) onNewToken(cmd *logv1.Command, resp *logv1.Response, wallTime int64) {
	op := cmd.GetCreateToken()
	lifetime := op.LifetimeMs * nanosPerMs
	deadline := m.w.Newest.Meta.LoggedTime + lifetime
	end := wallTime + int64(lifetime)
	if parent := m.token(cmd.Credential.GetToken()); parent != nil {
		deadline = min(deadline, parent.Deadline)
		end = min(end, nanos(parent.ExpireTime))
	}

	created := resp.GetToken()
	if created.GetDeadline() != deadline || nanos(created.GetExpireTime()) != end {
		m.w.FailRun(EndsInTime, "%v should end at the logged time %d, and at the wall time %d", created, deadline, end)
	}

	m.tokens[op.Hash] = &logv1.Token{
		Hash:       op.Hash,
		Id:         resp.Revision,
		Kind:       op.Kind,
		Name:       op.Name,
		Role:       op.Role,
		NodeNames:  slices.Clone(op.NodeNames),
		Creator:    cmd.Principal,
		Deadline:   deadline,
		ExpireTime: created.GetExpireTime(),
	}
}

// onAdmission checks the name of an admitted node, and spends that name and an invitation without names.
func (m *rightsModel) onAdmission(before newest.Records, cmd *logv1.Command, node *logv1.Node) {
	member := memberWithKey(before, cmd.Credential.GetKey())
	if member != nil && node.Id != member.Id {
		m.w.FailRun(SpentOnce, "the key of the member %s is admitted again, as %s", member.Name, node.Name)
	}
	if member != nil && cmd.GetAddNode() != nil { // a repetition spends nothing, so it must gain nothing
		if node.Server != 0 && member.Server == 0 {
			m.w.FailRun(WithinRights, "the host %s becomes a server by repeating its join", member.Name)
		}
		return
	}

	invitation := m.token(cmd.Credential.GetToken())
	if len(invitation.GetNodeNames()) == 0 {
		delete(m.tokens, cmd.Credential.GetToken())
	} else if member == nil && !slices.Contains(invitation.NodeNames, node.Name) {
		m.w.FailRun(NamedOnce, "%s is admitted with an invitation that is open only for %v", node.Name, invitation.NodeNames)
	}

	for hash, t := range m.tokens { // any order: each token changes alone
		if !slices.Contains(t.NodeNames, node.Name) {
			continue
		}
		t.NodeNames = slices.DeleteFunc(t.NodeNames, func(name string) bool { return name == node.Name })
		if len(t.NodeNames) == 0 {
			delete(m.tokens, hash)
		}
	}
}

// memberWithKey returns the node with a key, or nil if there is none or it was removed as lost.
func memberWithKey(records newest.Records, key string) (member *logv1.Node) {
	newest.Any(records, func(n *logv1.Node) bool {
		if key != "" && n.Key == key && !n.Lost {
			member = n
		}
		return member != nil
	})
	return member
}

// onNewKeys checks that the last evicted server can't have the new keys of the cluster.
func (m *rightsModel) onNewKeys(op *logv1.SetAuthorityOp) {
	clear(m.tokens)

	meta := m.w.Newest.Meta
	predatesEviction := op.Authority.Revision < m.evictedAt
	isStillInRaft := slices.Contains(meta.Voters, m.evicted) || slices.Contains(meta.Learners, m.evicted)
	if predatesEviction || isStillInRaft {
		m.w.FailRun(KeysUnknown, "keys from revision %d are accepted, and the node %d was evicted at %d",
			op.Authority.Revision, m.evicted, m.evictedAt)
	}
}

// onRemoval revokes all tokens if a server is evicted, because a server has seen them all. Any machine may have
// the invitations with names.
func (m *rightsModel) onRemoval(before newest.Records, op *logv1.RemoveNodeOp, revision uint64) {
	node := before.NodeByName(op.Name)
	wasServer := node.GetServerSince() != 0

	// A host of the backup may have been promoted since, so the first eviction of one replaces the keys (docs/spec/backup.md).
	mayHaveKeys := node.GetId() < before.Meta().Restored && m.w.Newest.Authority.GetRevision() == revision
	if op.Evict && (wasServer || mayHaveKeys) {
		m.evicted = node.Id
		m.evictedAt = revision
		clear(m.tokens)
	}
	if op.Evict && op.Lost {
		maps.DeleteFunc(m.tokens, func(_ string, t *logv1.Token) bool { return len(t.NodeNames) > 0 })
	}
}

// setUser records a user. It also revokes the tokens with which a user who is not an admin could get more rights.
func (m *rightsModel) setUser(before newest.Records, name, key string, role logv1.Role) {
	m.users[name] = &logv1.User{Key: key, Role: role}
	if role == adminRole {
		return
	}

	m.revoke(before, func(t *logv1.Token) bool {
		invitesUser := t.Kind == logv1.TokenKind_TOKEN_KIND_USER && t.Name == name
		return t.Creator == name || invitesUser
	})
}

// revoke deletes the matching tokens, and each token that was created with a deleted API token.
func (m *rightsModel) revoke(before newest.Records, matches func(*logv1.Token) bool) {
	for _, t := range world.SortedValues(m.tokens) {
		isRevoked := m.tokens[t.Hash] == nil // by the recursion for an earlier token
		isCollected := m.token(t.Hash) == nil && newest.Named[*logv1.Token](before, t.Hash) == nil
		if isRevoked || isCollected || !matches(t) {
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

// roleOf returns the role of a credential, or noRole for a stranger.
func (m *rightsModel) roleOf(before newest.Records, credential *logv1.Credential) logv1.Role {
	if t := m.token(credential.Token); t.GetKind() == apiToken {
		return t.Role
	}
	if credential.Token != "" || credential.Key == "" {
		return noRole
	}

	for _, user := range m.users { // any order: keys are unique
		if user.Key == credential.Key {
			return user.Role
		}
	}

	isServerWithKey := func(node *logv1.Node) bool { return node.Key == credential.Key && node.Server != 0 && !node.Lost }
	hasNodesKey := credential.LocalUser == "" || credential.Owner
	if hasNodesKey && newest.Any(before, isServerWithKey) {
		return adminRole // a host was promoted after its key was stolen
	}
	return noRole
}

// invitationFor has the operations that need an invitation.
var invitationFor = map[string]logv1.TokenKind{
	"login":    logv1.TokenKind_TOKEN_KIND_USER,
	"add_node": logv1.TokenKind_TOKEN_KIND_NODE,
	"readmit":  logv1.TokenKind_TOKEN_KIND_NODE,
}

// check compares the answer to a command with the rights of its credential.
func (m *rightsModel) check(before newest.Records, cmd *logv1.Command, err *logv1.Error, wallTime int64) {
	credential := cmd.Credential
	op := client.OpName(cmd)

	if m.awaitsReview && !isRestorer(before, credential) {
		if err.GetCode() != logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED {
			m.w.FailRun(OnlyRestorer, "%s is not rejected as unauthenticated: %v", op, cmd)
		}
		return
	}

	// A member whose admission has got no answer must be able to repeat it, whatever has become of its invitation.
	if add := cmd.GetAddNode(); add != nil && credential.LocalUser == "" {
		if member := memberWithKey(before, credential.Key); member != nil {
			m.checkRepeatedJoin(member, add, err)
			return
		}
	}

	if token := m.token(credential.Token); token != nil && wallTime > nanos(token.ExpireTime) {
		if !isDenial(err) {
			m.w.FailRun(EndsInTime, "%s is allowed at the wall time %d with %v", op, wallTime, token)
		}
		return
	}

	if kind := invitationFor[op]; kind != 0 {
		isOpen := m.token(credential.Token).GetKind() == kind
		isDenied := isDenial(err)
		switch {
		case !isOpen && !isDenied:
			m.w.FailRun(SpentOnce, "%s is admitted with %q, which is not an open invitation for it", credential.Key, credential.Token)
		case isOpen && isDenied:
			m.w.FailRun(RightsGranted, "%s is denied with the open invitation %q", op, credential.Token)
		case err.GetReason() == text.NameNotInvited.Name && slices.Contains(m.token(credential.Token).GetNodeNames(), err.Args[0]):
			m.w.FailRun(RightsGranted, "%s is refused, although the invitation %q is open for that name", err.Args[0], credential.Token)
		}
		return
	}

	if promise, why := checkRole(before, cmd, m.roleOf(before, credential), err); promise != "" {
		m.w.FailRun(promise, "%s %s: %v", op, why, cmd)
	}
}

// checkRepeatedJoin checks that a member is not refused for its invitation, nor for its own name, key or address.
func (m *rightsModel) checkRepeatedJoin(member *logv1.Node, op *logv1.AddNodeOp, err *logv1.Error) {
	asksForOtherName := !op.AnyName && op.Name != member.Name
	meetsItself := err.GetCode() == logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS && !asksForOtherName
	if isDenial(err) || err.GetReason() == text.NameNotInvited.Name || meetsItself {
		m.w.FailRun(RightsGranted, "%s can't repeat its join: %v", member.Name, err)
	}
}

// isRestorer reports whether a credential is that of the restoring user, who acts with the key of the only server.
func isRestorer(before newest.Records, credential *logv1.Credential) bool {
	if credential.Token != "" {
		return false
	}
	return newest.Any(before, func(n *logv1.Node) bool { return n.Key == credential.Key && n.Server != 0 })
}

func isDenial(err *logv1.Error) bool {
	return isOneOf(err.GetReason(),
		text.CallerUnknown.Name, text.TokenInvalid.Name, text.TokenExpired.Name, text.RoleTooLow.Name, text.GuardedNeedsAdmin.Name,
		text.NodesOnly.Name, text.AccessUnreviewed.Name)
}

// checkRole compares the answer to a command with the role of its caller, which is noRole for a stranger.
// It returns the broken promise and an explanation, or two empty strings.
func checkRole(before newest.Records, cmd *logv1.Command, role logv1.Role, err *logv1.Error) (promise, why string) {
	isDenied := isDenial(err)
	if role == adminRole && !isDenied {
		return "", ""
	}
	if err.GetCode() == logv1.ErrorCode_ERROR_CODE_REQUEST_ID_EXPIRED { // the id is checked before the role
		return "", ""
	}

	least, enough := neededRoles(before, cmd)
	switch {
	case isDenied && role >= enough:
		return RightsGranted, fmt.Sprintf("needs %v, and is denied with %v", enough, role)
	case !isDenied && role == noRole:
		return OnlyMembers, "is allowed for a stranger"
	case !isDenied && role < least:
		return WithinRights, fmt.Sprintf("needs %v, and is allowed with %v", least, role)
	case !isDenied && err.GetReason() != text.RequestIDFromFuture.Name:
		return checkProjects(before, cmd, err)
	}
	return "", ""
}
