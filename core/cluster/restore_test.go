package cluster

import (
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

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

var hostsOff = fields{"HostsOff": true}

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
		"Unsettled": true, "OldOff": false, "SettlesAbout": 0, "Voters": nil, "Learners": nil, "RemovedFloor": s.index, "EventFloor": s.index,
	})
	s.wantEvent("ClusterRestored", "", "heir", text.ClusterRestored.With(s.wall/1e9, old.index))
	wantEqual(t, s.NodeByName("server"), nil)
	s.wantNode("new", fields{"Server": nil, "ChangeRevision": old.NodeByName("new").ChangeRevision, "Host.Suspect": false, "Host.Unsearched": true})
	wantFields(t, s.NodeByName("ant").Host, fields{
		"Suspect": true, "Off": false, "SilentSince": s.wallTime(), "RefusedBoot": "", "RefusedMachineIds": nil, "RefusedBoots": nil,
		"HeardRevision": s.index, "SnapshotRevision": s.index, "PrepareRevision": s.index,
	})
	s.wantVM("web", fields{
		"RunGeneration": 1 + generationGap, "SpecGeneration": 1 + generationGap, "Placement.HasDisks": true, "Searching": false,
		"Migration.Message": text.ClusterWasRestored.With(), "Migration.OutcomeUnknown": true, "FailedMigration": 0,
	})

	s.apply(&logv1.SettleOp{Term: s.term})
	s.accept(&logv1.ConfirmOldOffOp{NodeIds: s.hostsByID()})
	s.wall = -5e9 // a wrong clock
	again := s.restored(hostsOff)
	wantFields(t, again.Meta(), fields{"Generation": s.Meta().Generation + 1, "Unsettled": false, "OldOff": false, "SettlesAbout": 0})
	wantEqual(t, again.earlierGeneration(), s.Meta().Generation)
	for uid, deleted := range map[string]bool{fmt.Sprint("7-", old.index): true, fmt.Sprint("7-", old.index+1): false, "6-5": false} {
		wantEqual(t, again.Disposals(s.id("ant"), []*logv1.FoundVM{{Uid: uid}})[0].All, deleted)
	}
}

func TestRestoreRenamesHostWhoseNameIsTaken(t *testing.T) {
	old := webScene(t, statelessSpec())
	old.request(volumeOp("store", 30, "ant"))
	old.accept(&logv1.CreateSnapshotOp{Name: "monday", Vm: "web"})
	s := old.restored(fields{"Node.Name": "ant"})
	wantEqual(t, s.id("ant-gen7"), old.id("ant"))
	for _, m := range []proto.Message{s.VM("web").Placement, s.Volume("store"), s.Snapshot("monday")} {
		wantFields(t, m, fields{"Node": "ant-gen7"})
	}
}

func TestSurvivorRestoresClusterAsItself(t *testing.T) {
	old := newScene(t, "ant", "bee")
	for _, name := range []string{"server", "ant"} {
		s := old.restored(fields{"Node.Name": name, "NodeId": old.id(name)})
		s.wantNode(name, fields{"Id": old.id(name), "Server": serverJoining, "ServerSince": s.index})
		s.wantNode("bee", fields{"Host.Unsearched": true})
		s.wantEvent("NodeReadmitted", "", name, text.NodeReadmitted.With(7, text.NodeWithAddress.With("heir:2")))
	}
}

func TestOnlyNodesOfBackupAreReadmitted(t *testing.T) {
	old := newScene(t, "ant", "bee", "cat")
	old.addVM("web", statefulSpec(onlyOn("cat")))
	old.loseHost("cat")
	s := old.restored(fields{"Node.Level": Level + 1})
	op := &logv1.ReadmitOp{NodeId: s.id("ant"), Generation: 7, Node: edited(nodeOp("ant", true, true), fields{"Level": Level + 1})}
	for _, id := range []uint64{FirstID, s.id("cat-lost"), s.id("heir")} {
		s.refuse(edited(op, fields{"NodeId": id}), codeNotFound, text.RejoinUnknown, id, 7)
	}
	s.refuse(edited(op, fields{"Generation": s.Meta().Generation}), codePrecondition, text.RejoinMember, s.Meta().Generation)
	s.refuse(edited(op, fields{"Node.Level": Level - 1}), codePrecondition, text.LevelTooLow, Level, Level-1)
	for i := range member.MaxServers - 2 {
		s.accept(edited(nodeOp(fmt.Sprint("s", i), true, false), fields{"Level": Level + 1}))
	}
	s.accept(op)
	wantFields(t, s.accept(op).GetNode(), fields{"Address": "ant:2", "Server": serverJoining, "ServerSince": s.index - 1})
	s.wantEvents(event{"NodeReadmitted", "", "ant", text.NodeReadmitted.With(7, text.NodeWithAddress.With("ant:2"))})
	op = edited(op, fields{"NodeId": s.id("bee"), "Node.Address": "bee:2"})
	s.refuse(op, codePrecondition, text.RejoinAsHost, member.MaxServers)
	wantFields(t, s.accept(edited(op, fields{"Node.Server": false})).GetNode(), fields{"Server": nil})
	wantEqual(t, s.Settings().Level, Level+1)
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
	s, key := old.restored(), &logv1.Credential{Key: n.Key}
	at := func(address string) *logv1.ReadmitOp {
		return &logv1.ReadmitOp{NodeId: n.Id, Generation: 7, Node: edited(nodeOp("bee", false, true), fields{"Address": address})}
	}
	s.refuse(sentBy(key, at("ant:1")), codeExists, text.NodeAddressInUse, "ant", "ant:1")
	s.accept(sentBy(key, at("bee:1")))
	s.accept(sentBy(key, at("bee:2")))
	s.accept(at("ant:1")) // the node that restores the cluster needs no credential, and may be on any machine
}
