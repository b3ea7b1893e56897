package core

import (
	"bytes"
	"encoding/binary"
	"math"
	"slices"

	"go.etcd.io/raft/v3/raftpb"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/mark"
)

// Raft's output waits while a batch is in flight, and so do its heartbeats and rounds. A saturated disk would then
// cause elections, and suspend VMs. So during a slow write, a server sends and answers Raft heartbeats itself, and a leader
// confirms its leadership with a roll call in place of a round.
//
// A Raft heartbeat and its response state only the current term of their sender, so they may leave once that term is durable.
// If a quorum responds to a roll call that began after a host's heartbeat arrived, each later leader is elected after that
// heartbeat was sent, and its window covers the lease. That is the argument of a round.
//
// A round also waits until the commit index is applied, which needs the disk. A renewal doesn't need that wait:
//   - The leader has applied an entry of its own term, so its state has all fences of earlier terms.
//   - hostView.fencingEpoch blocks it from the proposal of a fence in its own term, applied or not.
//   - Hosts get their desired state only from the applied state of a leader, so no host has a newer one than this state.
//
// All answers that rely on the absence of something still wait for their round: an unknown host may have been admitted
// by an entry that is not applied yet.

const (
	// slowWrite is the time after which Raft heartbeats no longer wait for the batch in flight.
	slowWrite = 100 * milli
	// hungWrite is the time after which they wait again. The others then elect another leader, or record the absence
	// of a follower. The time is long, because an election needs several writes, and the other disks may be as slow.
	hungWrite = 10 * second
	// overtakenWrite replaces hungWrite for a leader whose followers have stored the entries that it still writes.
	overtakenWrite = 3 * second
	// writeMargin is how many times longer than another write one may take on a disk of the same speed. A write with a
	// checkpoint of the database has up to three syncs.
	writeMargin = 4
)

// rollCall is a leader's request for a response from each voter. At most one is open at a time.
type rollCall struct {
	count      uint64                    // of the roll calls in this term
	heartbeats map[*logv1.Heartbeat]bool // that arrived before the open roll call began; empty if none is open
	responders map[uint64]bool
}

// rollCallIDSize is the length of the context in the Raft heartbeats of a roll call. Raft's own contexts have 8 bytes.
const rollCallIDSize = 16

// isWriteSlow reports whether the batch in flight has taken at least slowWrite, and less than limit.
func (s *server) isWriteSlow(limit int64) bool {
	elapsed := s.now.Boot - s.writeStartedAt
	return s.writer.busy && elapsed >= slowWrite && elapsed < limit
}

// answerDuringSlowWrite responds to a heartbeat that Raft has processed. Raft's own response follows after the
// write, as a harmless duplicate.
func (s *server) answerDuringSlowWrite(raftHeartbeat *raftpb.Message) {
	if !s.isWriteSlow(hungWrite) {
		return
	}

	// The log in memory gets a hard state only once that is durable.
	durable, _, _ := s.log.InitialState() // it returns no error
	term := s.raft.BasicStatus().GetTerm()
	if raftHeartbeat.GetTerm() != term || durable.GetTerm() != term {
		mark.ReachIf(raftHeartbeat.GetTerm() == term, "raft: a heartbeat arrives during the slow write of its term")
		return
	}

	s.sendRaft(&raftpb.Message{
		Type:    raftpb.MsgHeartbeatResp.Enum(),
		From:    new(s.id.ID),
		To:      raftHeartbeat.From,
		Term:    &term,
		Context: raftHeartbeat.Context,
	})
}

// leadDuringSlowWrite sends a leader's Raft heartbeats of one tick, with a roll call for the hosts' heartbeats that wait.
func (s *server) leadDuringSlowWrite() {
	if !s.writer.busy || s.leaderID() != s.id.ID || !s.isVoteDurable() {
		return
	}
	s.noteOvertaking()
	if !s.isWriteSlow(s.slowWriteLimit()) {
		return
	}

	// The winner of an election takes up its duties after its first write, and until then only keeps its followers.
	hasDuties := s.Leads() != 0
	var rollCallID []byte
	if hasDuties {
		rollCallID = s.leading.openRollCall()
	}

	// The Raft heartbeats have no commit index, because that depends on the progress of each follower.
	meta := s.state.Meta()
	for _, id := range slices.Concat(meta.Voters, meta.Learners) {
		if id == s.id.ID {
			continue
		}
		s.sendRaft(&raftpb.Message{
			Type:    raftpb.MsgHeartbeat.Enum(),
			From:    new(s.id.ID),
			To:      &id,
			Term:    new(s.raft.BasicStatus().GetTerm()),
			Context: rollCallID,
		})
	}

	if hasDuties {
		s.leading.countResponder(s.id.ID)
	}
}

