package cluster

import (
	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/mark"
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

// ownerOf returns the node or the user that has a key. The result is nil if the key's owner is not of type M.
func ownerOf[M any](s *State, key string) *M {
	recordKey, _ := s.idx.OwnerByPublicKey.Get(key)
	stored, _ := s.records.of(recordKey).Get(recordKey)
	owner, _ := any(stored.msg).(*M)
	return owner
}

// Member returns the node that has a key, or nil. A node that was removed as lost is not a member, nor is one that
// waits for the review after a restore.
func (s *State) Member(key string) *logv1.Node {
	if s.IsKeySuspended(key) {
		return nil
	}

	node := ownerOf[logv1.Node](s, key)
	if node.GetLost() {
		return nil
	}
	return node
}

// Principal returns the owner of a credential, or the zero value for a stranger. A token takes precedence over a key.
func (s *State) Principal(credential *logv1.Credential) Principal {
	if s.isSuspended(credential) {
		return Principal{}
	}

	if credential.GetToken() != "" {
		token := s.token(credential.Token)
		if token.GetKind() != logv1.TokenKind_TOKEN_KIND_API { // an invitation only allows a join or a login
			return Principal{}
		}
		return Principal{Name: tokenPrincipal(token), Role: token.Role}
	}

	if user := ownerOf[logv1.User](s, credential.GetKey()); user != nil {
		return Principal{Name: user.Name, Role: user.Role}
	}

	node := s.Member(credential.GetKey())
	if node == nil {
		return Principal{}
	}
	if credential.LocalUser == "" {
		return NodePrincipal(node)
	}
	return s.localUserPrincipal(node, credential)
}

// isRestricted reports whether a credential is not an admin's. A server's own command has none.
func (s *State) isRestricted(credential *logv1.Credential) bool {
	return credential != nil && s.Principal(credential).Role < logv1.Role_ROLE_ADMIN
}

// localUserPrincipal returns the principal of the user with a numeric id on the machine of a node.
func (s *State) localUserPrincipal(node *logv1.Node, credential *logv1.Credential) Principal {
	userID := credential.LocalUser
	if !isUserID(userID) {
		return Principal{}
	}

	allUsers := localPrefix + node.Name
	principal := Principal{Name: allUsers + "/" + userID, Role: defaultLocalRole(node, credential)}

	// The role of the single user comes last, so it overrides the role for all users of the node. The node's id
	// is compared, so that a later node with the same name doesn't inherit a role.
	for _, name := range []string{allUsers, principal.Name} {
		if user := s.User(name); user.GetNodeId() == node.Id {
			principal.Role = user.Role
		}
	}
	return principal
}

// defaultLocalRole returns the role of a local user without an assigned one.
func defaultLocalRole(node *logv1.Node, credential *logv1.Credential) logv1.Role {
	switch {
	case !IsServer(node): // a host can act as each of its users, and is not trusted with the VMs of others
		return logv1.Role_ROLE_NONE
	case credential.Owner: // can read the key of the server, which has all rights
		return logv1.Role_ROLE_ADMIN
	}
	return logv1.Role_ROLE_VIEWER
}

// Allowed returns nil if the owner of a credential has a right, and otherwise the reason.
func (s *State) Allowed(credential *logv1.Credential, right access.Right) *logv1.Error {
	if s.isSuspended(credential) {
		return errSuspended()
	}

	// A caller that joins or logs in may not be a principal yet, so its invitation decides.
	tokenKind := s.token(credential.GetToken()).GetKind()
	if right == access.Join || right == access.Login {
		if s.mayEnter(credential, tokenKind, right) {
			return nil
		}
		return text.Error(logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED, "", text.TokenInvalid)
	}

	if credential.GetToken() != "" && tokenKind != logv1.TokenKind_TOKEN_KIND_API {
		return text.Error(logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED, "", text.TokenInvalid)
	}
	return s.Principal(credential).Allowed(right)
}

// mayEnter reports whether a key has the invitation for the right Join or Login, or has spent one.
func (s *State) mayEnter(credential *logv1.Credential, invitation logv1.TokenKind, right access.Right) bool {
	if credential.GetKey() == "" {
		return false
	}
	if right == access.Login {
		return invitation == logv1.TokenKind_TOKEN_KIND_USER || ownerOf[logv1.User](s, credential.Key) != nil
	}

	// A local user has the key of its node in the credential, but can't join as that node.
	if credential.LocalUser != "" {
		return false
	}
	return invitation == logv1.TokenKind_TOKEN_KIND_NODE || s.Member(credential.Key) != nil
}

// Allowed returns nil if the principal has a right, and otherwise the reason.
func (p Principal) Allowed(right access.Right) *logv1.Error {
	const denied = logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED
	if p.Name == "" {
		return text.Error(logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED, "", text.CallerUnknown)
	}

	// These rights depend on who the caller is, and not on its role.
	switch {
	case right == access.Known:
		return nil
	case right == access.AsNode && p.Node != nil:
		return nil
	case right == access.AsServer && IsServer(p.Node):
		return nil
	}

	required := right.Role()
	if required == logv1.Role_ROLE_UNSPECIFIED { // no role has this right
		return text.Error(denied, "", text.NodesOnly, p.Name, string(right))
	}
	if p.Role < required && right == access.ReachHost {
		return text.Error(denied, "", text.GuardedNeedsAdmin, p.Name, record.DescribeRole(p.Role))
	}
	if p.Role < required {
		return text.Error(denied, "", text.RoleTooLow, p.Name, record.DescribeRole(p.Role), string(right), record.DescribeRole(required))
	}
	return nil
}

// AllowedCommand is Allowed for the right that a command requires. A command without a
// credential is a server's own: the API sets one for each request.
func (s *State) AllowedCommand(cmd *logv1.Command) *logv1.Error {
	credential := cmd.GetCredential()
	if credential == nil {
		return nil
	}
	if s.isSuspended(credential) {
		mark.Reach("access: a command has a credential that a restore has suspended")
		return errSuspended()
	}
	if err := s.CheckTokenEnd(credential, cmd.WallTime); err != nil {
		return err
	}

	if op := cmd.GetReadmit(); op != nil {
		if err := s.allowedReadmit(credential, op); err != nil {
			return err
		}
	}

	// Only an admin may act in the session of another principal.
	for _, id := range []uint64{cmd.Session, cmd.GetSessionOp().GetId()} {
		if id == 0 {
			continue
		}
		session := s.Session(id)
		if session == nil || session.Owner == cmd.Principal {
			continue
		}
		if err := s.Allowed(credential, access.Administer); err != nil {
			return err
		}
	}

	// The affected VMs can only add a right that each admin has, so they are not looked up for an admin.
	principal := s.Principal(credential)
	if principal.Role == logv1.Role_ROLE_ADMIN {
		return s.Allowed(credential, access.RightForAdmin(s, cmd))
	}
	if err := s.Allowed(credential, access.RightFor(s, cmd)); err != nil {
		return err
	}
	if err := principal.AllowedProjectClaim(access.ProjectClaimOf(s, cmd)); err != nil {
		return err
	}
	return access.CheckAdminFields(s, cmd)
}
