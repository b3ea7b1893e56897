package cluster

import (
	"testing"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

var restoringUser = &logv1.Credential{Key: "key-of-heir", LocalUser: "1000"}

// restoredByUser returns the cluster that restoringUser has restored on a new machine.
func (s *scene) restoredByUser() *scene {
	return s.restored(fields{"Node.Key": restoringUser.Key, "LocalUser": restoringUser.LocalUser})
}

func (s *scene) newAdminToken() *logv1.Credential {
	return s.newToken(nil, &logv1.CreateTokenOp{Kind: logv1.TokenKind_TOKEN_KIND_API, Name: "ci", Role: roleAdmin})
}

func TestOnlyRestoringUserHasAccessBeforeReview(t *testing.T) {
	old := newScene(t)
	host := old.invitedNode("ant", logv1.NodeRole_NODE_ROLE_HOST)
	suspended := map[string]*logv1.Credential{
		"an admin":                         old.newUser("ann", roleAdmin),
		"a token":                          old.newAdminToken(),
		"a host":                           {Key: host.Key},
		"root on that host":                {Key: host.Key, LocalUser: "0"},
		"another user of the first server": {Key: restoringUser.Key, LocalUser: "1001"},
	}

	s := old.restoredByUser()
	for name, c := range suspended {
		for _, right := range []access.Right{access.Known, access.View, access.Join, access.Login, access.AsNode} {
			if err := s.Allowed(c, right); err.GetReason() != text.AccessUnreviewed.Name {
				t.Errorf("%s asks for the right %s: %v", name, right, err)
			}
		}
		if s.requestBy(c, &logv1.ReviewAccessOp{}).Error == nil {
			t.Errorf("%s has reviewed its own access", name)
		}
	}
	if s.Member(host.Key) != nil {
		t.Error("the host is a member, and so may get tickets and secrets")
	}

	wantAccepted(t, s.requestBy(restoringUser, &logv1.ReviewAccessOp{}))
	for name, c := range suspended {
		if err := s.Allowed(c, access.Known); err != nil {
			t.Errorf("%s after the review: %v", name, err)
		}
	}
}

func TestRevocationIsRepeatedBeforeReview(t *testing.T) {
	old := newScene(t)
	ann := old.newUser("ann", roleAdmin)
	token := old.newAdminToken()

	s := old.restoredByUser()
	wantAccepted(t, s.requestBy(restoringUser, &logv1.SetRoleOp{Name: "ann", Role: logv1.Role_ROLE_VIEWER}))
	wantAccepted(t, s.requestBy(restoringUser, &logv1.DeleteTokenOp{Id: s.token(token.Token).Id}))
	wantAccepted(t, s.requestBy(restoringUser, &logv1.ReviewAccessOp{}))

	wantEqual(t, s.Principal(ann).Role, logv1.Role_ROLE_VIEWER)
	wantEqual(t, s.Allowed(token, access.View).GetReason(), text.TokenInvalid.Name)
}

func TestSecondRestoreNeedsAnotherReview(t *testing.T) {
	first := newScene(t).restoredByUser()
	first.accept(&logv1.ReviewAccessOp{})

	second := first.restored(fields{"NodeId": first.id("heir"), "Node.Key": restoringUser.Key, "LocalUser": "0"})
	wantEqual(t, second.Allowed(restoringUser, access.View).GetReason(), text.AccessUnreviewed.Name)
}

func TestRestoringUserIsAdminWhateverTheBackupHas(t *testing.T) {
	old := newScene(t)
	server := old.invitedNode("heir", logv1.NodeRole_NODE_ROLE_SERVER)
	old.accept(&logv1.SetRoleOp{Name: "local/heir/1000", Role: logv1.Role_ROLE_NONE})

	s := old.restored(fields{"NodeId": server.Id, "Node.Key": server.Key, "LocalUser": "1000"})
	wantEqual(t, s.Principal(&logv1.Credential{Key: server.Key, LocalUser: "1000"}).Role, roleAdmin)
}

func TestInvitationReadmitsOnlyMachinesThatTheClusterLacks(t *testing.T) {
	old := newScene(t)
	member := old.invitedNode("member", logv1.NodeRole_NODE_ROLE_HOST)
	removed := old.invitedNode("removed", logv1.NodeRole_NODE_ROLE_HOST)
	server := old.accept(&logv1.AddNodeOp{Name: "plain", Address: "plain:1", Server: true, MaxClusterVersion: MaxClusterVersion, Key: "plain"}).GetNode()
	laterID := old.index + 5

	restored := old.restoredByUser()
	restored.accept(&logv1.RemoveNodeOp{Name: "removed", Lost: true})
	restored.accept(&logv1.ReviewAccessOp{})
	invitation := restored.newToken(nil, &logv1.CreateTokenOp{Kind: logv1.TokenKind_TOKEN_KIND_NODE}).Token

	for name, c := range map[string]struct {
		id           uint64
		key, token   string
		isOnlyServer bool
		refusal      *text.Template
	}{
		"a later host":                       {id: laterID, key: "later", token: invitation},
		"a later host without an invitation": {id: laterID, key: "later", refusal: text.RejoinUnknown},
		"a later host with a wrong token":    {id: laterID, key: "later", token: "guess", refusal: text.TokenInvalid},
		"a server that is not a host":        {id: server.Id, key: server.Key, token: invitation, isOnlyServer: true},
		"a stranger as that server":          {id: server.Id, key: "later", token: invitation, isOnlyServer: true, refusal: text.RejoinUnknown},
		"a stranger as a member":             {id: member.Id, key: "later", token: invitation, refusal: text.RejoinUnknown},
		"a removed host":                     {id: removed.Id, key: removed.Key, token: invitation, refusal: text.RejoinUnknown},
		"the id of a future node":            {id: restored.index + 9, key: "later", token: invitation, refusal: text.RejoinUnknown},
	} {
		t.Run(name, func(t *testing.T) {
			s := restored.fork()
			node := &logv1.AddNodeOp{Name: "back", Address: "back:1", Server: c.isOnlyServer, Host: !c.isOnlyServer, MaxClusterVersion: MaxClusterVersion}
			op := &logv1.ReadmitOp{NodeId: c.id, Generation: 7, Node: node}
			caller := &logv1.Credential{Key: c.key, Token: c.token}

			resp := s.requestBy(caller, op)
			if c.refusal != nil {
				wantEqual(t, resp.Error.GetReason(), c.refusal.Name)
				return
			}
			wantAccepted(t, resp)
			wantEqual(t, s.Member(c.key).GetId(), c.id)
			wantEqual(t, s.Node(c.id).Host.GetInventoryPending(), node.Host)
			if s.token(invitation) != nil {
				t.Error("the invitation is not spent")
			}

			// The first answer may be lost.
			wantAccepted(t, s.requestBy(caller, op))
		})
	}
}