// noteOvertaking records when the followers have committed the entries that this leader still writes.
func (s *server) noteOvertaking() {
	if !s.isOvertaken() && s.raft.BasicStatus().GetCommit() > s.log.lastIndex() {
		s.overtakenAt = s.now.Boot
	}
}

func (s *server) isOvertaken() bool { return s.overtakenAt > s.writeStartedAt }

// slowWriteLimit returns how long a write may take before this leader lets another server take over.
func (s *server) slowWriteLimit() int64 {
	switch {
	case len(s.state.Meta().GetVoters()) == 1:
		return math.MaxInt64
	case s.Leads() == 0: // no lease is renewed during the first write of a term, which follows that of the vote
		return min(writeMargin*int64(s.writeTimes.lastMs[0])*milli, hungWrite)
	case s.isOvertaken(): // a successor whose disk is as slow would be no gain
		followersNeeded := s.overtakenAt - s.writeStartedAt
		return min(max(overtakenWrite, writeMargin*followersNeeded), hungWrite)
	default:
		return hungWrite
	}
}

// openRollCall returns the id of the open roll call. If there is none, it begins one for the heartbeats that wait.
func (l *leader) openRollCall() []byte {
	if len(l.rollCall.heartbeats) == 0 {
		l.rollCall = rollCall{count: l.rollCall.count + 1, heartbeats: l.rounds.queuedHeartbeats(), responders: map[uint64]bool{}}
	}
	return l.rollCallID()
}

// rollCallID returns the id of the newest roll call. Ids are unique, because only one process leads in a term.
func (l *leader) rollCallID() []byte {
	b := binary.BigEndian.AppendUint64(nil, l.term)
	return binary.BigEndian.AppendUint64(b, l.rollCall.count)
}

// takeRollCallResponse counts the response to a roll call, and removes its context, which Raft would take for
// that of a round. Other messages are left as they are.
func (s *server) takeRollCallResponse(m *raftpb.Message) {
	if m.GetType() != raftpb.MsgHeartbeatResp || len(m.Context) != rollCallIDSize {
		return
	}
	id := m.Context
	m.Context = nil

	if s.Leads() == 0 || m.GetTerm() != s.leading.term {
		return
	}
	if bytes.Equal(id, s.leading.rollCallID()) {
		s.leading.countResponder(m.GetFrom())
	}
}

// countResponder notes that a server follows this leader. With a quorum, it closes the roll call and answers the renewals.
func (l *leader) countResponder(id uint64) {
	call := &l.rollCall
	if len(call.heartbeats) == 0 {
		return
	}
	call.responders[id] = true

	voters := l.state.Meta().GetVoters()
	votes := 0
	for _, voter := range voters {
		if call.responders[voter] {
			votes++
		}
	}
	if 2*votes <= len(voters) {
		return
	}

	confirmed := call.heartbeats
	call.heartbeats = nil

	// Before that, the state may lack a fence or a change of the voters from an earlier term.
	if l.state.Meta().GetAppliedTerm() != l.term {
		mark.Reach("leases: a roll call ends before an entry of its term is applied")
		return
	}

	isConfirmedRenewal := func(heartbeat *logv1.Heartbeat) bool {
		node := l.state.Node(heartbeat.NodeId)
		return confirmed[heartbeat] && holdsLeases(node) && node.Host.BootId == heartbeat.BootId
	}
	for _, heartbeat := range l.rounds.takeHeartbeats(isConfirmedRenewal) {
		mark.Reach("leases: a roll call confirms a renewal during a slow write")
		heartbeat.Withdrawing = nil // an entry that is not applied yet may have put the replica back in service
		l.grantOrRefuse(heartbeat)
	}
}
