package cluster

import (
	"fmt"
	"slices"
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

const (
	unauthenticated = logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED
	denied          = logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED
)

// requestBy applies a command for the owner of a credential.
func (d *driver) requestBy(c *logv1.Credential, cmd *logv1.Command) *logv1.Response {
	cmd.Credential, cmd.Principal = c, d.Principal(c).Name
	return d.sendRequest(cmd)
}

func (d *driver) newToken(by *logv1.Credential, op *logv1.CreateTokenOp) *logv1.Credential {
	op.Hash, op.LifetimeMs = fmt.Sprint("hash", d.index), 3_600_000
	if err := d.requestBy(by, &logv1.Command{Op: &logv1.Command_CreateToken{CreateToken: op}}).Error; err != nil {
		panic(err)
	}
	return &logv1.Credential{Token: op.Hash}
}

func (d *driver) newUser(name string, role logv1.Role) *logv1.Credential {
	c := d.newToken(nil, &logv1.CreateTokenOp{Kind: logv1.TokenKind_TOKEN_KIND_USER, Name: name, Role: role})
	c.Key = fmt.Sprint("key", d.index)
	d.requestBy(c, &logv1.Command{Op: &logv1.Command_Login{Login: &logv1.LoginOp{}}})
	return &logv1.Credential{Key: c.Key}
}

func (d *driver) invitedNode(name string, role logv1.NodeRole) *logv1.Node {
	c := d.newToken(nil, &logv1.CreateTokenOp{Kind: logv1.TokenKind_TOKEN_KIND_NODE, NodeRole: role})
	c.Key = fmt.Sprint("key", d.index)
	return d.requestBy(c, &logv1.Command{Op: &logv1.Command_AddNode{AddNode: &logv1.AddNodeOp{Name: name, Address: name, Server: true, Host: true, Level: Level}}}).GetNode()
}

func TestStrangersViewersAndHostsChangeNothing(t *testing.T) {
	d := newDriver()
	host := d.invitedNode("h", logv1.NodeRole_NODE_ROLE_HOST).Key
	ops := (&logv1.Command{}).ProtoReflect().Descriptor().Oneofs().ByName("op").Fields()
	// A key may repeat the request that has admitted it.
	for c, repeats := range map[*logv1.Credential]string{
		{}: "", {Key: "x"}: "", {Token: "x"}: "", {LocalUser: "0"}: "", {Key: host, LocalUser: "0"}: "",
		{Key: host}: "add_node", d.newUser("ann", logv1.Role_ROLE_VIEWER): "login",
	} {
		for i := range ops.Len() {
			cmd, name := &logv1.Command{Credential: c}, string(ops.Get(i).Name())
			cmd.ProtoReflect().Mutable(ops.Get(i))
			if err := d.AllowedCommand(cmd); (err == nil) != (name == repeats) {
				t.Errorf("%s by %v: %v", name, c, err)
			}
		}
	}
}

func TestOnlyAdminsReachTheHost(t *testing.T) {
	d := newDriver()
	editor := d.newUser("ann", logv1.Role_ROLE_EDITOR)
	program := &logv1.VMSpec{Source: &logv1.VMSpec_Process{Process: &logv1.Process{Argv: []string{"/bin/sh"}}}}
	d.sendRequest(&logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: "shell", Spec: program}}})
	commands := []*logv1.Command{
		{Op: &logv1.Command_UpdateVm{UpdateVm: &logv1.UpdateVMOp{Name: "shell", Merge: true, Fields: []string{"process.env"}}}},
		{Op: &logv1.Command_RollbackVm{RollbackVm: &logv1.RollbackVMOp{Name: "shell"}}},
		{Op: &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: "shell"}}},
		{Op: &logv1.Command_Power{Power: &logv1.PowerOp{Name: "shell", NewDisks: []string{"data"}}}},
	}
	for _, spec := range []*logv1.VMSpec{
		program, {Source: &logv1.VMSpec_Flake{Flake: &logv1.Flake{}}}, {Source: &logv1.VMSpec_Nixos{Nixos: &logv1.Nixos{}}},
		{Shares: []*logv1.Share{{}}}, {Devices: []*logv1.DeviceRequest{{}}},
	} {
		commands = append(commands,
			&logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: "web", Spec: spec}}},
			&logv1.Command{Op: &logv1.Command_UpdateVm{UpdateVm: &logv1.UpdateVMOp{Name: "web", Merge: true, Spec: spec}}})
	}
	for _, cmd := range commands {
		if err := d.requestBy(editor, cmd).Error; err.GetCode() != denied {
			t.Errorf("%v: %v", cmd, err)
		}
	}
	image := &logv1.VMSpec{Source: &logv1.VMSpec_Image{Image: &logv1.Image{}}}
	if err := d.AllowedCommand(&logv1.Command{Credential: editor, Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Spec: image}}}); err != nil {
		t.Error(err)
	}
}

