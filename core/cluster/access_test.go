package cluster

import (
	"fmt"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

const (
	unauthenticated = logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED
	denied          = logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED
)

// requestBy applies a command for the owner of a credential.
func (s *scene) requestBy(c *logv1.Credential, op proto.Message) *logv1.Response {
	cmd := commandOf(op)
	cmd.Credential = c
	cmd.Principal = s.Principal(c).Name
	return s.request(cmd)
}

func (s *scene) newToken(by *logv1.Credential, op *logv1.CreateTokenOp) *logv1.Credential {
	op.Hash = fmt.Sprint("hash", s.index)
	op.LifetimeMs = 3_600_000
	if err := s.requestBy(by, op).Error; err != nil {
		panic(err)
	}
	return &logv1.Credential{Token: op.Hash}
}

func (s *scene) newUser(name string, role logv1.Role) *logv1.Credential {
	c := s.newToken(nil, &logv1.CreateTokenOp{Kind: logv1.TokenKind_TOKEN_KIND_USER, Name: name, Role: role})
	c.Key = fmt.Sprint("key", s.index)
	s.requestBy(c, &logv1.LoginOp{})
	return &logv1.Credential{Key: c.Key}
}

func (s *scene) invitedNode(name string, role logv1.NodeRole) *logv1.Node {
	c := s.newToken(nil, &logv1.CreateTokenOp{Kind: logv1.TokenKind_TOKEN_KIND_NODE, NodeRole: role})
	c.Key = fmt.Sprint("key", s.index)
	return s.requestBy(c, &logv1.AddNodeOp{Name: name, Address: name + ":1", Server: true, Host: true, MaxClusterVersion: MaxClusterVersion}).GetNode()
}

func TestStrangersViewersAndHostsChangeNothing(t *testing.T) {
	s := singleNodeScene(t)
	host := s.invitedNode("h", logv1.NodeRole_NODE_ROLE_HOST).Key
	ops := (&logv1.Command{}).ProtoReflect().Descriptor().Oneofs().ByName("op").Fields()
	// A key may repeat the request that has admitted it.
	for c, repeats := range map[*logv1.Credential]string{
		{}: "", {Key: "x"}: "", {Token: "x"}: "", {LocalUser: "0"}: "", {Key: host, LocalUser: "0"}: "",
		{Key: host}: "add_node", s.newUser("ann", logv1.Role_ROLE_VIEWER): "login",
	} {
		for i := range ops.Len() {
			cmd := &logv1.Command{Credential: c}
			name := string(ops.Get(i).Name())
			cmd.ProtoReflect().Mutable(ops.Get(i))
			if err := s.AllowedCommand(cmd); (err == nil) != (name == repeats) {
				t.Errorf("%s by %v: %v", name, c, err)
			}
		}
	}
}

func TestOnlyAdminsReachTheHost(t *testing.T) {
	s := singleNodeScene(t)
	editor := s.newUser("ann", logv1.Role_ROLE_EDITOR)
	program := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Argv: []string{"/bin/sh"}}}}
	s.request(&logv1.CreateVMOp{Name: "shell", Spec: program})
	commands := []*logv1.Command{
		{Op: &logv1.Command_UpdateVm{UpdateVm: &logv1.UpdateVMOp{Name: "shell", Merge: true, Fields: []string{"process.env"}}}},
		{Op: &logv1.Command_RollbackVm{RollbackVm: &logv1.RollbackVMOp{Name: "shell"}}},
		{Op: &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: "shell"}}},
		{Op: &logv1.Command_Power{Power: &logv1.PowerOp{Name: "shell", NewDisks: []string{"data"}}}},
	}
	for _, spec := range []*blixardv1.VMSpec{
		program, {Source: &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{}}}, {Source: &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{}}},
		{Shares: []*blixardv1.Share{{}}}, {Devices: []*blixardv1.DeviceRequest{{}}},
	} {
		commands = append(commands,
			&logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: "web", Spec: spec}}},
			&logv1.Command{Op: &logv1.Command_UpdateVm{UpdateVm: &logv1.UpdateVMOp{Name: "web", Merge: true, Spec: spec}}})
	}
	for _, cmd := range commands {
		if err := s.requestBy(editor, cmd).Error; err.GetCode() != denied {
			t.Errorf("%v: %v", cmd, err)
		}
	}
	image := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{}}}
	if err := s.AllowedCommand(&logv1.Command{Credential: editor, Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Spec: image}}}); err != nil {
		t.Error(err)
	}
}

