package cluster

import (
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

const (
	roleNone   = logv1.Role_ROLE_NONE
	roleViewer = logv1.Role_ROLE_VIEWER
	roleEditor = logv1.Role_ROLE_EDITOR
	roleAdmin  = logv1.Role_ROLE_ADMIN
)

func loginCmd(key, token string) *logv1.Command {
	return &logv1.Command{Credential: &logv1.Credential{Key: key, Token: token}, Op: commandOf(&logv1.LoginOp{}).Op}
}

func TestLocalUsersOfTheFounderAreAdmins(t *testing.T) {
	s := newScene(t)
	wantList(t, s.Users(), &logv1.User{Name: "local/server", NodeId: FirstID, Role: roleAdmin, CreateTime: s.Node(FirstID).CreateTime})
}

func TestLoginSpendsItsInvitation(t *testing.T) {
	s := newScene(t)
	nodeKey := s.invitedNode("ant", logv1.NodeRole_NODE_ROLE_HOST).Key
	op := tokenOp(userToken, "ann")
	op.Role = roleAdmin
	s.accept(op)
	s.refuse(&logv1.LoginOp{}, unauthenticated, text.TokenInvalid)
	s.refuse(loginCmd(nodeKey, op.Hash), codeExists, text.KeyInUse)
	u := s.accept(loginCmd("key", op.Hash)).GetUser()
	wantProto(t, u, &logv1.User{Name: "ann", Role: roleAdmin, Key: "key", CreateTime: s.wallTime()})
	s.wantEvents(event{"UserLoggedIn", "", "", text.UserHasRole.With("ann", "admin")})
	wantProto(t, s.ignore(loginCmd("key", op.Hash)).GetUser(), u)
	s.refuse(loginCmd("other", op.Hash), unauthenticated, text.TokenInvalid)
}

func TestRoleIsSetForUsersAndLocalCallers(t *testing.T) {
	s := equippedScene(t)
	key := s.newUser("ant", roleViewer).Key // a namesake of the host
	for _, role := range []logv1.Role{roleNone - 1, roleAdmin + 1} {
		s.refuseField(&logv1.SetRoleOp{Name: "ant", Role: role}, codeInvalid, "role", text.RoleInvalid)
	}
	for _, name := range []string{"bee", "local/cat", "local/ant/", "local/ant/x", "local/ant/010", "local/ant/4294967296"} {
		s.refuse(&logv1.SetRoleOp{Name: name, Role: roleEditor}, codeNotFound, text.UserNotFound, name)
	}
	wantFields(t, s.accept(&logv1.SetRoleOp{Name: "ant", Role: roleNone}).GetUser(), fields{"Role": roleNone, "Key": key, "NodeId": 0})
	others := s.Users()
	for _, name := range []string{"local/ant", "local/ant/4294967295"} {
		s.accept(&logv1.SetRoleOp{Name: name, Role: roleEditor})
		wantProto(t, s.User(name), &logv1.User{Name: name, NodeId: s.id("ant"), Role: roleEditor, CreateTime: s.wallTime()})
		s.wantEvents(event{"UserChanged", "", "", text.UserHasRole.With(name, "editor")})
	}
	s.fence("ant", epochFenced, epochFencedLong)
	s.loseHost("ant")
	wantList(t, s.Users(), others...)

	wantProto(t, s.accept(&logv1.DeleteUserOp{Name: "ant"}).GetUser(), others[0])
	s.wantEvents(event{"UserRemoved", "", "", text.UserRemoved.With("ant")})
	s.refuse(&logv1.DeleteUserOp{Name: "ant"}, codeNotFound, text.UserNotFound, "ant")
}

func TestUserWhoIsNoLongerAdminLosesTokens(t *testing.T) {
	for _, c := range []struct {
		op      proto.Message
		revoked []int
	}{
		{&logv1.SetRoleOp{Name: "node", Role: roleAdmin}, nil},
		{&logv1.SetRoleOp{Name: "node", Role: roleEditor}, []int{0, 1}},
		{&logv1.DeleteUserOp{Name: "node"}, []int{0, 1}},
		{&logv1.SetRoleOp{Name: "local/server", Role: roleNone}, []int{3}},
	} {
		s := newScene(t)
		s.newUser("node", roleAdmin) // the name is a prefix of the principals of nodes
		tokens := []*logv1.Token{
			s.addToken("node", apiToken, "own"), s.addToken("bob", userToken, "node"), s.addToken("node/server", apiToken, "node"),
			s.addToken("local/server/0", userToken, "cy"), s.addToken("local/server2/0", userToken, "di"),
		}
		s.accept(c.op)
		var revoked []int
		for i, token := range tokens {
			if s.token(token.Hash) == nil {
				revoked = append(revoked, i)
			}
		}
		wantValues(t, revoked, c.revoked...)
	}
}

func TestUsersAreLimited(t *testing.T) {
	s := newScene(t)
	s.known.tampered = true
	for i := range maxUsers - 2 {
		s.lastTx().putRecord(fmt.Sprint(userPrefix, i), &logv1.User{})
	}
	s.accept(&logv1.SetRoleOp{Name: "local/server/5", Role: roleViewer})
	s.accept(&logv1.SetRoleOp{Name: "local/server/5", Role: roleEditor})
	s.refuse(loginCmd("key", s.addToken("bob", userToken, "ann").Hash), codeExhausted, text.TooManyUsers, maxUsers)
}

func TestRemovalLeavesALocalUserNoRole(t *testing.T) {
	s := newScene(t)
	s.accept(&logv1.AddNodeOp{Name: "plain", Address: "plain:1", Key: "plain", Host: true, MaxClusterVersion: MaxClusterVersion})
	for _, name := range []string{"local/server/1000", "local/plain", "local/plain/1000"} {
		s.accept(&logv1.SetRoleOp{Name: name, Role: roleEditor})
	}

	for _, name := range []string{"local/server/1000", "local/server", "local/plain/1000"} {
		wantEqual(t, s.request(&logv1.DeleteUserOp{Name: name}).GetError().GetCode(), codePrecondition)
	}
	s.accept(&logv1.DeleteUserOp{Name: "local/plain"})
	s.accept(&logv1.DeleteUserOp{Name: "local/plain/1000"})
}
