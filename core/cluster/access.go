package cluster

import (
	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Principal is the owner of a credential. The zero value is a stranger.
type Principal struct {
	// Name is USER, token/NAME, node/NODE or local/NODE/UID.
	Name string
	Role logv1.Role
	// Node is set if the caller is a node that speaks for itself.
	Node *logv1.Node
}

// IsServer reports whether a node is a server, with or without a vote. The node may be nil.
func IsServer(n *logv1.Node) bool {
	return n.GetServer() != logv1.ServerState_SERVER_STATE_UNSPECIFIED
}

// NodePrincipal returns the principal of a member. A server stores the whole state, so it has all rights.
func NodePrincipal(n *logv1.Node) Principal {
	p := Principal{Name: "node/" + n.Name, Role: logv1.Role_ROLE_NONE, Node: n}
	if IsServer(n) {
		p.Role = logv1.Role_ROLE_ADMIN
	}
	return p
}

// RightsRevision returns a revision since which no user, token or role of a node has changed. Tokens may have expired.
func (s *State) RightsRevision() uint64 { return s.rightsRevision }

// ownerOf returns the node or the user that has a key.
func ownerOf[M any](s *State, key string) *M {
	at, _ := s.idx.OwnerByPublicKey.Get(key)
	r, _ := s.records.Get(at)
	m, _ := any(r.msg).(*M)
	return m
}

// Member returns the node that has a key, or nil. A node that was removed as lost is not a member, nor is one that
// waits for the review after a restore.
func (s *State) Member(key string) *logv1.Node {
	if s.IsKeySuspended(key) {
		return nil
	}
	if n := ownerOf[logv1.Node](s, key); !n.GetLost() {
		return n
	}
	return nil
}

// Principal returns the owner of a credential. A token takes precedence over a key.
func (s *State) Principal(c *logv1.Credential) Principal {
	if s.isSuspended(c) {
		return Principal{}
	}

	if c.GetToken() != "" {
		if t := s.token(c.Token); t.GetKind() == logv1.TokenKind_TOKEN_KIND_API {
			return Principal{Name: tokenPrincipal(t), Role: t.Role}
		}
		return Principal{}
	}
	if u := ownerOf[logv1.User](s, c.GetKey()); u != nil {
		return Principal{Name: u.Name, Role: u.Role}
	}

	n := s.Member(c.GetKey())
	switch {
	case n == nil:
		return Principal{}
	case c.LocalUser == "":
		return NodePrincipal(n)
	case !isUserID(c.LocalUser):
		return Principal{}
	}

	// The role of a single local user overrides the role for all local users of the node.
	p := Principal{Name: localPrefix + n.Name + "/" + c.LocalUser, Role: logv1.Role_ROLE_VIEWER}
	for _, name := range []string{localPrefix + n.Name, p.Name} {
		if u := s.User(name); u.GetNodeId() == n.Id {
			p.Role = u.Role
		}
	}
	return p
}

// Allowed returns nil if the owner of a credential has a right, and otherwise the reason.
func (s *State) Allowed(c *logv1.Credential, right access.Right) *logv1.Error {
	if s.isSuspended(c) {
		return errSuspended()
	}

	kind := s.token(c.GetToken()).GetKind()
	if right == access.Join || right == access.Login {
		if s.mayEnter(c, kind, right) {
			return nil
		}
		return text.Error(logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED, "", text.TokenInvalid)
	}

	if c.GetToken() != "" && kind != logv1.TokenKind_TOKEN_KIND_API {
		return text.Error(logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED, "", text.TokenInvalid)
	}
	return s.Principal(c).Allowed(right)
}

// mayEnter reports whether a key has the invitation for the right Join or Login, or has spent one.
func (s *State) mayEnter(c *logv1.Credential, invitation logv1.TokenKind, right access.Right) bool {
	if c.GetKey() == "" {
		return false
	}
	if right == access.Login {
		return invitation == logv1.TokenKind_TOKEN_KIND_USER || ownerOf[logv1.User](s, c.Key) != nil
	}
	return c.LocalUser == "" && (invitation == logv1.TokenKind_TOKEN_KIND_NODE || s.Member(c.Key) != nil)
}

// Allowed returns nil if the principal has a right, and otherwise the reason.
func (p Principal) Allowed(right access.Right) *logv1.Error {
	const denied = logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED
	switch {
	case p.Name == "":
		return text.Error(logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED, "", text.CallerUnknown)
	case right == access.Known, right == access.AsNode && p.Node != nil, right == access.AsServer && IsServer(p.Node):
		return nil
	case right.Role() == logv1.Role_ROLE_UNSPECIFIED:
		return text.Error(denied, "", text.NodesOnly, p.Name, string(right))
	case p.Role < right.Role():
		return text.Error(denied, "", text.RoleTooLow, p.Name, record.DescribeRole(p.Role), string(right), record.DescribeRole(right.Role()))
	}
	return nil
}

// AllowedCommand is Allowed for the right that a command requires. A command without a
// credential is a server's own: the API sets one for each request.
func (s *State) AllowedCommand(cmd *logv1.Command) *logv1.Error {
	c := cmd.GetCredential()
	if c == nil {
		return nil
	}
	if s.isSuspended(c) {
		return errSuspended()
	}
	if op := cmd.GetReadmit(); op != nil {
		if err := s.allowedReadmit(c, op); err != nil {
			return err
		}
	}

	// Only an admin may act in the session of another principal.
	for _, id := range []uint64{cmd.Session, cmd.GetSessionOp().GetId()} {
		if session := s.Session(id); session != nil && session.Owner != cmd.Principal {
			if err := s.Allowed(c, access.Administer); err != nil {
				return err
			}
		}
	}

	if s.Principal(c).Role == logv1.Role_ROLE_ADMIN {
		return s.Allowed(c, access.RightForAdmin(s, cmd))
	}
	return s.Allowed(c, access.RightFor(s, cmd))
}
