package core

import (
	"testing"

	"go.etcd.io/raft/v3/raftpb"
)

// electionTimeouts is the number of ticks of two of the longest election timeouts.
const electionTimeouts = 40

func (r *rig) openWithDefaultTimeout() *rig {
	r.cfg.ElectionTicks = 0
	return r.open()
}

// sentDuring lets ticks pass, and returns how many messages of a kind have left for peer.
func (r *rig) sentDuring(ticks int, kind raftpb.MessageType) (count int) {
	for range ticks {
		for _, m := range r.wait(100 * milli).tick().sent(kind) {
			if m.To == peerID {
				count++
			}
		}
	}
	return count
}

// askForVotes makes a server win the pre-vote. Its peers then stay silent.
func (r *rig) askForVotes() *rig {
	r.cutOff = true
	return r.campaign().receiveFrom(peerID, raftpb.MsgPreVoteResp, &raftpb.Message{Term: new(uint64(diskTerm + 1))})
}

// askForVotesSlowly is askForVotes with a disk that takes 2 s to store the term.
func (r *rig) askForVotesSlowly() *rig {
	r.slowDisk = true
	return r.askForVotes().wait(2 * second).finishSlowWrite()
}

func (r *rig) finishSlowWrite() *rig {
	r.slowDisk = false
	return r.step(r.finishWrite())
}

func TestCandidateWaitsForItsOwnDisk(t *testing.T) {
	r := newRig(t).openWithDefaultTimeout()
	r.slowDisk = true
	r.askForVotes()
	r.expect(r.sentDuring(electionTimeouts, raftpb.MsgVote), 0) // the term is not durable

	r.expect(r.finishSlowWrite().recipients(raftpb.MsgVote), peerID, thirdID)
	r.receiveFrom(peerID, raftpb.MsgVoteResp, &raftpb.Message{})
	r.expect(r.node.Leads(), diskTerm+1)
}

func TestCandidateWaitsForSlowVoter(t *testing.T) {
	r := newRig(t).openWithDefaultTimeout().askForVotesSlowly()
	r.expect(r.sentDuring(electionTimeouts, raftpb.MsgVote), electionTimeouts)

	r.receiveFrom(peerID, raftpb.MsgVoteResp, &raftpb.Message{})
	r.expect(r.node.Leads(), diskTerm+1)
}

func TestCandidateWaitsForItsSupportersAfterARivalHasRejectedIt(t *testing.T) {
	r := newRig(t).openWithDefaultTimeout().askForVotesSlowly()
	r.receiveFrom(thirdID, raftpb.MsgVoteResp, &raftpb.Message{Reject: new(true)})
	r.expect(r.sentDuring(electionTimeouts, raftpb.MsgPreVote), 0)
}

func TestCandidateAmongFastDisksWaitsOnlyAfterAFailure(t *testing.T) {
	r := newRig(t).openWithDefaultTimeout().askForVotes()
	r.expect(r.sentDuring(electionTimeouts/2, raftpb.MsgPreVote) > 0, true)

	r.receiveFrom(peerID, raftpb.MsgPreVoteResp, &raftpb.Message{Term: new(uint64(diskTerm + 2))})
	r.expect(r.sentDuring(electionTimeouts/2, raftpb.MsgPreVote), 0)
}

func TestSuccessorWaitsForSlowVoter(t *testing.T) {
	r := newRig(t).openWithDefaultTimeout()
	r.cutOff = true
	r.slowDisk = true
	r.receiveFrom(peerID, raftpb.MsgTimeoutNow, &raftpb.Message{}).wait(2 * second).finishSlowWrite()
	r.expect(r.sentDuring(electionTimeouts, raftpb.MsgVote), electionTimeouts)
}

func TestWinnerWhoseDiskHangsKeepsNoFollowers(t *testing.T) {
	r := newRig(t).openWithDefaultTimeout().askForVotes()
	r.slowDisk = true
	r.receiveFrom(peerID, raftpb.MsgVoteResp, &raftpb.Message{})
	r.expect(r.sentDuring(electionTimeouts, raftpb.MsgHeartbeat), 0)
}

func TestCandidateCampaignsAgain(t *testing.T) {
	runCases(t, map[string]func(*rig){
		"after a split vote": func(r *rig) { r.receiveFrom(peerID, raftpb.MsgVoteResp, &raftpb.Message{Reject: new(true)}) },
		"without an answer":  func(r *rig) { r.wait(hungWrite) },
	}, func(r *rig, end func(*rig)) {
		end(r.openWithDefaultTimeout().askForVotesSlowly())
		r.expect(r.sentDuring(electionTimeouts, raftpb.MsgPreVote) > 0, true)
	})
}

func TestVoterDoesNotCampaignWhileItStoresItsVote(t *testing.T) {
	r := newRig(t).openWithDefaultTimeout()
	r.slowDisk = true
	request := &raftpb.Message{Term: new(uint64(diskTerm + 1)), LogTerm: new(uint64(diskTerm)), Index: new(r.lastIndex())}
	r.receiveFrom(peerID, raftpb.MsgVote, request)
	r.expect(r.sentDuring(electionTimeouts, raftpb.MsgVoteResp), 0) // the vote is not durable

	r.expect(r.finishSlowWrite().recipients(raftpb.MsgVoteResp), peerID)
	r.expectNone(r.sent(raftpb.MsgPreVote))
}

func TestSlowVoterDoesNotAnswerRivalsAtTheSameTime(t *testing.T) {
	r := newRig(t).open()
	ask := func(from uint64, kind raftpb.MessageType, term uint64) *rig {
		return r.receiveFrom(from, kind, &raftpb.Message{Term: &term, LogTerm: new(uint64(diskTerm)), Index: new(r.lastIndex())})
	}
	r.slowDisk = true
	ask(peerID, raftpb.MsgVote, diskTerm+1).wait(second)

	ask(peerID, raftpb.MsgPreVote, diskTerm+2)
	ask(thirdID, raftpb.MsgPreVote, diskTerm+2)
	r.expectNone(r.finishSlowWrite().recipients(raftpb.MsgPreVoteResp))
	r.expect(ask(thirdID, raftpb.MsgPreVote, diskTerm+2).recipients(raftpb.MsgPreVoteResp), thirdID)
}

func TestWinnerKeepsItsFollowersDuringItsFirstWrite(t *testing.T) {
	r := newRig(t).openWithDefaultTimeout().askForVotesSlowly()
	r.slowDisk = true
	r.cutOff = false
	r.receiveFrom(peerID, raftpb.MsgVoteResp, &raftpb.Message{})
	r.expect(r.sentDuring(electionTimeouts, raftpb.MsgHeartbeat), electionTimeouts)
	r.expect(r.finishSlowWrite().node.Leads(), diskTerm+1)
}
