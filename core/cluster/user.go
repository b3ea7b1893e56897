package cluster

import (
	"strconv"
	"strings"

	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

const (
	// localPrefix begins the names of callers at the Unix socket of a node.
	localPrefix = "local/"
	maxUsers    = 10_000
)

// User returns a user by name, or nil.
func (s *State) User(name string) *logv1.User { return getRecord[*logv1.User](s, userPrefix+name) }

// Users returns all users, in the order of their names.
func (s *State) Users() (list []*logv1.User) {
	ascendRecords(s, userPrefix, "", func(u *logv1.User) bool {
		list = append(list, u)
		return true
	})
	return list
}

func validRole(r logv1.Role) bool { return r >= logv1.Role_ROLE_NONE && r <= logv1.Role_ROLE_ADMIN }

// isUserID reports whether s is a Unix user id in its only spelling, so that one user can't have two records.
func isUserID(s string) bool {
	id, err := strconv.ParseUint(s, 10, 32)
	return err == nil && strconv.FormatUint(id, 10) == s
}

func userResponse(u *logv1.User) *logv1.Response {
	return &logv1.Response{Result: &logv1.Response_User{User: u}}
}

// trustFounder gives all rights to the local users of the node that has created or restored the cluster. added is the
// response to adding that node, and is returned unchanged.
func (tx *tx) trustFounder(added *logv1.Response) *logv1.Response {
	node := added.GetNode()
	if node == nil {
		return added
	}

	user := &logv1.User{
		Name:       localPrefix + node.Name,
		NodeId:     node.Id,
		Role:       logv1.Role_ROLE_ADMIN,
		CreateTime: tx.wallTime(),
	}
	tx.putRecord(userPrefix+user.Name, user)
	return added
}

// login spends an invitation. The new key of an existing user replaces the old one.
func (tx *tx) login() *logv1.Response {
	credential := tx.cmd.Credential

	// A client whose first answer was lost tries again, but its invitation is spent by then.
	if user := ownerOf[logv1.User](tx.State, credential.GetKey()); user != nil {
		return userResponse(user)
	}

	invitation := tx.token(credential.GetToken())
	if invitation == nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED, text.TokenInvalid)
	}
	if _, isInUse := tx.idx.OwnerByPublicKey.Get(credential.Key); isInUse {
		return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.KeyInUse)
	}

	user := &logv1.User{
		Name:       invitation.Name,
		Role:       invitation.Role,
		Key:        credential.Key,
		CreateTime: tx.wallTime(),
	}
	resp := tx.putUser(vocab.EventUserLoggedIn, user)
	if resp.Error == nil {
		tx.spendToken(credential)
	}
	return resp
}

func (tx *tx) setRole(op *logv1.SetRoleOp) *logv1.Response {
	if !validRole(op.GetRole()) {
		return &logv1.Response{Error: text.Invalid("role", text.RoleInvalid)}
	}

	// A local user needs no invitation, so setting the role creates the record.
	user := tx.User(op.Name)
	if node := tx.nodeOfLocalUser(op.Name); node != nil {
		user = &logv1.User{Name: op.Name, NodeId: node.Id, CreateTime: tx.wallTime()}
	}
	if user == nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.UserNotFound, op.Name)
	}

	user = clone(user)
	user.Role = op.Role
	return tx.putUser(vocab.EventUserChanged, user)
}

// nodeOfLocalUser returns the node in a name of the form local/NODE or local/NODE/ID, and otherwise nil.
func (s *State) nodeOfLocalUser(name string) *logv1.Node {
	rest, isLocal := strings.CutPrefix(name, localPrefix)
	if !isLocal {
		return nil
	}

	nodeName, id, hasID := strings.Cut(rest, "/")
	if hasID && !isUserID(id) {
		return nil
	}
	return s.NodeByName(nodeName)
}

func (tx *tx) putUser(event vocab.EventType, user *logv1.User) *logv1.Response {
	isNew := tx.User(user.Name) == nil
	if isNew && tx.userCount() >= maxUsers {
		return refuse(logv1.ErrorCode_ERROR_CODE_EXHAUSTED, text.TooManyUsers, maxUsers)
	}

	tx.putRecord(userPrefix+user.Name, user)
	if user.Role != logv1.Role_ROLE_ADMIN { // a former admin could get the role back with a token
		tx.revokeTokensOf(user)
	}
	tx.addEvent(event, "", "", text.UserHasRole.With(user.Name, record.DescribeRole(user.Role)))
	return userResponse(user)
}

func (s *State) userCount() int {
	const afterAllUsers = userPrefix + "\xff"
	return s.records.of(userPrefix).Count(userPrefix, afterAllUsers)
}

func (tx *tx) deleteUser(op *logv1.DeleteUserOp) *logv1.Response {
	user := tx.User(op.GetName())
	if user == nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.UserNotFound, op.GetName())
	}
	if tx.hasRoleWithoutRecord(user) {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.UserKeepsRole, user.Name)
	}

	tx.deleteRecord(userPrefix + user.Name)
	tx.revokeTokensOf(user)
	tx.addEvent(vocab.EventUserRemoved, "", "", text.UserRemoved.With(user.Name))
	return userResponse(user)
}

// hasRoleWithoutRecord reports whether a local user would still have a role after its removal, which may even be a higher
// one: the default on a server, or the role of all users of its node.
func (s *State) hasRoleWithoutRecord(user *logv1.User) bool {
	node := s.Node(user.NodeId)
	if node == nil {
		return false
	}

	allUsers := s.User(localPrefix + node.Name)
	inheritsRole := allUsers.GetName() != user.Name && allUsers.GetRole() > logv1.Role_ROLE_NONE
	return IsServer(node) || inheritsRole
}

// revokeTokensOf revokes the tokens with which a user could get lost rights back.
func (tx *tx) revokeTokensOf(user *logv1.User) {
	tx.revokeTokens(func(token *logv1.Token) bool {
		isByUser := token.Creator == user.Name
		invitesUser := token.Kind == logv1.TokenKind_TOKEN_KIND_USER && token.Name == user.Name

		// The user local/NODE stands for each local/NODE/ID.
		isByLocalUser := user.NodeId != 0 && strings.HasPrefix(token.Creator, user.Name+"/")
		return isByUser || invitesUser || isByLocalUser
	})
}

// ActsAtNode reports whether a principal is the node with a name, or one of its local users.
func ActsAtNode(principal, node string) bool {
	return principal == "node/"+node || strings.HasPrefix(principal, localPrefix+node+"/")
}

// deleteLocalUsers deletes the roles at a removed node. Their tokens are used on other machines,
// so only loseNode revokes them.
func (tx *tx) deleteLocalUsers(node uint64) {
	for u := range Find[*logv1.User](tx.State, "", index.OnNode(node)) {
		tx.deleteRecord(userPrefix + u.Name)
	}
}
