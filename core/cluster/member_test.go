package cluster

import (
	"cmp"
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/member"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// A server that is still joining does not count.
func TestOnlyVoterCannotBeRemoved(t *testing.T) {
	s := singleNodeScene(t)
	s.index++
	s.Reconfigure(s.index, s.term, []uint64{FirstID}, nil, nil)
	s.request(&logv1.AddNodeOp{Name: "n2", Address: "a", Server: true, MaxClusterVersion: MaxClusterVersion})
	remove := func() *logv1.Response {
		return s.request(&logv1.RemoveNodeOp{Name: "n1"})
	}
	if r := remove(); r.Error == nil {
		t.Fatal("the only voter was removed")
	}
	s.index++
	s.Reconfigure(s.index, s.term, []uint64{FirstID, s.NodeByName("n2").Id}, nil, nil)
	if r := remove(); r.Error != nil {
		t.Fatal(fmt.Sprint(r.Error))
	}
}

// Deleting a VM on a fenced host frees its resources, and advances the node's revision for watchers.
func TestDeleteOnFencedHostUpdatesNode(t *testing.T) {
	s := singleNodeScene(t)
	s.request(&logv1.AddNodeOp{Name: "n2", Address: "a", Host: true, MaxClusterVersion: MaxClusterVersion})
	host := s.NodeByName("n2").Id
	s.bootHost("n2")
	s.request(createOp("a", 64, blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT))
	s.fence("n2", epochFenced, epochFencedLong)
	if s.VM("a").GetPlacement() == nil {
		t.Fatal("it does not wait for its host")
	}
	s.request(&logv1.DeleteVMOp{Name: "a"})
	if n := s.Node(host); s.VM("a") != nil || n.Host.Instances != 0 || n.Revision != s.index {
		t.Errorf("entry %d left %v", s.index, n)
	}
}

const (
	serverJoining = logv1.ServerState_SERVER_STATE_JOINING
	serverLearner = logv1.ServerState_SERVER_STATE_LEARNER
	serverVoter   = logv1.ServerState_SERVER_STATE_VOTER
	serverLeaving = logv1.ServerState_SERVER_STATE_LEAVING
)

func nodeOp(name string, server, host bool) *logv1.AddNodeOp {
	return &logv1.AddNodeOp{Name: name, Address: name + ":2", Server: server, Host: host, MaxClusterVersion: MaxClusterVersion}
}

// configure applies a change of the Raft configuration.
func (s *scene) configure(voters []string, learners ...string) {
	ids := func(names []string) (list []uint64) {
		for _, name := range names {
			list = append(list, s.id(name))
		}
		return list
	}
	want := fields{"Voters": ids(voters), "Learners": ids(learners), "Applied": s.index + 1, "AppliedTerm": s.term}
	before := s.ReadOnlyCopy()
	hash := s.Hash()
	s.index++
	s.Reconfigure(s.index, s.term, ids(voters), ids(learners), nil)
	wantFields(s.t, s.Meta(), want)
	after := s.ReadOnlyCopy()
	before.hashing = false // compute both again from the records
	after.hashing = false
	wantEqual(s.t, before.Hash(), hash)
	wantEqual(s.t, after.Hash(), s.Hash())
}

func TestAddNodeChecksNameRoleKeyAndClusterVersion(t *testing.T) {
	s := newScene(t)
	s.wantNode("server", fields{"Id": FirstID, "Server": serverVoter, "Host": nil})
	s.accept(edited(nodeOp("ant", true, true), fields{"Key": "key", "MaxClusterVersion": MaxClusterVersion + 4}))
	s.wantNode("ant", fields{"Id": s.index, "ServerSince": s.index, "Server": serverJoining, "CreateTime": s.wallTime(), "Key": "key"})
	s.wantEvents(event{"NodeAdded", "", "ant", text.NodeWithAddress.With("ant:2")})
	op := nodeOp("bee", true, false)
	wantProto(t, s.ignore(nodeOp("Bee", true, true)).Error, vmspec.ValidateDNSLabel("Bee"))
	s.refuse(nodeOp("bee", false, false), codeInvalid, text.NodeWithoutRole)
	s.refuse(edited(op, fields{"Key": "key"}), codeExists, text.KeyInUse)
	s.refuse(edited(op, fields{"Name": "ant"}), codeExists, text.NodeExists, "ant")
	s.refuse(edited(op, fields{"MaxClusterVersion": MaxClusterVersion - 1}), codePrecondition, text.ClusterVersionTooLow, MaxClusterVersion, MaxClusterVersion-1)
	for i := 2; i < member.MaxServers; i++ {
		wantEqual(t, s.accept(edited(op, fields{"Name": "ant", "AnyName": true})).GetNode().Name, fmt.Sprint("ant-", i))
	}
	s.refuse(op, codePrecondition, text.TooManyServers, member.MaxServers)
	s.accept(nodeOp("cat", false, true))
	s.accept(&logv1.RemoveNodeOp{Name: "ant"})
	s.accept(op)
}

func TestServerStateFollowsRaftConfiguration(t *testing.T) {
	s := newScene(t)
	first := []string{"server"}
	s.refuse(&logv1.RemoveNodeOp{Name: "server"}, codePrecondition, text.LastServer, "server")
	s.accept(nodeOp("ant", true, true))
	s.accept(nodeOp("bee", true, false))
	s.configure(first, "ant")
	s.wantNode("ant", fields{"Server": serverLearner})
	s.wantNode("bee", fields{"Server": serverJoining, "Revision": s.index - 1})
	s.refuse(&logv1.RemoveNodeOp{Name: "server"}, codePrecondition, text.OnlyVoter, "server")
	s.configure([]string{"server", "ant"}, "bee")
	s.wantNode("ant", fields{"Server": serverVoter})
	s.accept(&logv1.DrainOp{Name: "ant"})
	for _, name := range []string{"ant", "bee", "bee"} {
		s.accept(&logv1.RemoveNodeOp{Name: name})
		s.configure([]string{"server", "ant"}, "bee")
		s.wantNode(name, fields{"Server": serverLeaving, "Host": nil, "Cordoned": true, "Drain": nil})
		wantEqual(t, s.NodeAt(name+":2"), nil)
	}
	s.configure(first)
	wantEqual(t, cmp.Or(s.NodeByName("ant"), s.NodeByName("bee")), nil)
}

func TestOnlyEmptyHostIsRemoved(t *testing.T) {
	s := webScene(t, statelessSpec())
	op := &logv1.RemoveNodeOp{Name: "bee", NodeId: s.id("bee")}
	s.refuse(&logv1.RemoveNodeOp{Name: "cat"}, codeNotFound, text.NodeNotFound, "cat")
	s.refuse(&logv1.RemoveNodeOp{Name: "bee", NodeId: FirstID}, codeNotFound, text.NodeReplaced, "bee")
	s.refuse(&logv1.RemoveNodeOp{Name: "ant"}, codePrecondition, text.NodeHasVMs, 1, "ant")
	full := s.fork()
	full.accept(volumeOp("store", 30, "bee"))
	full.refuse(op, codePrecondition, text.NodeHasVolumes, 1, "bee")
	full.loseHost("bee")

	for _, a := range []*blixardv1.ImageRef{aKernel, {Digest: lock1, SizeBytes: 9}} {
		s.apply(&logv1.AnnounceArtifactOp{Digest: a.Digest, Size: a.SizeBytes, NodeId: op.NodeId})
	}
	wantFields(t, s.accept(op).GetNode(), fields{"Name": "bee", "Host": nil})
	s.wantEvents(event{"NodeRemoved", "", "bee", text.NodeRemoved.With()})
	wantFields(t, s.Artifact(aKernel.Digest), fields{"Nodes": []uint64{FirstID}})
	wantFields(t, s.Artifact(lock1), fields{"Nodes": nil})
	delta, _ := s.Since(s.index-1, false)
	wantFields(t, delta.Removed[0], fields{"Kind": logv1.Kind_KIND_NODE, "NodeId": op.NodeId, "Name": "bee"})
}

// invitation returns the credential of a machine with a new key and an invitation.
func (s *scene) invitation(role logv1.NodeRole) *logv1.Credential {
	c := s.newToken(nil, &logv1.CreateTokenOp{Kind: logv1.TokenKind_TOKEN_KIND_NODE, NodeRole: role})
	c.Key = fmt.Sprint("key", s.index)
	return c
}

func sentBy(c *logv1.Credential, op proto.Message) *logv1.Command {
	return edited(commandOf(op), fields{"Credential": c})
}

func TestInvitationIsSpentOnlyByAdmission(t *testing.T) {
	s := newScene(t, "ant")
	c := s.invitation(logv1.NodeRole_NODE_ROLE_HOST)
	op := nodeOp("bee", true, true)
	s.refuse(sentBy(c, edited(op, fields{"Address": "ant:1"})), codeExists, text.NodeAddressInUse, "ant", "ant:1")
	s.refuse(sentBy(c, edited(op, fields{"Host": false})), codePrecondition, text.InvitedAsHost)
	s.refuse(sentBy(c, edited(op, fields{"Name": "ant"})), codeExists, text.NodeExists, "ant")
	cmd := sentBy(c, op)
	n := s.accept(cmd).GetNode()
	wantFields(t, n, fields{"Key": c.Key, "Server": nil, "Standby": false})
	wantProto(t, cmd.GetAddNode(), op)
	wantEqual(t, s.token(c.Token), nil)
	wantProto(t, s.ignore(cmd).GetNode(), n)
}

func TestInvitationWithoutRoleAddsUpToThreeServers(t *testing.T) {
	s := newScene(t)
	for i, c := range []struct {
		role logv1.NodeRole
		want fields
	}{
		{0, fields{"Server": serverJoining, "Standby": true}},
		{0, fields{"Server": serverJoining, "Standby": true}},
		{0, fields{"Server": nil, "Standby": false}},
		{logv1.NodeRole_NODE_ROLE_SERVER, fields{"Server": serverJoining, "Standby": false}},
	} {
		name := fmt.Sprint("node", i)
		s.accept(sentBy(s.invitation(c.role), nodeOp(name, true, true)))
		s.wantNode(name, c.want)
	}
}

func TestNodeTakesAddressOfLostNode(t *testing.T) {
	s := webScene(t, statefulSpec())
	op := &logv1.SetAddressOp{NodeId: s.id("bee"), Address: "ant:1"}
	s.loseHost("ant")
	s.ignore(edited(op, fields{"NodeId": 99}))
	wantProto(t, s.apply(op).GetNode(), s.NodeAt("ant:1"))
	s.wantEvents(event{"NodeMoved", "", "bee", text.NodeWithAddress.With("ant:1")})
}

func TestHostWithOldCopyOfVolumeIsNotRemoved(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.request(volumeOp("store", 30, "ant"))
	s.reportInventory("ant", 1)
	s.runVM("web", specWithVolumes("store"))
	s.accept(&logv1.MigrateVMOp{Name: "web"})
	s.advanceTo(done)
	s.refuse(&logv1.RemoveNodeOp{Name: "ant"}, codePrecondition, text.NodeHasCopies, "ant", 1)
	s.loseHost("ant")
}

func TestEventNamesOwnerOfTakenAddress(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.apply(&logv1.SetAddressOp{NodeId: s.id("bee"), Address: "ant:1"})
	s.wantEvents(event{"NodeMoved", "", "bee", text.AddressOfOtherNode.With("ant:1", "ant")})
}

func TestNewAddressReachesTheSourceOfAMove(t *testing.T) {
	s := webScene(t, statelessSpec())
	s.accept(&logv1.MigrateVMOp{Name: "web"})
	before := s.index
	s.apply(&logv1.SetAddressOp{NodeId: s.id("bee"), Address: "elsewhere:1"})
	if _, list := s.Assignments(s.id("ant"), before); len(list) != 1 || list[0].Migration.PeerAddress != "elsewhere:1" {
		t.Errorf("the source gets %v", list)
	}
}
