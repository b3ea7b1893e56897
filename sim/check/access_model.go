package check

import (
	"fmt"
	"maps"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// This file is the model of users and tokens for the checker "access". The model follows only accepted requests, and
// never reads these records from a state. At a restore, it returns to its own version at the revision of the backup.

// The promises about access.
const (
	WithinRights  = "no right is exceeded"
	RightsGranted = "a right is not denied"
	SpentOnce     = "an invitation admits one key"
	OnlyMembers   = "what is removed or unknown does not act"
	KeysUnknown   = "an evicted server does not get the new keys"
)

const (
	adminRole = logv1.Role_ROLE_ADMIN
	apiToken  = logv1.TokenKind_TOKEN_KIND_API
)

// rightsModel predicts who may send which request.
type rightsModel struct {
	w *world.World
	rightsVersion
	earlier []rightsVersion // each is valid until the index of the next
	// evicted is the server that was evicted last, in the entry evictedAt.
	evicted, evictedAt uint64
}

type rightsVersion struct {
	index  uint64
	tokens map[string]*logv1.Token // by hash
	users  map[string]*logv1.User  // by name
}

// newRightsModel returns the model of a new world.
func newRightsModel(w *world.World) *rightsModel {
	m := &rightsModel{w: w, rightsVersion: rightsVersion{0, map[string]*logv1.Token{}, map[string]*logv1.User{}}}
	world.Observe(w, func(world.RestoreBegun) {
		for m.index > w.Backup.Revision() {
			m.rightsVersion, m.earlier = m.earlier[len(m.earlier)-1], m.earlier[:len(m.earlier)-1]
		}
		m.evicted, m.evictedAt = 0, 0
		maps.DeleteFunc(m.tokens, func(_ string, t *logv1.Token) bool { return t.Kind != apiToken }) // docs/spec/backup.md
	})
	return m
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
		m.next().tokens[op.Hash] = &logv1.Token{
			Hash: op.Hash, Id: resp.Revision, Kind: op.Kind, Name: op.Name, Role: op.Role, Creator: cmd.Principal,
			Deadline: m.w.Newest.Meta.LoggedTime + op.LifetimeMs*1e6,
		}
	case *logv1.DeleteTokenOp:
		m.next().revoke(before, func(t *logv1.Token) bool { return t.Id == op.Id })
	case *logv1.SetAuthorityOp:
		clear(m.next().tokens)
		if meta := m.w.Newest.Meta; op.Authority.Revision < m.evictedAt || slices.Contains(slices.Concat(meta.Voters, meta.Learners), m.evicted) {
			m.w.FailRun(KeysUnknown, "keys from revision %d are accepted, and the node %d was evicted at %d", op.Authority.Revision, m.evicted, m.evictedAt)
		}
	case *logv1.RemoveNodeOp:
		n := before.NodeByName(op.Name)
		// A host of the backup may have been promoted since, so the first eviction of one replaces the keys (docs/spec/backup.md).
		mayHaveKeys := n.GetId() < before.Meta().Restored && m.w.Newest.Authority.GetRevision() == resp.Revision
		if op.Evict && (n.GetServerSince() != 0 || mayHaveKeys) { // a server has seen all tokens
			m.evicted, m.evictedAt = n.Id, resp.Revision
			clear(m.next().tokens)
		}
	case *logv1.LoginOp:
		t := m.token(cmd.Credential.Token)
		delete(m.next().tokens, t.GetHash())
		m.setUser(before, t.GetName(), cmd.Credential.Key, t.GetRole())
	case *logv1.AddNodeOp:
		delete(m.next().tokens, cmd.Credential.GetToken())
	case *logv1.SetRoleOp:
		m.next().setUser(before, op.Name, m.users[op.Name].GetKey(), op.Role)
	case *logv1.DeleteUserOp:
		m.next().setUser(before, op.Name, "", 0)
	}
}

// next begins the version of the newest entry.
func (m *rightsModel) next() *rightsModel {
	m.earlier = append(m.earlier, m.rightsVersion)
	m.rightsVersion = rightsVersion{m.w.Newest.Index, maps.Clone(m.tokens), maps.Clone(m.users)}
	return m
}

// setUser also revokes the tokens with which a user who is not an admin could get more rights.
func (m *rightsModel) setUser(before newest.Records, name, key string, role logv1.Role) {
	if m.users[name] = (&logv1.User{Key: key, Role: role}); role != adminRole {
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
		if delete(m.tokens, t.Hash); t.Kind == apiToken {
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

func (m *rightsModel) check(before newest.Records, cmd *logv1.Command, err *logv1.Error) {
	c, op := cmd.Credential, client.OpName(cmd)
	isDenied := isDenial(err)
	if kind := map[string]logv1.TokenKind{"login": logv1.TokenKind_TOKEN_KIND_USER, "add_node": logv1.TokenKind_TOKEN_KIND_NODE}[op]; kind != 0 {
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
	return slices.Contains([]string{"CallerUnknown", "TokenInvalid", "RoleTooLow", "NodesOnly"}, err.GetReason())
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
