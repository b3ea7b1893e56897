package cluster

import (
	"fmt"
	"testing"

	"github.com/blixard/blixard/core/member"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// restored returns the next generation, whose first server is the new node "heir".
func (s *scene) restored(changes ...fields) *scene {
	s.t.Helper()
	s = s.fork()
	s.index += RestoreGap - 1
	wantAccepted(s.t, s.apply(edited(&logv1.RestoreOp{Node: nodeOp("heir", true, false)}, changes...)))
	return s
}

// rejoin readmits a host, and begins its next epoch.
func (s *scene) rejoin(host string) {
	s.t.Helper()
	n := s.node(host)
	s.accept(&logv1.ReadmitOp{NodeId: n.Id, Generation: 7, Node: &logv1.AddNodeOp{Name: host, Address: n.Address, Host: true, MaxClusterVersion: MaxClusterVersion}})
	s.apply(&logv1.HostBootOp{NodeId: n.Id, Epoch: n.Host.Epoch, BootId: "rejoined", Facts: n.Host.Facts})
}

// confirmOld confirms all old machines, and that no other one has joined after the backup.
func (s *scene) confirmOld(changes ...fields) {
	s.t.Helper()
	op := &logv1.ConfirmOldOffOp{NoOtherMachines: true}
	for _, n := range s.Meta().Recovery.OldMachines {
		op.NodeIds = append(op.NodeIds, n.Id)
	}
	s.accept(edited(op, changes...))
}

func TestRestoreStartsNextGeneration(t *testing.T) {
	old := webScene(t, statelessSpec())
	old.accept(nodeOp("new", true, true))
	old.configure([]string{"server"}, "new")
	old.accept(&logv1.MigrateVMOp{Name: "web"})
	old.editNode("ant", fields{"Host.Off": true, "Host.RefusedBoot": "twin", "Host.RefusedMachineIds": []string{"dmi:twin"}})
	old.editNode("ant", fields{"Host.RefusedBoots": []string{"HostRefused twin"}})
	s := old.restored()
	wantFields(t, s.Meta(), fields{
		"Generation": s.wall / 1e9, "Known": []*logv1.KnownHistory{{Generation: 7, Revision: old.index}}, "Restored": s.index,
		"Recovery.Confirmed": false, "Voters": nil, "Learners": nil, "RemovedFloor": s.index, "EventFloor": s.index,
	})
	s.wantEvent("ClusterRestored", "", "heir", text.ClusterRestored.With(s.wall/1e9, old.index))
	wantEqual(t, s.NodeByName("server"), nil)
	s.wantNode("new", fields{"Server": nil, "ChangeRevision": old.NodeByName("new").ChangeRevision, "Host.Suspect": false, "Host.InventoryPending": true})
	wantFields(t, s.NodeByName("ant").Host, fields{
		"Suspect": true, "Off": false, "SilentSince": s.wallTime(), "RefusedBoot": "", "RefusedMachineIds": nil, "RefusedBoots": nil,
		"LivenessRevision": s.index, "SnapshotRevision": s.index, "RootRevision": s.index,
	})
	s.wantVM("web", fields{"Placement": nil, "Migration": nil, "Run": true})
	s.wantNode("bee", fields{"Host.Instances": 0})

	s.confirmOld()
	s.wall = -5e9 // a wrong clock
	again := s.restored()
	wantFields(t, again.Meta(), fields{"Generation": s.Meta().Generation + 1, "Recovery.Confirmed": false})
	wantEqual(t, again.earlierGeneration(), s.Meta().Generation)
}

func TestRestoreRenamesHostWhoseNameIsTaken(t *testing.T) {
	old := webScene(t, statelessSpec())
	old.accept(&logv1.CreateSnapshotOp{Name: "monday", Vm: "web"})
	s := old.restored(fields{"Node.Name": "ant"})
	wantEqual(t, s.id("ant-gen7"), old.id("ant"))
	wantFields(t, s.Snapshot("monday"), fields{"Node": "ant-gen7"})
}

func TestSurvivorRestoresClusterAsItself(t *testing.T) {
	old := newScene(t, "ant", "bee")
	for _, name := range []string{"server", "ant"} {
		s := old.restored(fields{"Node.Name": name, "NodeId": old.id(name)})
		s.wantNode(name, fields{"Id": old.id(name), "Server": serverJoining, "ServerSince": s.index})
		s.wantNode("bee", fields{"Host.InventoryPending": true})
		s.wantEvent("NodeReadmitted", "", name, text.NodeReadmitted.With(7, text.NodeWithAddress.With("heir:2")))
	}
}

func TestOnlyNodesOfBackupAreReadmitted(t *testing.T) {
	old := newScene(t, "ant", "bee", "cat")
	old.addVM("web", statefulSpec(onlyOn("cat")))
	old.loseHost("cat")
	s := old.restored(fields{"Node.MaxClusterVersion": MaxClusterVersion + 1})
	op := &logv1.ReadmitOp{NodeId: s.id("ant"), Generation: 7, Node: edited(nodeOp("ant", true, true), fields{"MaxClusterVersion": MaxClusterVersion + 1})}
	for _, id := range []uint64{FirstID, s.id("cat-lost"), s.id("heir")} {
		s.refuse(edited(op, fields{"NodeId": id}), codeNotFound, text.RejoinUnknown, id, 7)
	}
	s.refuse(edited(op, fields{"Generation": s.Meta().Generation}), codePrecondition, text.RejoinMember, s.Meta().Generation)
	s.refuse(edited(op, fields{"Node.MaxClusterVersion": MaxClusterVersion - 1}), codePrecondition, text.ClusterVersionTooLow, MaxClusterVersion, MaxClusterVersion-1)
	for i := range member.MaxServers - 2 {
		s.accept(edited(nodeOp(fmt.Sprint("s", i), true, false), fields{"MaxClusterVersion": MaxClusterVersion + 1}))
	}
	s.accept(op)
	wantFields(t, s.accept(op).GetNode(), fields{"Address": "ant:2", "Server": serverJoining, "ServerSince": s.index - 1})
	s.wantEvents(event{"NodeReadmitted", "", "ant", text.NodeReadmitted.With(7, text.NodeWithAddress.With("ant:2"))})
	op = edited(op, fields{"NodeId": s.id("bee"), "Node.Address": "bee:2"})
	s.refuse(op, codePrecondition, text.RejoinAsHost, member.MaxServers)
	wantFields(t, s.accept(edited(op, fields{"Node.Server": false})).GetNode(), fields{"Server": nil})
	wantEqual(t, s.NodeByName("ant").MaxClusterVersion, MaxClusterVersion+1)
}

func TestRestoreKeepsAPITokensButNoInvitation(t *testing.T) {
	old := newScene(t)
	invitation := old.invitation(0)
	api := old.newToken(nil, &logv1.CreateTokenOp{Kind: logv1.TokenKind_TOKEN_KIND_API, Name: "ci", Role: logv1.Role_ROLE_VIEWER})
	s := old.restored()
	wantEqual(t, s.token(invitation.Token), nil)
	wantFields(t, s.token(api.Token), fields{"Name": "ci"})
}

func TestReadmittedNodeTakesNoAddressOfAnother(t *testing.T) {
	old := newScene(t, "ant")
	n := old.invitedNode("bee", logv1.NodeRole_NODE_ROLE_HOST)
	s := old.restored()
	s.accept(&logv1.ReviewAccessOp{})
	key := &logv1.Credential{Key: n.Key}
	at := func(address string) *logv1.ReadmitOp {
		return &logv1.ReadmitOp{NodeId: n.Id, Generation: 7, Node: edited(nodeOp("bee", false, true), fields{"Address": address})}
	}
	s.refuse(sentBy(key, at("ant:1")), codeExists, text.NodeAddressInUse, "ant", "ant:1")
	s.accept(sentBy(key, at("bee:1")))
	s.accept(sentBy(key, at("bee:2")))
	s.accept(at("ant:1")) // the node that restores the cluster needs no credential, and may be on any machine
}
