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

func isUserID(s string) bool {
	id, err := strconv.ParseUint(s, 10, 32)
	return err == nil && strconv.FormatUint(id, 10) == s
}

func userResponse(u *logv1.User) *logv1.Response {
	return &logv1.Response{Result: &logv1.Response_User{User: u}}
}

// trustFounder gives all rights to the local users of the node that has created or restored the cluster.
func (tx *tx) trustFounder(added *logv1.Response) *logv1.Response {
	if n := added.GetNode(); n != nil {
		u := &logv1.User{Name: localPrefix + n.Name, NodeId: n.Id, Role: logv1.Role_ROLE_ADMIN, CreateTime: tx.wallTime()}
		tx.putRecord(userPrefix+u.Name, u)
	}
	return added
}

// login spends an invitation. The new key of an existing user replaces the old one.
func (tx *tx) login() *logv1.Response {
	c := tx.cmd.Credential
	if u := ownerOf[logv1.User](tx.State, c.GetKey()); u != nil { // the first answer was lost
		return userResponse(u)
	}
	t := tx.token(c.GetToken())
	if t == nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED, text.TokenInvalid)
	}
	if _, used := tx.idx.OwnerByPublicKey.Get(c.Key); used {
		return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.KeyInUse)
	}

	resp := tx.putUser(vocab.EventUserLoggedIn, &logv1.User{Name: t.Name, Role: t.Role, Key: c.Key, CreateTime: tx.wallTime()})
	if resp.Error == nil {
		tx.spendToken(c)
	}
	return resp
}

func (tx *tx) setRole(op *logv1.SetRoleOp) *logv1.Response {
	if !validRole(op.GetRole()) {
		return &logv1.Response{Error: text.Invalid("role", text.RoleInvalid)}
	}

	u := tx.User(op.Name)
	if local, ok := strings.CutPrefix(op.Name, localPrefix); ok {
		node, id, hasID := strings.Cut(local, "/")
		if n := tx.NodeByName(node); n != nil && (!hasID || isUserID(id)) {
			u = &logv1.User{Name: op.Name, NodeId: n.Id, CreateTime: tx.wallTime()}
		}
	}
	if u == nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.UserNotFound, op.Name)
	}

	u = clone(u)
	u.Role = op.Role
	return tx.putUser(vocab.EventUserChanged, u)
}

func (tx *tx) putUser(event vocab.EventType, u *logv1.User) *logv1.Response {
	if tx.User(u.Name) == nil && tx.records.Count(userPrefix, userPrefix+"\xff") >= maxUsers {
		return refuse(logv1.ErrorCode_ERROR_CODE_EXHAUSTED, text.TooManyUsers, maxUsers)
	}
	tx.putRecord(userPrefix+u.Name, u)
	if u.Role != logv1.Role_ROLE_ADMIN {
		tx.revokeTokensOf(u)
	}
	tx.addEvent(event, "", "", text.UserHasRole.With(u.Name, record.DescribeRole(u.Role)))
	return userResponse(u)
}

func (tx *tx) deleteUser(op *logv1.DeleteUserOp) *logv1.Response {
	u := tx.User(op.GetName())
	if u == nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.UserNotFound, op.GetName())
	}
	tx.deleteRecord(userPrefix + u.Name)
	tx.revokeTokensOf(u)
	tx.addEvent(vocab.EventUserRemoved, "", "", text.UserRemoved.With(u.Name))
	return userResponse(u)
}

// revokeTokensOf revokes the tokens with which a user could get lost rights back.
func (tx *tx) revokeTokensOf(u *logv1.User) {
	tx.revokeTokens(func(t *logv1.Token) bool {
		isByUser := t.Creator == u.Name
		isByLocalUser := u.NodeId != 0 && strings.HasPrefix(t.Creator, u.Name+"/") // u stands for all users of a node
		invitesUser := t.Kind == logv1.TokenKind_TOKEN_KIND_USER && t.Name == u.Name
		return isByUser || isByLocalUser || invitesUser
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