func TestEditorGivesUpTheDataOfOrdinaryVMs(t *testing.T) {
	d := newDriver()
	for _, cmd := range []*logv1.Command{
		{Op: &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: "web"}}},
		{Op: &logv1.Command_Power{Power: &logv1.PowerOp{Name: "web", NewDisks: []string{"data"}}}},
	} {
		if right := d.requiredRight(cmd); right != Edit {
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
		d := newDriver()
		d.newToken(nil, op)
		id := d.Revision()
		d.sendRequest(&logv1.Command{Op: &logv1.Command_DeleteToken{DeleteToken: &logv1.DeleteTokenOp{Id: id}}})
		var got []string
		d.Events(id-1, func(e *logv1.Event) bool {
			got = append(got, e.Type, text.Sentence(e.Message))
			return true
		})
		if want = fmt.Sprintf("token %d: %s", id, want); !slices.Equal(got, []string{"TokenCreated", want, "TokenRevoked", want}) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestInvitationsDecideWhoIsAServer(t *testing.T) {
	d := newDriver()
	const auto, server, host = logv1.NodeRole_NODE_ROLE_UNSPECIFIED, logv1.NodeRole_NODE_ROLE_SERVER, logv1.NodeRole_NODE_ROLE_HOST
	var servers []bool
	for i, role := range []logv1.NodeRole{host, auto, auto, auto, server} {
		servers = append(servers, IsServer(d.invitedNode(fmt.Sprint("m", i), role)))
	}
	if !slices.Equal(servers, []bool{false, true, true, false, true}) {
		t.Errorf("servers: %v", servers)
	}
	h := d.NodeByName("m0")
	for _, id := range []uint64{h.Id, d.NodeByName("m1").Id} {
		if d.AllowedCommand(&logv1.Command{Credential: &logv1.Credential{Key: h.Key}, Op: &logv1.Command_Readmit{Readmit: &logv1.ReadmitOp{NodeId: id, Node: &logv1.AddNodeOp{Server: true}}}}) == nil {
			t.Errorf("a host rejoins as the server %d", id)
		}
	}
}

func TestNamesakeInheritsNoLocalRole(t *testing.T) {
	d := newDriver()
	old := &logv1.Credential{Key: d.invitedNode("h", logv1.NodeRole_NODE_ROLE_HOST).Key, LocalUser: "0"}
	d.sendRequest(&logv1.Command{Op: &logv1.Command_SetRole{SetRole: &logv1.SetRoleOp{Name: "local/h", Role: logv1.Role_ROLE_ADMIN}}})
	if err := d.Allowed(old, Administer); err != nil {
		t.Fatal(err)
	}
	d.sendRequest(&logv1.Command{Op: &logv1.Command_RemoveNode{RemoveNode: &logv1.RemoveNodeOp{Name: "h", Lost: true}}})
	next := &logv1.Credential{Key: d.invitedNode("h", logv1.NodeRole_NODE_ROLE_HOST).Key, LocalUser: "0"}
	if was, is := d.Allowed(old, View), d.Allowed(next, Operate); was.GetCode() != unauthenticated || is.GetCode() != denied {
		t.Errorf("the old node: %v; the new one: %v", was, is)
	}
}

func TestDemotedAdminLosesTokensAndOldKey(t *testing.T) {
	d := newDriver()
	lost := []*logv1.Credential{d.newUser("ann", logv1.Role_ROLE_ADMIN)}
	for i, name := range []string{"first", "second"} {
		lost = append(lost, d.newToken(lost[i], &logv1.CreateTokenOp{Kind: logv1.TokenKind_TOKEN_KIND_API, Name: name, Role: logv1.Role_ROLE_ADMIN}))
	}
	d.newUser("ann", logv1.Role_ROLE_VIEWER)
	for _, c := range lost {
		if err := d.Allowed(c, View); err.GetCode() != unauthenticated {
			t.Errorf("%v: %v", c, err)
		}
	}
}

func TestSessionBelongsToItsCreator(t *testing.T) {
	d := newDriver()
	ann, bob := d.newUser("ann", logv1.Role_ROLE_EDITOR), d.newUser("bob", logv1.Role_ROLE_EDITOR)
	id := d.requestBy(ann, &logv1.Command{Op: &logv1.Command_SessionOp{SessionOp: &logv1.SessionOp{}}}).GetSession().GetId()
	for _, c := range []*logv1.Credential{bob, ann} {
		if err := d.requestBy(c, &logv1.Command{Op: &logv1.Command_SessionOp{SessionOp: &logv1.SessionOp{Id: id, End: true}}}).Error; (err == nil) != (c == ann) {
			t.Errorf("%v: %v", c, err)
		}
	}
}
