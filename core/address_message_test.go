package core

import (
	"maps"
	"strings"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func (r *rig) hello(from uint64, h *logv1.Hello) *rig {
	return r.step(r.envelopeFrom(from, helloEnvelope(h)))
}

func (r *rig) serverList(d *logv1.ServerList) *rig {
	return r.step(r.envelopeFrom(peerID, serverListEnvelope(d)))
}

// routes returns the key and address of the last step's messages of a kind.
func (r *rig) routes(is func(Message) bool) (list []string) {
	for _, m := range r.out.Messages {
		if is(m) {
			list = append(list, m.Key+" at "+m.Address)
		}
	}
	return list
}

func (r *rig) tickHellos() any { return r.tick().routes(isHello) }

func hasMoved(r *rig) {
	r.cfg.Address = "new"
	r.self.Start = 50
}

func TestHelloGoesToEachPossibleAddressOnce(t *testing.T) {
	r := newRig(t).with(hasMoved)
	r.third.Address = ""
	r.cfg.ServerAddresses = []string{"new", "address12"}
	r.cfg.Servers = []*logv1.Node{contactFor(5, voting)}
	known := []string{"key12 at address12", "key13 at address12"}
	r.expect(r.open().tickHellos(), known)
	r.expect(r.out.Messages[0].Envelope.GetHello(), &logv1.Hello{Address: "new", Starts: []uint64{50, rigSeed}, Revision: diskRevision, Waiting: true})
	r.serverList(&logv1.ServerList{LeaderId: strangerID, Servers: []*logv1.Node{contactFor(strangerID, voting), r.peer}})
	r.expectAfter(helloInterval, r.tickHellos, known, "key19 at address12", "key19 at address19")
}

func TestServerSendsHellosWhenItsLeaderIsGone(t *testing.T) {
	r := newRig(t).follow()
	r.expectAfter(contactTimeout, r.tickHellos, "key12 at address12", "key13 at address13")
}

func TestServerListAndRouteReflectRecentContacts(t *testing.T) {
	r := newRig(t)
	r.third.Start = 60
	r.follow().receiveFrom(thirdID, raftpb.MsgHeartbeatResp, &raftpb.Message{}).hello(thirdID, &logv1.Hello{Address: "new", Starts: []uint64{60}})
	longest := strings.Repeat("a", cluster.MaxAddress)
	ask := func() any {
		m := r.hello(thirdID, &logv1.Hello{Address: longest}).out.Messages[0]
		return []any{m.Address, m.Envelope.GetServerList(), r.node.addressOf(thirdID)}
	}
	want := &logv1.ServerList{Servers: threeVoters(), Revision: diskRevision, LeaderId: peerID, Start: 60, Active: true}
	r.wait(contactTimeout-1).expect(ask(), longest, want, "new")
	want.LeaderId = 0
	want.Active = false
	r.wait(1).expect(ask(), longest, want, r.third.Address)
	r.expectNone(r.hello(thirdID, &logv1.Hello{Address: longest + "a"}).out.Messages)
}

func TestLeaderRecordsAndAdmitsMovedServer(t *testing.T) {
	r := newRig(t)
	h := &logv1.Hello{Address: "new", Starts: []uint64{59, 60, 61}, Waiting: true}
	r.third.Start = 60
	proposals := func() any { return r.commit().hello(thirdID, h).proposals() }
	snapshots := func() any { return r.hello(thirdID, h).routes(hasSnapshot) }
	r.lead().expectAfter(contactTimeout, proposals, &logv1.SetAddressOp{NodeId: thirdID, Address: "new", Start: 61, PreviousStart: 60})
	h.Starts = append(h.Starts, 62)
	r.expectAfter(hostProposalRetry, proposals, &logv1.SetAddressOp{NodeId: thirdID, Address: "new", Start: 62, PreviousStart: 61})
	r.commit().expect(snapshots(), "key13 at new")
	r.expectAfter(admissionRetry, snapshots, "key13 at new")
	m := r.sent(raftpb.MsgSnap)[0]
	r.expect([]uint64{m.Raft.GetFrom(), m.Raft.GetTerm(), m.Envelope.ToStart}, selfID, leaderTerm, 62)
	h.Waiting = false
	r.wait(admissionRetry).expectNone([]any{snapshots(), r.proposals()})
}

func TestWaitKeepsItsHighestRecentReason(t *testing.T) {
	r := newRig(t).with(hasMoved).open()
	for _, c := range []struct {
		answer *logv1.ServerList
		want   Wait
	}{
		{&logv1.ServerList{}, WaitsForQuorum},
		{&logv1.ServerList{LeaderId: cluster.FirstID}, WaitsForCommit},
		{&logv1.ServerList{Active: true}, WaitsForOriginal},
		{&logv1.ServerList{}, WaitsForOriginal},
		{&logv1.ServerList{Active: true}, WaitsForOriginal},
	} {
		r.expect(r.wait(milli).serverList(c.answer).node.Status().Wait, c.want)
	}
	r.expect(r.wait(contactTimeout-1).tick().node.Status().Wait, WaitsForOriginal)
	r.expect(r.wait(1).tick().node.Status().Wait, WaitsForAnswer)
}

func TestConfirmationEndsTheWaitOnlyWithoutLeader(t *testing.T) {
	for leader, left := range map[uint64]int64{0: contactTimeout - second, peerID: contactTimeout} {
		r := newRig(t).with(hasMoved)
		r.cfg.Moved = true
		r.open().wait(second).serverList(&logv1.ServerList{LeaderId: leader})
		r.expect(r.wait(left-1).tick().node.Status().Wait != 0, true)
		r.expect(r.wait(1).tick().serverList(&logv1.ServerList{}).node.Status().Wait, 0)
	}
}

func TestNewLeaderCallsEachHostAtOnce(t *testing.T) {
	r := newRig(t)
	r.peer.Host = &logv1.HostState{} // a server is not called
	r.expect(r.lead().wait(milli).tick().routes(isServerList), "key17 at address17")
	r.expect(len(r.wait(milli).tick().routes(isServerList)), 0)
}

func TestLeaderCallsHostAfterEachMissedRenewal(t *testing.T) {
	r := newRig(t)
	r.peer.Host = &logv1.HostState{} // a server is not called
	r.lead().wait(second).sendHeartbeat(hostHeartbeat(ofOtherBoot))
	for range 2 {
		r.expectAfter(renewMs*milli*3/2+1, func() any { return r.tick().routes(isServerList) }, "key17 at address17")
	}
}

func TestHostWithoutAnswersTriesConfiguredAddresses(t *testing.T) {
	r := newRig(t)
	r.expectNone(r.startHost().tickHellos())
	r.cfg.ServerAddresses = []string{"new"}
	r.join(r.host, r.peer).step(Observed{Inventory: true}).wait(milli).grant(&logv1.Grant{})
	r.expectAfter(2*renewMs*milli+1, r.tickHellos, "key12 at address12", "key12 at new")
	r.expect(r.out.Messages[0].Envelope.GetHello(), &logv1.Hello{Address: r.host.Address})

	r.peer.Address = "new"
	moved := []*logv1.Node{r.peer}
	r.wait(minHeartbeatInterval).expect(r.serverList(&logv1.ServerList{Servers: moved, Revision: 210}).out, Output{})
	r.expect(r.serverList(&logv1.ServerList{LeaderId: peerID}).out, Output{})
	r.expect(r.serverList(&logv1.ServerList{LeaderId: peerID, Servers: moved, Revision: 210}).lastHeartbeat.Address, "new")
	r.expect(r.stored().serversRevision, 210)
	r.expectNone(r.answer(&logv1.Grant{Removed: true}).wait(helloInterval).tickHellos())
}

func TestHostSearchesNoServerBetweenSlowRenewals(t *testing.T) {
	r := newRig(t)
	r.cfg.ServerAddresses = []string{"new"}
	slow := &logv1.Settings{RenewMs: 10_000, LeaseMs: 30_000, LongLeaseMs: 60_000}
	r.join(r.host, r.peer).step(Observed{Inventory: true}).wait(milli).grant(&logv1.Grant{Settings: slow})
	r.expectAfter(20*second+1, r.tickHellos, "key12 at address12", "key12 at new")
}

func TestOnlyNodeRecordsItsOwnMove(t *testing.T) {
	r := newRig(t).with(hasMoved)
	maps.DeleteFunc(r.records, func(_ string, m proto.Message) bool { return m != r.meta && m != r.self })
	r.meta.Voters = []uint64{selfID}
	r.expect(r.open().tickProposals(), &logv1.SetAddressOp{NodeId: selfID, Address: "new", Start: rigSeed, PreviousStart: 50})
}
