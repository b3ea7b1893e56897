package core

import (
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

const (
	fourthID = 14
	fifthID  = 15

	// leaderLastIndex is the index of the first entry of the rig's leader, and so the end of its log.
	leaderLastIndex = diskRevision + 1
	// allowedLag is the number of entries that a learner may lack at its promotion.
	allowedLag = 64
)

// hasServer records a server whose state has changed at diskRevision. A learner is also in the Raft configuration, and a vote is open for it.
func hasServer(id uint64, state logv1.ServerState) func(*rig) {
	return func(r *rig) {
		n := r.addNode(id, state)
		n.Revision = diskRevision
		n.PeerRevision = 1
		n.Standby = true
		n.Start = rigSeed

		if state == learner {
			r.meta.VoterVacancies++
			r.meta.Learners = append(r.meta.Learners, id)
		}
	}
}

// hasUnrecordedLearner adds a learner to the Raft configuration, while its record is still that of a joining server.
func hasUnrecordedLearner(id uint64) func(*rig) {
	return func(r *rig) { r.with(hasServer(id, learner), hasServer(id, joining)) }
}

// hasMovedServer is hasServer with an address that the last entry on the disk has recorded.
func hasMovedServer(id uint64, state logv1.ServerState) func(*rig) {
	return func(r *rig) {
		hasServer(id, state)(r)
		r.records["n/"+string(indexKey(id))].(*logv1.Node).PeerRevision = diskRevision
	}
}

func hasVoters(ids ...uint64) func(*rig) { return func(r *rig) { r.meta.Voters = ids } }

// configCase starts with the voters self, peer and third. self leads, peer has the whole log, and third does not respond.
type configCase struct {
	state        edits
	acknowledged map[uint64]uint64        // by the servers that respond too, the index of their last entry
	want         *raftpb.ConfChangeSingle // nil: no change
}

// expectConfigChange checks what the leader proposes at its next tick, and that it keeps the leadership meanwhile.
func expectConfigChange(r *rig, c configCase) {
	r.with(c.state...).lead()
	for id, index := range c.acknowledged {
		r.acknowledge(id, index)
	}

	r.expect(r.tickProposals(), c.want)
	expectEqual(r, "the servers that are asked to take over", r.recipients(raftpb.MsgTimeoutNow), nil)
}

func TestLeaderAddsJoiningServerAsLearner(t *testing.T) {
	hostIsPromoted := func(r *rig) {
		r.host.Server = joining
		r.host.ServerSince = diskRevision
	}

	runCases(t, map[string]configCase{
		"only the first of two servers is added": {
			state: edits{hasServer(fourthID, joining), hasServer(fifthID, joining)},
			want:  newConfChange(raftpb.ConfChangeAddLearnerNode, fourthID),
		},
		"a voter is not added again":                         {state: edits{hasServer(thirdID, joining)}},
		"a learner is not added again":                       {state: edits{hasUnrecordedLearner(fourthID)}},
		"a promoted host is not added before it has started": {state: edits{hostIsPromoted}},
	}, expectConfigChange)
}

func TestLeaderPromotesLearnerThatHasCaughtUp(t *testing.T) {
	logIsShorterThanAllowedLag := func(r *rig) { r.meta.Applied = allowedLag / 2 }
	noVoteIsOpen := func(r *rig) { r.meta.VoterVacancies = 0 }

	runCases(t, map[string]configCase{
		"a learner within the allowed lag is promoted": {
			state:        edits{hasServer(fourthID, learner)},
			acknowledged: map[uint64]uint64{fourthID: leaderLastIndex - allowedLag},
			want:         newConfChange(raftpb.ConfChangeAddNode, fourthID),
		},
		"a learner beyond the allowed lag is passed over": {
			state:        edits{hasServer(fourthID, learner), hasServer(fifthID, learner)},
			acknowledged: map[uint64]uint64{fourthID: leaderLastIndex - allowedLag - 1, fifthID: leaderLastIndex},
			want:         newConfChange(raftpb.ConfChangeAddNode, fifthID),
		},
		"a learner that does not respond is not promoted": {
			state: edits{hasServer(fourthID, learner)},
		},
		"a learner with an empty log is not promoted, however short the log is": {
			state:        edits{hasServer(fourthID, learner), logIsShorterThanAllowedLag},
			acknowledged: map[uint64]uint64{fourthID: 0},
		},
		"a learner is not promoted for the answer of an original that a clone has replaced": {
			state:        edits{hasMovedServer(fourthID, learner)},
			acknowledged: map[uint64]uint64{fourthID: diskRevision - 1},
		},
		"a learner is not promoted without an open vote": {
			state:        edits{hasServer(fourthID, learner), noVoteIsOpen},
			acknowledged: map[uint64]uint64{fourthID: leaderLastIndex},
		},
	}, expectConfigChange)
}

// Two voters stop when either is lost, so they are worse than one.
func TestSecondServerVotesOnlyWithThirdOrAsSuccessor(t *testing.T) {
	runCases(t, map[string]configCase{
		"the second server is not promoted while the third does not respond": {
			state:        edits{hasVoters(selfID), hasServer(fourthID, learner), hasServer(fifthID, learner)},
			acknowledged: map[uint64]uint64{fourthID: leaderLastIndex},
		},
		"the second server is promoted once the third has caught up": {
			state:        edits{hasVoters(selfID), hasServer(fourthID, learner), hasServer(fifthID, learner)},
			acknowledged: map[uint64]uint64{fourthID: leaderLastIndex, fifthID: leaderLastIndex},
			want:         newConfChange(raftpb.ConfChangeAddNode, fourthID),
		},
		"the second server is promoted if the only voter leaves": {
			state:        edits{hasVoters(selfID), hasServer(selfID, leaving), hasServer(fourthID, learner)},
			acknowledged: map[uint64]uint64{fourthID: leaderLastIndex},
			want:         newConfChange(raftpb.ConfChangeAddNode, fourthID),
		},
	}, expectConfigChange)
}

func TestLeaderRemovesVoterOnlyIfTheRestHasQuorum(t *testing.T) {
	runCases(t, map[string]configCase{
		"the voter that does not respond is removed": {
			state: edits{hasServer(thirdID, leaving)},
			want:  newConfChange(raftpb.ConfChangeRemoveNode, thirdID),
		},
		"a healthy voter is removed if the others have the entry of its removal": {
			state:        edits{hasServer(peerID, leaving)},
			acknowledged: map[uint64]uint64{thirdID: diskRevision},
			want:         newConfChange(raftpb.ConfChangeRemoveNode, peerID),
		},
		"a healthy voter stays if another has acknowledged only earlier entries": {
			state:        edits{hasServer(peerID, leaving)},
			acknowledged: map[uint64]uint64{thirdID: diskRevision - 1},
		},
		"a healthy voter stays if only a learner could complete the quorum": {
			state:        edits{hasServer(peerID, leaving), hasUnrecordedLearner(fourthID)},
			acknowledged: map[uint64]uint64{fourthID: leaderLastIndex},
		},
		"one of two voters is removed, because the leader is a quorum": {
			state: edits{hasVoters(selfID, peerID), hasServer(peerID, leaving)},
			want:  newConfChange(raftpb.ConfChangeRemoveNode, peerID),
		},
	}, expectConfigChange)
}

func TestLeaderDemotesVoterOnlyIfTheRestHasQuorum(t *testing.T) {
	runCases(t, map[string]configCase{
		"the voter that does not respond becomes a learner": {
			state: edits{func(r *rig) { r.third.Demoted = true }},
			want:  newConfChange(raftpb.ConfChangeAddLearnerNode, thirdID),
		},
		"the voter that the quorum needs keeps its vote": {
			state: edits{func(r *rig) { r.peer.Demoted = true }},
		},
		"an original that a clone has replaced does not complete the quorum": {
			state:        edits{func(r *rig) { r.peer.Demoted = true }, hasMovedServer(thirdID, voting)},
			acknowledged: map[uint64]uint64{thirdID: diskRevision - 1},
		},
		"the clone completes it": {
			state:        edits{func(r *rig) { r.peer.Demoted = true }, hasMovedServer(thirdID, voting)},
			acknowledged: map[uint64]uint64{thirdID: diskRevision},
			want:         newConfChange(raftpb.ConfChangeAddLearnerNode, peerID),
		},
	}, expectConfigChange)
}

// The remaining voter has the change, but doesn't know that it is committed. So it needs the vote of the old leader,
// which would refuse it if its own log were longer.
func TestRemainingVoterIsElectedAfterTheLeaderHasDemotedItself(t *testing.T) {
	s := newAddressCluster(t, 2)
	a := s.at["a"]
	b := s.at["b"]
	s.run(300 * milli) // after Raft's check of the quorum, no server counts as active
	s.submit(&logv1.Command{Op: &logv1.Command_SetVoter{SetVoter: &logv1.SetVoterOp{Name: "a"}}})
	s.deliver(b, a, helloEnvelope(&logv1.Hello{Address: "b", Stopping: true}), nil) // so b is no successor
	a.node.server.leading.queueRequest(&logv1.Command{Op: &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: "absent"}}})

	// The first entry of the next batch is the last that b receives.
	isCutOff := false
	s.drop = func(from *addressNode, m Message) (drops bool) {
		drops = isCutOff && from == a
		if len(m.Raft.GetEntries()) > 0 {
			m.Raft.Entries = m.Raft.Entries[:1]
			isCutOff = true
		}
		return drops
	}
	s.run(second)
	expectEqual(t, "the voters that a knows", len(a.node.State().Meta().Voters), 1)
	s.drop = nil

	expectEqual(t, "the next leader", s.leader().node.id.Name, "b")
}
