package cluster

import (
	"slices"
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func invitationFor(names ...string) *logv1.CreateTokenOp {
	return &logv1.CreateTokenOp{Hash: "hash", Kind: logv1.TokenKind_TOKEN_KIND_NODE, NodeNames: names, LifetimeMs: 60_000}
}

// inviteNames returns the hash of a new invitation.
func (s *scene) inviteNames(names ...string) string {
	return s.newToken(nil, invitationFor(names...)).Token
}

// joinWith asks for the admission of a machine whose name is its host name, and whose address follows from its key.
func (s *scene) joinWith(name, key, invitation string) *logv1.Response {
	op := &logv1.AddNodeOp{Name: name, AnyName: true, Address: key + ":1", Host: true, MaxClusterVersion: MaxClusterVersion}
	return s.requestBy(&logv1.Credential{Key: key, Token: invitation}, op)
}

func (s *scene) wantOpenNames(invitation string, names ...string) {
	s.t.Helper()
	if got := s.token(invitation).GetNodeNames(); !slices.Equal(got, names) {
		s.t.Errorf("the invitation is open for %v, want %v", got, names)
	}
}

func TestInvitationAdmitsEachNameOnce(t *testing.T) {
	s := singleNodeScene(t)
	invitation := s.inviteNames("bee", "ant", "bee")
	s.wantOpenNames(invitation, "ant", "bee")
	wantEqual(t, s.joinWith("cat", "stranger", invitation).Error.GetReason(), text.NameNotInvited.Name)

	ant := s.joinWith("ant", "first", invitation).GetNode()
	wantEqual(t, ant.GetName(), "ant")
	wantEqual(t, s.joinWith("ant", "namesake", invitation).Error.GetReason(), text.NameNotInvited.Name)

	// A lost answer is no second use.
	wantEqual(t, s.joinWith("ant", "first", invitation).GetNode().GetId(), ant.GetId())
	s.wantOpenNames(invitation, "bee")

	s.accept(&logv1.RemoveNodeOp{Name: "ant"})
	wantEqual(t, s.joinWith("ant", "reinstalled", invitation).Error.GetReason(), text.NameNotInvited.Name)

	// The invitation ends with its last name, and doesn't become one for any name.
	bee := s.joinWith("bee", "second", invitation).GetNode()
	wantEqual(t, len(s.Tokens()), 0)
	wantEqual(t, s.joinWith("bee", "second", invitation).GetNode().GetId(), bee.GetId())
	wantEqual(t, s.joinWith("cat", "stranger", invitation).Error.GetReason(), text.TokenInvalid.Name)
}

func TestNoInvitationHasTheNameOfAMember(t *testing.T) {
	s := singleNodeScene(t)
	s.refuse(invitationFor("ant", "n1"), codeExists, text.InvitedNameIsMember, "n1")

	first := s.inviteNames("ant", "bee")
	second := s.inviteNames("ant", "cat")
	s.joinWith("ant", "key", first)
	s.wantOpenNames(second, "cat")

	s.invitedNode("bee", logv1.NodeRole_NODE_ROLE_HOST)
	s.wantOpenNames(first)
}

func TestInvitedNamesAreValidated(t *testing.T) {
	for name, op := range map[string]*logv1.CreateTokenOp{
		"a capital letter": invitationFor("Ant"),
		"an empty name":    invitationFor(""),
		"too many":         invitationFor(slices.Repeat([]string{"ant"}, maxInvitedNames+1)...),
		"an API token":     edited(invitationFor("ant"), fields{"Kind": logv1.TokenKind_TOKEN_KIND_API, "Name": "ci", "Role": roleAdmin}),
	} {
		if ValidateToken(op) == nil {
			t.Errorf("%s is accepted", name)
		}
	}
}

func TestMemberRepeatsItsJoinAfterTheInvitationHasExpired(t *testing.T) {
	s := singleNodeScene(t)
	invitation := s.inviteNames("ant", "bee")
	s.joinWith("ant", "member", invitation)

	late := s.token(invitation).ExpireTime.AsTime().UnixNano() + 1
	wantEqual(t, s.CheckTokenEnd(&logv1.Credential{Key: "member", Token: invitation}, late).GetReason(), "")
	wantEqual(t, s.CheckTokenEnd(&logv1.Credential{Key: "other", Token: invitation}, late).GetReason(), text.TokenExpired.Name)
}

func TestCloneOfAJoiningMachineDoesNotBecomeTheSameNode(t *testing.T) {
	s := singleNodeScene(t)
	credential := &logv1.Credential{Key: "cloned", Token: s.inviteNames("ant", "bee")}
	wantEqual(t, s.requestBy(credential, nodeOp("ant", false, true)).GetNode().GetName(), "ant")
	wantEqual(t, s.requestBy(credential, nodeOp("bee", false, true)).Error.GetReason(), text.JoinedUnderOtherName.Name)
}

func TestEvictionOfAHostRevokesInvitationsWithNames(t *testing.T) {
	s := singleNodeScene(t)
	shared := s.inviteNames("ant", "bee")
	single := s.inviteNames()
	s.joinWith("ant", "stolen", shared)

	s.accept(&logv1.RemoveNodeOp{Name: "ant", Lost: true, Evict: true})
	wantEqual(t, s.joinWith("bee", "thief", shared).Error.GetReason(), text.TokenInvalid.Name)
	wantEqual(t, s.joinWith("cat", "new", single).GetNode().GetName(), "cat")
}
