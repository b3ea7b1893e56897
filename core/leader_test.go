package core

import (
	"fmt"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestLeaderDoesOneChoreEachSecond(t *testing.T) {
	places := func(r *rig) { r.meta.PlaceMore = true }
	collects := func(r *rig) { r.records["token/t"] = &logv1.Token{Hash: "t", Deadline: diskTime} }
	type chore struct {
		state edits
		want  any
	}
	runCases(t, map[string]chore{
		"none":    {},
		"place":   {edits{places}, &logv1.PlaceOp{}},
		"collect": {edits{collects}, &logv1.PruneArtifactsOp{}},
		"both":    {edits{places, collects}, &logv1.PlaceOp{}},
	}, func(r *rig, c chore) {
		r.expect(r.with(c.state...).lead().discardCommands().wait(milli).tickProposals(), c.want)
		r.node.server.writer.busy = true // an idle leader would not wait
		r.expectAfter(second, r.tickProposals, c.want)
	})
}

func TestLoggedTimeContinuesFromTheNewestEntry(t *testing.T) {
	for inherited, want := range map[uint64]uint64{diskTime + second: diskTime + 5*second, 500 * second: 503 * second} {
		r := newRig(t).follow()
		r.receiveFrom(peerID, raftpb.MsgApp, r.appendAfter(diskRevision, diskTerm, &logv1.Command{LoggedTime: inherited}))
		r.wait(60 * second).campaign().wait(2 * second).commit().wait(3 * second).step(Request{Command: cordonCommand(1)})
		cmd := r.commandOf(r.entries[0])
		r.expect([]any{cmd.LoggedTime, cmd.WallTime}, want, r.time().Wall)
	}
}

func TestConfigurationChangesKeepTheirDistance(t *testing.T) {
	r := newRig(t)
	r.addNode(14, joining)
	r.lead().wait(milli).tick().commit().acknowledge(14, r.lastIndex())
	r.expect(r.node.Status().Servers, threeVoters(), contactFor(14, learner))
	r.expectAfter(confChangeRetry, r.tickProposals, newConfChange(raftpb.ConfChangeAddNode, 14))
	r.expect(r.commit().node.Status().Servers, threeVoters(), contactFor(14, voting))
}

func TestServersThatStoppedRespondingDoNotCount(t *testing.T) {
	r := newRig(t)
	r.cfg.ElectionTicks = 3
	r.meta.Learners = []uint64{r.addNode(14, joining).Id}
	r.lead().acknowledge(thirdID, r.lastIndex()).acknowledge(14, r.lastIndex())
	l := r.node.server.leading
	r.expect([]bool{l.caughtUp(14), l.canRemoveServer(peerID, diskRevision)}, true, true)
	r.cutOff = true
	r.tick().tick().tick()
	r.expect([]bool{l.caughtUp(14), l.canRemoveServer(peerID, diskRevision), l.transferLeadership()}, false, false, false)
}

func TestLeavingLeaderHandsOverFirst(t *testing.T) {
	runCases(t, map[string]func(*rig){
		"removed": func(r *rig) { r.self.Server = leaving },
		"demoted": func(r *rig) { r.self.Demoted = true },
	}, func(r *rig, edit func(*rig)) {
		r.with(edit).lead().acknowledge(thirdID, r.lastIndex())
		r.expectNone(r.tickProposals())
		r.expect(r.recipients(raftpb.MsgTimeoutNow), peerID)
	})
}

func TestLeaderRecordsAbsenceAndReturn(t *testing.T) {
	r := newRig(t)
	r.silent = thirdID
	r.host.Host = &logv1.HostState{}
	r.lead().expectAfter(2*renewMs*milli, r.tickProposals, &logv1.AbsenceOp{NodeId: thirdID, Absent: true})
	r.commit().wait(hostProposalRetry).receiveFrom(thirdID, raftpb.MsgPreVote, &raftpb.Message{})
	r.expectNone(r.tickProposals())
	r.expect(r.acknowledge(thirdID, r.lastIndex()).tickProposals(), &logv1.AbsenceOp{NodeId: thirdID})
}

func TestAbsenceOutlivesItsLeader(t *testing.T) {
	r := newRig(t)
	r.silent = thirdID
	r.host.Host = &logv1.HostState{}
	r.third.Absence = &logv1.Absence{LoggedTime: diskTime}
	r.meta.Settings.ServerAbsenceMs = 1
	spare := r.addNode(14, learner)
	spare.Standby = true
	r.meta.Learners = []uint64{14}
	r.lead().acknowledge(14, r.lastIndex())
	r.expectAfter(2*renewMs*milli, r.tickProposals, newConfChange(raftpb.ConfChangeAddLearnerNode, thirdID))
}

func TestPromotionIsChosenWithTheWholeLog(t *testing.T) {
	r := newRig(t)
	r.meta.Learners = []uint64{r.addNode(14, learner).Id}
	demote := cordonCommand(1)
	demote.Op = &logv1.Command_SetVoter{SetVoter: &logv1.SetVoterOp{Name: "n14"}}
	r.lead().acknowledge(14, r.lastIndex()).step(Request{Command: demote})
	r.expectNone(r.tickProposals())
	r.expectNone(r.commit().proposals())
	r.expect(r.node.Status().Servers, threeVoters(), contactFor(14, learner))
}

func TestHandoverChoosesTheVoterWithTheLongestLog(t *testing.T) {
	for ahead, want := range map[uint64]uint64{cluster.FirstID: cluster.FirstID, thirdID: thirdID, 14: peerID} {
		r := newRig(t)
		r.meta.Voters = append(r.meta.Voters, r.addNode(cluster.FirstID, voting).Id)
		r.meta.Learners = []uint64{r.addNode(14, learner).Id}
		r.open().campaign().receiveFrom(thirdID, raftpb.MsgPreVoteResp, &raftpb.Message{Term: proto.Uint64(leaderTerm)}).receiveFrom(thirdID, raftpb.MsgVoteResp, &raftpb.Message{})
		r.commit().acknowledge(thirdID, r.lastIndex()).step(Request{Command: cordonCommand(1)}).acknowledge(ahead, r.lastIndex())
		r.step(Shutdown{})
		r.expect(r.node.server.raft.BasicStatus().LeadTransferee, want)
		r.expectNone(r.propose(cordonCommand(2)).proposals())
		r.expect(r.node.Status().Counts, Counts{LeaderChanges: 1, Proposed: 2})
	}
}

func TestNewLeaderDatesSilenceBeforeTheOutage(t *testing.T) {
	const (
		outage = 600 * second
		missed = 3 * renewMs * milli
	)
	r := newRig(t).follow()
	for range 1 + steadyAfter/second {
		r.wait(second).tick()
	}
	lastContact := r.time().Wall
	r.wait(outage).campaign().commit().tick()
	elected := r.time().Wall
	h := r.wait(missed).tick().commit().node.State().Node(hostID).Host
	r.expect([]any{h.SilentSince.AsTime().UnixNano(), h.SilentEarlier, h.WindowStart.AsTime().UnixNano()}, lastContact, false, elected)
}

func TestHostThatGetsNoGrantsIsNotReady(t *testing.T) {
	r := newRig(t).lead()
	poll := func() any { return r.sendHeartbeat(hostHeartbeat(withLapse)).proposals() }
	for range silentAfterRenewals {
		r.wait(renewMs * milli).expectNone(poll())
	}
	r.expectAfter(renewMs*milli, poll, &logv1.SuspectOp{NodeId: hostID, Epoch: rigEpoch, Suspect: true, Lapsed: true})

	state := r.commit().node.State()
	r.expectText(text.Sentence(state.Unready(state.Node(hostID))), "do not reach it")
	r.wait(second).expectNone(poll())
	r.expect(r.sendHeartbeat(hostHeartbeat()).proposals(), &logv1.SuspectOp{NodeId: hostID, Epoch: rigEpoch})
}

func TestIdleLeaderContinuesToPlaceAtEachTick(t *testing.T) {
	r := newRig(t)
	r.meta.PlaceMore = true
	for i := range 300 {
		r.addVM(fmt.Sprint("waiting", i), 150).Placement = nil
	}
	r.lead() // its first entry has no command, and places nothing
	for range 3 {
		r.expect(r.wait(milli).tickProposals(), &logv1.PlaceOp{})
		r.expectNone(r.wait(milli).tickProposals())
		r.commit()
	}
	r.expectNone(r.wait(second).tickProposals())
}

func TestNewLeaderFindsWorkThatNothingHasWoken(t *testing.T) {
	r := newRig(t)
	r.addVM("waiting", 150).Placement = nil
	replan := &logv1.PlaceOp{Replan: true}

	r.expect(r.lead().discardCommands().wait(milli).tickProposals(), replan)
	r.expectAfter(second, r.tickProposals, replan) // the first proposal may have no effect

	r.commitLastDiscarded()
	r.expectNone(r.wait(second).tickProposals())
}

func TestShorterRenewalCountsOnceTheHostHasIt(t *testing.T) {
	r := newRig(t).lead()
	r.answerTo(hostHeartbeat())
	r.node.State().Settings().RenewMs = renewMs / 10
	r.expectNone(r.wait(renewMs * milli).tick().proposals())
}
