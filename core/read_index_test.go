package core

import (
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// askedRound returns the id of the round that a follower began in the last step.
func (r *rig) askedRound() []*raftpb.Entry {
	r.Helper()
	r.expect(r.recipients(raftpb.MsgReadIndex), peerID)
	return r.sent(raftpb.MsgReadIndex)[0].Raft.Entries
}

func (r *rig) confirmRound(id []*raftpb.Entry, index uint64) *rig {
	return r.receiveFrom(peerID, raftpb.MsgReadIndexResp, &raftpb.Message{Entries: id, Index: &index})
}

func TestReadWaitsForLaterRoundAndItsIndex(t *testing.T) {
	r := newRig(t).open().step(Request{ID: 31})
	first := r.replicate().askedRound()
	r.expectNone(r.step(Request{ID: 32}).out.Messages)
	r.step(Request{ID: 33, VM: "web"})
	next := r.confirmRound(first, diskRevision+1).askedRound()
	r.expectNone(r.answered())
	r.expectNone(r.confirmRound(first, diskRevision+1).confirmRound(next, diskRevision+2).answered())
	r.expect(r.replicate(cordonCommand(1)).answered(), 31)
	r.expect(r.replicate(cordonCommand(2)).answered(), 32, 33)
	r.expect(r.out.Replies[1].VMDetails != nil, true)

	r.confirmRound(next, 900) // a duplicate with a later index does not delay the next read
	r.expect(r.confirmRound(r.step(Request{ID: 34}).askedRound(), diskRevision).answered(), 34)
	r.expectNone(r.wait(roundRetry).tick().sent(raftpb.MsgReadIndex))
}

// Otherwise no round would end while a round trip takes longer than roundRetry.
func TestLateAnswerConfirmsRepeatedRound(t *testing.T) {
	r := newRig(t).follow()
	first := r.step(Request{ID: 31}).askedRound()
	repeated := r.wait(roundRetry).tick().askedRound()
	r.step(Request{ID: 32})

	r.expect(r.confirmRound(first, diskRevision).answered(), 31)
	r.expectNone(r.confirmRound(repeated, diskRevision).answered()) // it is older than the second read
}

func TestLostRoundIsRepeated(t *testing.T) {
	r := newRig(t).follow().step(Request{ID: 31})
	for range 2 {
		r.expectAfter(roundRetry, func() any { return r.tick().recipients(raftpb.MsgReadIndex) }, peerID)
	}
	r.cutOff = true
	r.step(PeerLost{peerID}).finishEarlyCampaign().wait(roundRetry).tick()
	r.expect(r.confirmRound(r.replicate().tick().askedRound(), diskRevision).answered(), 31)
}

// The heartbeats of hosts wait behind the round in flight, and the election has used up most of their leases.
func TestNewLeaderRepeatsRoundThatItsPredecessorHasLost(t *testing.T) {
	r := newRig(t).follow()
	r.step(Request{ID: 31}).askedRound()
	r.expect(r.campaign().commit().answered(), 31)
	r.expect(r.answerTo(hostHeartbeat()).Granted, true)
}

func TestFollowerRepeatsRoundAtNewLeader(t *testing.T) {
	r := newRig(t).follow()
	r.step(Request{ID: 31}).askedRound()
	r.receiveFrom(peerID, raftpb.MsgHeartbeat, &raftpb.Message{Term: proto.Uint64(leaderTerm + 1)})
	r.expect(r.recipients(raftpb.MsgReadIndex), peerID)
}

func TestAnswerToEarlierProcessConfirmsNothing(t *testing.T) {
	r := newRig(t).follow()
	old := r.step(Request{ID: 31}).askedRound()
	r.cfg.Seed++
	r.restart().replicate().step(Request{ID: 32}).askedRound()
	r.expectNone(r.confirmRound(old, diskRevision).answered())
}

// A confirmed read times out too: after a partition, the server may never apply its index.
func TestReadTimesOutAtEachStage(t *testing.T) {
	r := newRig(t).follow()
	r.confirmRound(r.step(Request{ID: 31, Timeout: 3 * second}).askedRound(), 900)
	r.step(Request{ID: 32, Timeout: 2 * second}).step(Request{ID: 33, Timeout: second})
	for _, id := range []uint64{33, 32, 31} {
		r.expectAfter(second, r.tickAnswered, id)
		r.expectFailure(id, logv1.ErrorCode_ERROR_CODE_NO_QUORUM, "no quorum", "cluster status")
	}
}

func TestOnlyVoterReadsItsWritesAfterRestart(t *testing.T) {
	r := newRig(t)
	r.meta.Voters = []uint64{selfID}
	r.expect(r.open().step(Request{ID: 31, Command: cordonCommand(1)}).answered(), 31)
	var err error
	r.node, err = Open(r.cfg, r.image(), r.time())
	r.must(err)
	r.expect(r.step(Request{ID: 32}).out.Replies[0].View.Node(hostID).Cordoned, true)
}

func TestGrantNeedsQuorumInTheTermOfItsHeartbeat(t *testing.T) {
	r := newRig(t).lead()
	r.cutOff = true
	for range 2 { // one in flight, one waiting
		r.expectNone(r.sendHeartbeat(hostHeartbeat()).grantMessages())
	}
	r.cutOff = false
	r.receiveFrom(peerID, raftpb.MsgHeartbeat, &raftpb.Message{Term: proto.Uint64(leaderTerm + 1)})
	r.expectNone(r.sent(raftpb.MsgReadIndex))
	r.expectNone(r.campaign().commit().grantMessages())
	r.expectNone(r.wait(roundRetry).tick().grantMessages())
	r.expect(r.answerTo(hostHeartbeat()).Granted, true)
}

func TestLostLeadershipDropsGrantsAndKeepsReads(t *testing.T) {
	both := ask{reads: []read{{id: 31}}, grants: []*logv1.Heartbeat{hostHeartbeat()}}
	r := rounds{waiting: both, inFlight: both, done: []confirmed{{ask: both}}}
	r.dropGrants()
	for stage, a := range []ask{r.waiting, r.inFlight, r.done[0].ask} {
		if len(a.reads) != 1 || len(a.grants) != 0 {
			t.Errorf("stage %d has %v", stage, a)
		}
	}
}
