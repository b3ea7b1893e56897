package core

import (
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// stallLeader makes a leader begin a write that does not end, and waits until that write counts as slow.
func (r *rig) stallLeader() *rig {
	r.slowDisk = true
	return r.propose(cordonCommand(1)).wait(slowWrite)
}

// stallFollower is stallLeader for a follower. The entry of the write comes from a leader of term.
func (r *rig) stallFollower(term uint64) *rig {
	r.slowDisk = true
	return r.receiveFrom(peerID, raftpb.MsgApp, r.appendAfter(diskRevision, term, cordonCommand(1))).wait(slowWrite)
}

// grantedNonces returns the nonces of the heartbeats that the last step has granted.
func (r *rig) grantedNonces() (nonces []uint64) {
	for _, m := range r.grantMessages() {
		if grant := m.Envelope.GetGrant(); grant.Granted {
			nonces = append(nonces, grant.Nonce)
		}
	}
	return nonces
}

func withNonce(nonce uint64) func(*logv1.Heartbeat) {
	return func(m *logv1.Heartbeat) { m.Nonce = nonce }
}

func TestLeaderRenewsDuringSlowWrite(t *testing.T) {
	r := newRig(t).lead().stallLeader()
	r.expect(r.sendHeartbeat(hostHeartbeat()).tick().grantedNonces(), 55)
	r.expect(r.recipients(raftpb.MsgHeartbeat), peerID, thirdID)

	// The heartbeat gets no second answer after the write.
	r.slowDisk = false
	r.expectNone(r.step(r.finishWrite()).grantedNonces())
}

func TestRenewalDuringSlowWriteNeedsQuorumAfterItsHeartbeat(t *testing.T) {
	r := newRig(t).lead().stallLeader()
	r.cutOff = true
	respond := func(from uint64, heartbeat Message) []uint64 {
		return r.receiveFrom(from, raftpb.MsgHeartbeatResp, &raftpb.Message{Context: heartbeat.Raft.Context}).grantedNonces()
	}

	first := r.sendHeartbeat(hostHeartbeat(withNonce(55))).tick().sent(raftpb.MsgHeartbeat)[0]
	r.expectNone(r.grantedNonces())
	r.sendHeartbeat(hostHeartbeat(withNonce(56))).tick()
	r.expect(respond(peerID, first), 55)

	second := r.tick().sent(raftpb.MsgHeartbeat)[0]
	r.expectNone(respond(thirdID, first))
	r.expect(respond(thirdID, second), 56)
}

func TestRenewalDuringSlowWriteCountsOnlyVotersOfItsTerm(t *testing.T) {
	type response struct{ from, term uint64 }
	runCases(t, map[string]response{
		"a learner":       {14, leaderTerm},
		"an earlier term": {peerID, leaderTerm - 1},
		"a later term":    {peerID, leaderTerm + 1},
	}, func(r *rig, c response) {
		r.meta.Learners = []uint64{r.addNode(14, learner).Id}
		r.lead().stallLeader().cutOff = true
		heartbeat := r.sendHeartbeat(hostHeartbeat()).tick().sent(raftpb.MsgHeartbeat)[0]
		r.receiveFrom(c.from, raftpb.MsgHeartbeatResp, &raftpb.Message{Term: &c.term, Context: heartbeat.Raft.Context})
		r.expectNone(r.grantMessages())
	})
}

func TestNewLeaderRenewsNothingBeforeItHasAppliedItsEntry(t *testing.T) {
	r := newRig(t).open().campaign().stallLeader()
	r.expectNone(r.sendHeartbeat(hostHeartbeat()).tick().grantMessages())
}

// An entry that admits the host may be committed, and wait for the disk.
func TestUnknownHostGetsNoAnswerDuringSlowWrite(t *testing.T) {
	r := newRig(t).lead().stallLeader()
	r.expectNone(r.sendHeartbeat(hostHeartbeat(func(m *logv1.Heartbeat) { m.NodeId = strangerID })).tick().grantMessages())
}

func TestOnlyVoterRenewsWhileItsDiskHangs(t *testing.T) {
	r := newRig(t)
	r.meta.Voters = []uint64{selfID}
	r.open().stallLeader().wait(hungWrite)
	r.expect(r.sendHeartbeat(hostHeartbeat()).tick().grantedNonces(), 55)
}

func TestLeaderResignsOnlyForAFasterDisk(t *testing.T) {
	type hang struct {
		followersNeed int64 // 0: their writes don't end either
		limit         int64
	}
	runCases(t, map[string]hang{
		"the other disks hang too":      {0, hungWrite},
		"the other disks are fast":      {slowWrite, overtakenWrite},
		"the other disks are slow":      {2 * second, 8 * second},
		"the other disks are very slow": {5 * second, hungWrite},
	}, func(r *rig, c hang) {
		begun := r.lead().now
		r.stallLeader()
		if c.followersNeed != 0 {
			r.wait(c.followersNeed-slowWrite).acknowledge(peerID, r.lastIndex()+1).acknowledge(thirdID, r.lastIndex()+1).tick()
		}
		r.expect(r.wait(begun+c.limit-r.now-1).tick().recipients(raftpb.MsgHeartbeat), peerID, thirdID)
		r.expectNone(r.wait(1).tick().sent(raftpb.MsgHeartbeat))
	})
}

func TestFollowerAnswersHeartbeatsDuringSlowWrite(t *testing.T) {
	r := newRig(t).follow().stallFollower(diskTerm)
	heartbeat := func(term uint64) []Message {
		m := &raftpb.Message{Term: proto.Uint64(term), Context: []byte("12345678")}
		return r.receiveFrom(peerID, raftpb.MsgHeartbeat, m).out.Messages
	}

	responses := heartbeat(diskTerm)
	r.expect(len(responses), 1)
	r.expect([]any{responses[0].To, responses[0].Raft.GetTerm(), string(responses[0].Raft.Context)}, peerID, diskTerm, "12345678")
	r.expectNone(heartbeat(diskTerm - 1))

	// The leader must notice a server whose disk hangs.
	r.wait(hungWrite)
	r.expectNone(heartbeat(diskTerm))
}

func TestFollowerAnswersNoHeartbeatBeforeItsTermIsDurable(t *testing.T) {
	r := newRig(t).follow().stallFollower(diskTerm + 1)
	for _, term := range []uint64{diskTerm, diskTerm + 1} {
		r.expectNone(r.receiveFrom(peerID, raftpb.MsgHeartbeat, &raftpb.Message{Term: &term}).out.Messages)
	}
}