func TestEditorGivesUpTheDataOfOrdinaryVMs(t *testing.T) {
	s := singleNodeScene(t)
	for _, cmd := range []*logv1.Command{
		{Op: &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: "web"}}},
		{Op: &logv1.Command_Power{Power: &logv1.PowerOp{Name: "web", NewDisks: []string{"data"}}}},
	} {
		if right := access.RightFor(s, cmd); right != access.Edit {
			t.Errorf("%v requires %s", cmd, right)
		}
	}
}

func TestEventsOfTokensHaveNameAndRole(t *testing.T) {
	for want, op := range map[string]*logv1.CreateTokenOp{
		"the API token ci, with the role editor":              {Kind: logv1.TokenKind_TOKEN_KIND_API, Name: "ci", Role: logv1.Role_ROLE_EDITOR},
		"an invitation for the user ann, with the role admin": {Kind: logv1.TokenKind_TOKEN_KIND_USER, Name: "ann", Role: logv1.Role_ROLE_ADMIN},
		"an invitation for a node, with the role auto":        {Kind: logv1.TokenKind_TOKEN_KIND_NODE},
		"an invitation for a node, with the role host":        {Kind: logv1.TokenKind_TOKEN_KIND_NODE, NodeRole: logv1.NodeRole_NODE_ROLE_HOST},
	} {
		s := singleNodeScene(t)
		s.newToken(nil, op)
		id := s.Revision()
		s.request(&logv1.DeleteTokenOp{Id: id})
		var got []string
		s.Events(id-1, func(e *logv1.Event) bool {
			got = append(got, e.Type, text.Sentence(e.Message))
			return true
		})
		if want = fmt.Sprintf("token %d: %s", id, want); !slices.Equal(got, []string{"TokenCreated", want, "TokenRevoked", want}) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestInvitationsDecideWhoIsAServer(t *testing.T) {
	s := singleNodeScene(t)
	const (
		auto   = logv1.NodeRole_NODE_ROLE_UNSPECIFIED
		server = logv1.NodeRole_NODE_ROLE_SERVER
		host   = logv1.NodeRole_NODE_ROLE_HOST
	)
	// The cases build on each other: each adds a node to the cluster.
	for i, c := range []struct {
		name     string
		role     logv1.NodeRole
		isServer bool
	}{
		{name: "an invited host becomes the second server", role: host, isServer: false},
		{name: "a node without a role becomes the second server", role: auto, isServer: true},
		{name: "a node without a role becomes the third server", role: auto, isServer: true},
		{name: "a node without a role becomes a fourth server", role: auto, isServer: false},
		{name: "an invited server becomes a fourth server", role: server, isServer: true},
	} {
		node := s.invitedNode(fmt.Sprint("m", i), c.role)
		wantRule(t, c.name, IsServer(node), c.isServer)
	}
	h := s.NodeByName("m0")
	for _, id := range []uint64{h.Id, s.NodeByName("m1").Id} {
		if s.AllowedCommand(&logv1.Command{Credential: &logv1.Credential{Key: h.Key}, Op: &logv1.Command_Readmit{Readmit: &logv1.ReadmitOp{NodeId: id, Node: &logv1.AddNodeOp{Server: true}}}}) == nil {
			t.Errorf("a host rejoins as the server %d", id)
		}
	}
}

func TestNamesakeInheritsNoLocalRole(t *testing.T) {
	s := singleNodeScene(t)
	old := &logv1.Credential{Key: s.invitedNode("h", logv1.NodeRole_NODE_ROLE_HOST).Key, LocalUser: "0"}
	s.request(&logv1.SetRoleOp{Name: "local/h", Role: logv1.Role_ROLE_ADMIN})
	if err := s.Allowed(old, access.Administer); err != nil {
		t.Fatal(err)
	}
	s.request(&logv1.RemoveNodeOp{Name: "h", Lost: true})
	next := &logv1.Credential{Key: s.invitedNode("h", logv1.NodeRole_NODE_ROLE_HOST).Key, LocalUser: "0"}
	was := s.Allowed(old, access.View)
	is := s.Allowed(next, access.Operate)
	if was.GetCode() != unauthenticated || is.GetCode() != denied {
		t.Errorf("the old node: %v; the new one: %v", was, is)
	}
}

func TestDemotedAdminLosesTokensAndOldKey(t *testing.T) {
	s := singleNodeScene(t)
	lost := []*logv1.Credential{s.newUser("ann", logv1.Role_ROLE_ADMIN)}
	for i, name := range []string{"first", "second"} {
		lost = append(lost, s.newToken(lost[i], &logv1.CreateTokenOp{Kind: logv1.TokenKind_TOKEN_KIND_API, Name: name, Role: logv1.Role_ROLE_ADMIN}))
	}
	s.newUser("ann", logv1.Role_ROLE_VIEWER)
	for _, c := range lost {
		if err := s.Allowed(c, access.View); err.GetCode() != unauthenticated {
			t.Errorf("%v: %v", c, err)
		}
	}
}

func TestSessionBelongsToItsCreator(t *testing.T) {
	s := singleNodeScene(t)
	ann := s.newUser("ann", logv1.Role_ROLE_EDITOR)
	bob := s.newUser("bob", logv1.Role_ROLE_EDITOR)
	id := s.requestBy(ann, &logv1.SessionOp{}).GetSession().GetId()
	for _, c := range []*logv1.Credential{bob, ann} {
		if err := s.requestBy(c, &logv1.SessionOp{Id: id, End: true}).Error; (err == nil) != (c == ann) {
			t.Errorf("%v: %v", c, err)
		}
	}
}

func TestEachCredentialHasItsNameAndRights(t *testing.T) {
	s := newScene(t)
	host := s.invitedNode("ant", logv1.NodeRole_NODE_ROLE_HOST).Key
	server := s.invitedNode("bee", logv1.NodeRole_NODE_ROLE_SERVER).Key
	s.accept(&logv1.SetRoleOp{Name: "local/ant", Role: logv1.Role_ROLE_OPERATOR})
	s.accept(&logv1.SetRoleOp{Name: "local/ant/7", Role: roleNone})
	ann := s.newUser("ann", roleAdmin).Key
	api := s.addToken("", apiToken, "ci").Hash
	forUser := s.addToken("", userToken, "bob").Hash
	forNode := s.addToken("", nodeToken, "").Hash
	s.accept(&logv1.CreateTokenOp{Kind: nodeToken, LifetimeMs: 60_000}) // an empty hash matches no credential
	const (
		editor = "known view operate edit exec"
		admin  = "known view operate edit exec reach-host administer"
	)
	for c, want := range map[*logv1.Credential]string{
		nil:                            ":",
		{Key: "new"}:                   ":",
		{Key: ann}:                     "ann: " + admin + " login",
		{Key: ann, Token: "unknown"}:   ": login",
		{Token: api}:                   "token/ci: " + editor,
		{Key: "new", Token: api}:       "token/ci: " + editor,
		{Token: forUser}:               ":",
		{Token: forNode}:               ":",
		{Key: "new", Token: forUser}:   ": login",
		{Key: "new", Token: forNode}:   ": join",
		{Key: host}:                    "node/ant: known node join",
		{Key: server}:                  "node/bee: " + admin + " node server join",
		{Key: server, LocalUser: "0"}:  "local/bee/0: known view",
		{Key: host, LocalUser: "0"}:    "local/ant/0: known view operate",
		{Key: host, LocalUser: "7"}:    "local/ant/7: known",
		{Key: host, LocalUser: "root"}: ":",
	} {
		got := s.Principal(c).Name + ":"
		for _, right := range []access.Right{access.Known, access.View, access.Operate, access.Edit, access.Exec, access.ReachHost, access.Administer, access.AsNode, access.AsServer, access.Join, access.Login} {
			if s.Allowed(c, right) == nil {
				got += " " + string(right)
			}
		}
		if got != want {
			t.Errorf("%v: got %q, want %q", c, got, want)
		}
	}
	ci := &logv1.Credential{Token: api}
	wantProto(t, s.Allowed(ci, access.ReachHost), text.Error(denied, "", text.GuardedNeedsAdmin, "token/ci", "editor"))
	wantProto(t, s.Allowed(ci, access.AsServer), text.Error(denied, "", text.NodesOnly, "token/ci", "server"))
	wantProto(t, s.Allowed(&logv1.Credential{Key: "new"}, access.View), text.Error(unauthenticated, "", text.CallerUnknown))
	for _, err := range []*logv1.Error{s.Allowed(ci, access.Join), s.Allowed(ci, access.Login), s.Allowed(&logv1.Credential{Token: forUser}, access.View)} {
		wantProto(t, err, text.Error(unauthenticated, "", text.TokenInvalid))
	}
}

func TestEachOperationRequiresItsRight(t *testing.T) {
	s := resourcesScene(t)
	share := specWithShares(&blixardv1.Share{Tag: "srv", Source: "/srv"})
	s.runVM("shares", imageSpec())
	s.takeSnapshot("before", "shares")
	s.accept(updateCmd("shares", share))
	s.runVM("shared", share)
	s.accept(updateCmd("shared", imageSpec()))
	for right, ops := range map[access.Right][]proto.Message{
		access.Operate: {
			&logv1.PowerOp{Name: "shares"}, &logv1.PauseOp{}, &logv1.MigrateVMOp{}, &logv1.CancelMigrationOp{}, &logv1.SessionOp{},
			&logv1.CordonOp{}, &logv1.DrainOp{},
		},
		access.Edit: {
			rollbackCmd("web", 0), &logv1.CloneSnapshotOp{Name: "snap"}, &logv1.RestoreSnapshotOp{Name: "snap"},
			&logv1.CreateSnapshotOp{}, &logv1.DeleteSnapshotOp{}, &logv1.CreateVolumeOp{}, &logv1.GrowVolumeOp{}, &logv1.DeleteVolumeOp{},
			&logv1.TagImageOp{}, &logv1.AddContainerOp{}, &logv1.DeleteImageOp{}, &logv1.SetKernelOp{}, &logv1.PatchTagsOp{Kind: logv1.Kind_KIND_VM},
		},
		access.ReachHost:  {&logv1.BuildVMOp{}, updateCmd("shared", imageSpec()), rollbackCmd("shared", 0), &logv1.RestoreSnapshotOp{Name: "before"}},
		access.Administer: {&logv1.PatchTagsOp{Kind: logv1.Kind_KIND_NODE}, &logv1.PatchTagsOp{Kind: logv1.Kind_KIND_NETWORK}, &logv1.SetRoleOp{}},
		access.Join:       {&logv1.ReadmitOp{}},
		access.AsServer:   {&logv1.AnnounceArtifactOp{}},
	} {
		for _, op := range ops {
			if got := access.RightFor(s, commandOf(op)); got != right {
				t.Errorf("%T{%[1]v} requires %s, want %s", op, got, right)
			}
		}
	}
}

func TestNodeRejoinsOnlyAsWhatItWas(t *testing.T) {
	s := newScene(t)
	host := s.invitedNode("ant", logv1.NodeRole_NODE_ROLE_HOST)
	server := s.invitedNode("bee", logv1.NodeRole_NODE_ROLE_SERVER)
	s.index += RestoreGap
	s.apply(&logv1.RestoreOp{Node: &logv1.AddNodeOp{Name: "new", Address: "new:1", Server: true, MaxClusterVersion: MaxClusterVersion}})
	s.accept(&logv1.ReviewAccessOp{})
	rejoin := func(key string, id uint64, asServer bool) *logv1.Error {
		op := &logv1.ReadmitOp{NodeId: id, Generation: 7, Node: &logv1.AddNodeOp{Server: asServer, Host: true}}
		return s.AllowedCommand(&logv1.Command{Credential: &logv1.Credential{Key: key}, Op: commandOf(op).Op})
	}
	wantEqual(t, rejoin(host.Key, host.Id, false), nil)
	wantEqual(t, rejoin(server.Key, server.Id, true), nil)
	wantProto(t, rejoin(host.Key, host.Id, true), text.Error(denied, "", text.NodesOnly, "node/ant", "server"))
	wantProto(t, rejoin(host.Key, server.Id, false), text.Error(codeNotFound, "", text.RejoinUnknown, server.Id, 7))
}

func TestOnlyAnAdminUsesTheSessionOfAnotherUser(t *testing.T) {
	s := newScene(t)
	cmd := commandOf(volumeOp("data", 30, ""))
	cmd.Session = s.openSession()
	for _, role := range []logv1.Role{roleEditor, roleAdmin} {
		cmd.Credential = s.newUser("bob", role)
		cmd.Principal = "bob"
		wantEqual(t, s.AllowedCommand(cmd) == nil, role == roleAdmin)
	}
}

func TestLostNodeLosesItsRightsBeforeItsRecord(t *testing.T) {
	s := newScene(t)
	n := s.invitedNode("ant", logv1.NodeRole_NODE_ROLE_HOST)
	s.bootHost(n.Name)
	s.accept(createCmd("web", imageSpec()))
	s.fence(n.Name, epochFenced)
	s.accept(&logv1.RemoveNodeOp{Name: "ant", Lost: true})
	wantFields(t, s.Node(n.Id), fields{"Lost": true})
	wantEqual(t, s.Member(n.Key), nil)
}
