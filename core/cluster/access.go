package cluster

import (
	"slices"
	"strings"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Right is a kind of request that a principal may make.
type Right string

// The rights of users. docs/security.md describes them.
const (
	View       Right = "view"
	Operate    Right = "operate"
	Edit       Right = "edit"
	Exec       Right = "exec"
	ReachHost  Right = "reach-host"
	Administer Right = "administer"
)

// The rights that do not depend on a role.
const (
	// Known is the right of every principal in the state.
	Known Right = "known"
	// AsNode and AsServer are the rights of members.
	AsNode   Right = "node"
	AsServer Right = "server"
	// Join and Login are the rights of an invitation, and of the key that has spent it.
	Join  Right = "join"
	Login Right = "login"
)

// Role returns the lowest role that has the right, or 0 if no role has it.
func (r Right) Role() logv1.Role {
	switch r {
	case View:
		return logv1.Role_ROLE_VIEWER
	case Operate:
		return logv1.Role_ROLE_OPERATOR
	case Edit, Exec:
		return logv1.Role_ROLE_EDITOR
	case ReachHost, Administer:
		return logv1.Role_ROLE_ADMIN
	}
	return logv1.Role_ROLE_UNSPECIFIED
}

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

// ownerOf returns the node or the user that has a key.
func ownerOf[M any](s *State, key string) *M {
	at, _ := s.idx.OwnerByPublicKey.Get(key)
	r, _ := s.records.Get(at)
	m, _ := any(r.msg).(*M)
	return m
}

// Member returns the node that has a key, or nil. A node that was removed as lost is not a member.
func (s *State) Member(key string) *logv1.Node {
	if n := ownerOf[logv1.Node](s, key); !n.GetLost() {
		return n
	}
	return nil
}

// Principal returns the owner of a credential. A token takes precedence over a key.
func (s *State) Principal(c *logv1.Credential) Principal {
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
	p := Principal{Name: localPrefix + n.Name + "/" + c.LocalUser, Role: logv1.Role_ROLE_VIEWER}
	for _, name := range []string{localPrefix + n.Name, p.Name} {
		if u := s.User(name); u.GetNodeId() == n.Id {
			p.Role = u.Role
		}
	}
	return p
}

// Allowed returns nil if the owner of a credential has a right, and otherwise the reason.
func (s *State) Allowed(c *logv1.Credential, right Right) *logv1.Error {
	switch kind := s.token(c.GetToken()).GetKind(); {
	case right == Join && c.GetKey() != "" && c.LocalUser == "" && (kind == logv1.TokenKind_TOKEN_KIND_NODE || s.Member(c.Key) != nil):
		return nil
	case right == Login && c.GetKey() != "" && (kind == logv1.TokenKind_TOKEN_KIND_USER || ownerOf[logv1.User](s, c.Key) != nil):
		return nil
	case right == Join, right == Login, c.GetToken() != "" && kind != logv1.TokenKind_TOKEN_KIND_API:
		return text.Error(logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED, "", text.TokenInvalid)
	}
	return s.Principal(c).Allowed(right)
}

// Allowed returns nil if the principal has a right, and otherwise the reason.
func (p Principal) Allowed(right Right) *logv1.Error {
	const denied = logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED
	switch {
	case p.Name == "":
		return text.Error(logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED, "", text.CallerUnknown)
	case right == Known, right == AsNode && p.Node != nil, right == AsServer && IsServer(p.Node):
		return nil
	case right.Role() == logv1.Role_ROLE_UNSPECIFIED:
		return text.Error(denied, "", text.NodesOnly, p.Name, string(right))
	case p.Role < right.Role():
		return text.Error(denied, "", text.RoleTooLow, p.Name, roleName(p.Role), string(right), roleName(right.Role()))
	}
	return nil
}

func roleName(r logv1.Role) string { return strings.ToLower(strings.TrimPrefix(r.String(), "ROLE_")) }

// AllowedCommand is Allowed for the right that a command requires. A command without a
// credential is a server's own: the API sets one for each request.
func (s *State) AllowedCommand(cmd *logv1.Command) *logv1.Error {
	c := cmd.GetCredential()
	if c == nil {
		return nil
	}
	if op := cmd.GetReadmit(); op != nil {
		n := s.Member(c.Key)
		if n == nil || n.Id != op.NodeId {
			return text.Error(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, "", text.RejoinUnknown, op.NodeId, op.Generation)
		}
		if op.Node.GetServer() && n.ServerSince == 0 {
			return s.Allowed(c, AsServer)
		}
	}
	for _, id := range []uint64{cmd.Session, cmd.GetSessionOp().GetId()} {
		if p := s.Session(id); p != nil && p.Owner != cmd.Principal {
			if err := s.Allowed(c, Administer); err != nil {
				return err
			}
		}
	}
	return s.Allowed(c, s.requiredRight(cmd))
}

// requiredRight returns the right that a command requires. An operation that is not listed is for admins.
func (s *State) requiredRight(cmd *logv1.Command) Right {
	editing := func(specs ...*logv1.VMSpec) Right {
		if slices.ContainsFunc(specs, ReachesHost) {
			return ReachHost
		}
		return Edit
	}
	specOf := func(vm string) *logv1.VMSpec { return s.VM(vm).GetSpec() }
	switch op := cmd.Op.(type) {
	case *logv1.Command_AddNode:
		return Join
	case *logv1.Command_Login:
		return Login
	case *logv1.Command_Readmit:
		return AsNode
	case *logv1.Command_SetAddress, *logv1.Command_Announce:
		return AsServer
	case *logv1.Command_Power:
		if len(op.Power.GetNewDisks()) > 0 { // gives data up
			return editing(specOf(op.Power.Name))
		}
		return Operate
	case *logv1.Command_Pause, *logv1.Command_MigrateVm, *logv1.Command_CancelMigration, *logv1.Command_SessionOp,
		*logv1.Command_Cordon, *logv1.Command_Drain, *logv1.Command_RestoreNode:
		return Operate
	case *logv1.Command_CreateVm:
		return editing(op.CreateVm.GetSpec())
	case *logv1.Command_UpdateVm:
		return editing(op.UpdateVm.GetSpec(), specOf(op.UpdateVm.GetName()))
	case *logv1.Command_DeleteVm:
		return editing(specOf(op.DeleteVm.GetName()))
	case *logv1.Command_BuildVm:
		return ReachHost
	case *logv1.Command_RollbackVm:
		specs := []*logv1.VMSpec{specOf(op.RollbackVm.GetName())}
		for _, g := range s.History(op.RollbackVm.GetName()) {
			specs = append(specs, g.Spec)
		}
		return editing(specs...)
	case *logv1.Command_CloneSnapshot:
		return editing(s.Snapshot(op.CloneSnapshot.GetName()).GetSpec())
	case *logv1.Command_RestoreSnapshot:
		p := s.Snapshot(op.RestoreSnapshot.GetName())
		return editing(p.GetSpec(), specOf(p.GetVm()))
	case *logv1.Command_TagOnly:
		if k := op.TagOnly.GetKind(); k != logv1.Kind_KIND_NODE && k != logv1.Kind_KIND_NETWORK {
			return Edit
		}
	case *logv1.Command_CreateSnapshot, *logv1.Command_DeleteSnapshot,
		*logv1.Command_CreateVolume, *logv1.Command_GrowVolume, *logv1.Command_DeleteVolume, *logv1.Command_SetCopies, *logv1.Command_RecoverVolume,
		*logv1.Command_Tag, *logv1.Command_AddContainer, *logv1.Command_DeleteImage, *logv1.Command_SetKernel:
		return Edit
	}
	return Administer
}

// ReachesHost reports whether a VM runs programs on its host, or uses the host's files or devices.
func ReachesHost(spec *logv1.VMSpec) bool {
	return spec.GetProcess() != nil || vmspec.NixBuilt(spec) || len(spec.GetShares()) > 0 || len(spec.GetDevices()) > 0
}
