package core

import (
	"strings"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestFollowerAnswersOnlyWhatIsDurable(t *testing.T) {
	r := newRig(t).open()
	r.slowDisk = true
	const term = diskTerm + 1
	vote := &raftpb.Message{Index: proto.Uint64(diskRevision), LogTerm: proto.Uint64(diskTerm)}
	for _, c := range []struct {
		kind, answer raftpb.MessageType
		m            *raftpb.Message
		term, vote   uint64
	}{
		{raftpb.MsgVote, raftpb.MsgVoteResp, &raftpb.Message{Term: proto.Uint64(term)}, term, 0}, // the candidate's log is too short
		{raftpb.MsgVote, raftpb.MsgVoteResp, vote, term, thirdID},
		{raftpb.MsgApp, raftpb.MsgAppResp, r.appendAfter(diskRevision, term, cordonCommand(1)), term, thirdID},
		{raftpb.MsgApp, raftpb.MsgAppResp, r.appendAfter(diskRevision, term+1, cordonCommand(2)), term + 1, 0},
	} {
		r.expectNone(r.receiveFrom(thirdID, c.kind, c.m).out.Messages)
		r.expectNone(r.step(Wrote{r.inFlight.Seq - 1}).out.Messages)
		r.expect(r.step(r.finishWrite()).recipients(c.answer), thirdID)
		d := r.stored()
		r.expect([]any{d.hard.GetTerm(), d.hard.GetVote(), d.entries}, c.term, c.vote, c.m.Entries)
	}
	r.receiveFrom(thirdID, raftpb.MsgHeartbeat, &raftpb.Message{Commit: new(r.lastIndex())})
	r.expect([]any{r.out.Write, r.out.Applied[0].Index}, nil, diskRevision+1) // a commit needs no write
}

func TestLeaderSendsAppendsDuringItsWrite(t *testing.T) {
	r := newRig(t).open()
	r.slowDisk = true
	r.expectNone(r.campaign().sent(raftpb.MsgVote))
	r.expect(r.step(r.finishWrite()).recipients(raftpb.MsgApp), peerID, thirdID)
	r.expectNone(r.step(r.finishWrite()).sent(raftpb.MsgApp))
	r.commit().cutOff = true
	r.expect(r.step(Request{ID: 31, Command: cordonCommand(1)}).recipients(raftpb.MsgApp), peerID)

	// All work during a write shares the next batch.
	r.step(Request{ID: 32, Command: cordonCommand(2)}).step(Request{ID: 33, Command: cordonCommand(3)})
	r.receiveFrom(thirdID, raftpb.MsgPreVote, &raftpb.Message{}).wait(flushEvery).tick().expectNone(r.acknowledge(peerID, r.lastIndex()+1).answered())
	r.step(r.finishWrite()).expect([]any{r.answered(), len(r.entries), r.recipients(raftpb.MsgPreVoteResp)}, 31, 2, thirdID)
}

func TestLeaderThatStepsDownDuringWriteDoesNotLead(t *testing.T) {
	runCases(t, map[string]func(*rig){
		"new term": func(r *rig) {
			r.receiveFrom(peerID, raftpb.MsgHeartbeat, &raftpb.Message{Term: proto.Uint64(leaderTerm + 1)})
		},
		"no quorum": func(r *rig) { r.tick().tick().tick().tick().tick().tick() },
	}, func(r *rig, depose func(*rig)) {
		r.cfg.ElectionTicks = 3
		r.lead().slowDisk = true
		r.expect(r.step(Request{Command: cordonCommand(1)}).node.Leads(), leaderTerm)
		r.expect(r.with(depose).node.Leads(), 0)
	})
}

func TestConfigurationChangeWaitsForDurableCommit(t *testing.T) {
	r := newRig(t)
	r.addNode(14, joining)
	r.lead().tick().slowDisk = true
	r.expectNone(r.commit().node.State().Meta().Learners)
	meta := r.step(r.finishWrite()).node.State().Meta()
	r.expect([]any{meta.Learners, meta.AppliedTerm, r.stored().hard.GetCommit()}, 14, leaderTerm, meta.Applied)
}

func TestEntriesThatCommitConfigurationChangeAreStored(t *testing.T) {
	r := newRig(t).follow()
	decision, _ := r.node.State().NewBatch(nil).Reconfigure([]uint64{selfID, peerID}, nil, &logv1.Command{})
	m := r.appendAfter(diskRevision, diskTerm, &logv1.Command{})
	m.Commit = m.Entries[0].Index
	m.Entries[0].Type = raftpb.EntryConfChangeV2.Enum()
	m.Entries[0].Data = logv1.Encode(&raftpb.ConfChangeV2{Changes: []*raftpb.ConfChangeSingle{newConfChange(raftpb.ConfChangeRemoveNode, thirdID)}, Context: decision})
	r.receiveFrom(peerID, raftpb.MsgApp, m).restart()
	r.expect(r.node.State().Meta().Voters, selfID, peerID)
}

func TestFollowersCampaignInTurnWhenTheLeaderExits(t *testing.T) {
	type exit struct {
		voters []uint64
		lost   uint64
		want   string // x for a campaign: at once, and at each tick
	}
	campaigns := strings.Repeat("x", earlyCampaignTicks)
	runCases(t, map[string]exit{
		"first follower": {[]uint64{selfID, peerID, thirdID}, peerID, "x" + campaigns + ".."},
		"second":         {[]uint64{5, selfID, peerID}, peerID, ".." + campaigns + ".."},
		"third":          {[]uint64{5, 6, selfID, peerID}, peerID, "..." + campaigns + ".."},
		"not a voter":    {[]uint64{peerID, thirdID}, peerID, "..."},
		"not the leader": {[]uint64{selfID, peerID, thirdID}, thirdID, "..."},
	}, func(r *rig, c exit) {
		r.meta.Voters = c.voters
		r.cutOff = true
		r.expect(r.follow().step(PeerLost{c.lost}).node.Status().Quorum, c.lost != peerID)
		for _, want := range c.want {
			r.expect(len(r.sent(raftpb.MsgPreVote)) > 0, want == 'x')
			r.tick()
		}
	})
}

func TestEarlyCampaignEndsWithLeader(t *testing.T) {
	r := newRig(t).follow()
	r.cutOff = true
	r.step(PeerLost{peerID}).receiveFrom(peerID, raftpb.MsgHeartbeat, &raftpb.Message{Term: proto.Uint64(diskTerm + 1)})
	r.expectNone(r.tick().sent(raftpb.MsgPreVote))
	r.expect(r.node.Status().Counts.LeaderChanges, 1) // the same leader has returned
	r.receiveFrom(thirdID, raftpb.MsgAppResp, &raftpb.Message{Term: proto.Uint64(diskTerm + 2)})
	r.expectNone(r.tick().sent(raftpb.MsgPreVote))
}

func TestLateMessageOfExitedLeaderEndsNoCampaign(t *testing.T) {
	r := newRig(t).follow()
	r.cutOff = true
	r.step(PeerLost{peerID}).replicate().tick()
	r.expect(len(r.tick().sent(raftpb.MsgPreVote)) > 0, true)

	// If the leader still sends after the campaign, the hint was wrong.
	r.expect(r.finishEarlyCampaign().replicate().node.Status().Leader, peerID)
}

func TestSnapshotReplacesLogAndStateOnceDurable(t *testing.T) {
	r := newRig(t)
	r.addVM("deleted", 150)
	r.follow().replicate(cordonCommand(1)).slowDisk = true
	delete(r.records, "v/deleted")
	r.third.Address = "moved"
	r.expect(r.step(r.snapshotAt(300)).node.View().Revision(), diskRevision+1)
	r.expect(r.step(r.finishWrite()).recipients(raftpb.MsgAppResp), peerID)
	r.expectNone(r.wait(flushEvery).tick().out.Write) // the changes before the snapshot are dropped
	for range 2 {
		r.expect([]any{r.node.View().Hash(), r.lastIndex(), r.node.Status().Servers[2].Address}, r.loadState().Hash(), 300, "moved")
		r.restart()
	}
}

func TestSnapshotOfAServerIsLoadedBeforeTheStep(t *testing.T) {
	r := newRig(t).follow()
	for _, c := range []struct {
		sender Sender
		loaded bool
	}{
		{Sender{Key: r.peer.Key}, true},
		{Sender{Key: "new", Endorsements: []Endorsement{{Signer: r.third.Key}}}, true},
		{Sender{Key: "new", Endorsements: []Endorsement{{Signer: r.host.Key}}}, false},
		{Sender{Key: r.host.Key}, false},
	} {
		in := r.snapshotAt(300)
		in.Sender = c.sender
		in.LoadSnapshot(r.node.Status)
		r.expect(in.snapshot != nil, c.loaded)
	}
	in := r.snapshotAt(300)
	in.LoadSnapshot(r.node.Status)
	in.Envelope.Snapshot = []byte{0xff}
	r.expect(r.step(in).restart().node.View().Hash(), r.loadState().Hash())
}

func TestNewestOfSeveralSnapshotsIsInstalled(t *testing.T) {
	r := newRig(t).follow()
	r.slowDisk = true
	for _, index := range []uint64{300, 400, 500, 450} {
		r.step(r.snapshotAt(index))
	}
	r.expect(r.step(r.finishWrite()).node.View().Revision(), 300)
	r.expect(r.step(r.finishWrite()).node.View().Revision(), 500)
	r.expectNone(r.node.server.received)
}

func TestDamagedSnapshotStopsTheServer(t *testing.T) {
	unknown := newRig(t).loadState().Encode()
	unknown.Records[0].Key = []byte("unknown")
	for want, data := range map[string][]byte{
		"decode a snapshot": {0xff},
		"load a snapshot":   logv1.Encode(unknown),
		"the snapshot of entry 300 contains the state of entry 200": logv1.Encode(newRig(t).loadState().Encode()),
	} {
		r := newRig(t).follow()
		in := r.snapshotAt(300)
		in.Envelope.Snapshot = data
		r.expectText(r.tryStep(in), want)
	}
}

func TestDamagedEntryIsNotSkipped(t *testing.T) {
	runCases(t, map[string]raftpb.EntryType{"command": raftpb.EntryNormal, "configuration": raftpb.EntryConfChangeV2}, func(r *rig, kind raftpb.EntryType) {
		m := r.appendAfter(diskRevision, diskTerm, &logv1.Command{})
		m.Commit = m.Entries[0].Index
		m.Entries[0].Type = &kind
		m.Entries[0].Data = []byte{0xff}
		r.expectText(r.follow().tryStep(r.raftFrom(peerID, raftpb.MsgApp, m)), "decode entry 201")
	})
}

func TestFatalErrorOfRaftPanics(t *testing.T) {
	runCases(t, map[string]func(){
		"Fatal":  func() { quiet{}.Fatal("entry ", 5) },
		"Fatalf": func() { quiet{}.Fatalf("entry %d", 5) },
		"Panic":  func() { quiet{}.Panic("entry ", 5) },
		"Panicf": func() { quiet{}.Panicf("entry %d", 5) },
	}, func(r *rig, log func()) {
		defer func() { r.expect(recover(), "entry 5") }()
		log()
	})
}

// rejectAppend answers a new leader's first append as a server with an empty log.
func (r *rig) rejectAppend(from uint64) *rig {
	return r.receiveFrom(from, raftpb.MsgAppResp, &raftpb.Message{Reject: new(true), Index: proto.Uint64(diskRevision)})
}

func TestLeaderRepeatsSnapshotOnlyAfterFailure(t *testing.T) {
	for ok, next := range map[bool]raftpb.MessageType{false: raftpb.MsgSnap, true: raftpb.MsgApp} {
		r := newRig(t)
		r.meta.Learners = []uint64{14}
		m := r.lead().rejectAppend(thirdID).sent(raftpb.MsgSnap)[0]
		r.step(Request{Command: cordonCommand(1)}).commit()
		r.expect([]any{m.To, m.State.Revision(), m.Raft.Snapshot.Metadata}, thirdID, diskRevision+1, &raftpb.SnapshotMetadata{
			Index: proto.Uint64(diskRevision + 1), Term: proto.Uint64(leaderTerm), ConfState: &raftpb.ConfState{Voters: r.meta.Voters, Learners: r.meta.Learners},
		})
		r.step(SnapshotSent{thirdID, ok}).receiveFrom(thirdID, raftpb.MsgHeartbeatResp, &raftpb.Message{})
		r.expect(r.recipients(next), thirdID)
	}
}

func TestSnapshotIsNotSentWithLaterState(t *testing.T) {
	r := newRig(t)
	r.meta.Learners = []uint64{r.addNode(14, learner).Id}

	// The state is frozen for third. Before that message leaves, a command is applied, and the state is frozen for 14.
	delayed := r.lead().rejectAppend(thirdID).sent(raftpb.MsgSnap)[0].Raft
	r.step(Request{Command: cordonCommand(1)}).commit()
	r.rejectAppend(14).expect(r.recipients(raftpb.MsgSnap), 14)

	s := r.node.server
	s.out = Output{}
	s.sendRaft(delayed)
	r.expectNone(s.out.Messages)

	// Raft must not keep waiting for the result of that snapshot.
	r.receiveFrom(thirdID, raftpb.MsgHeartbeatResp, &raftpb.Message{}).expect(r.recipients(raftpb.MsgSnap), thirdID)
}
