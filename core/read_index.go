package core

import (
	"encoding/binary"
	"slices"

	"go.etcd.io/raft/v3"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/mark"
)

// rounds batches linearizable reads and grants. Both need proof that a quorum still followed the
// leader after the request arrived (ReadIndex: Ongaro's thesis, 6.4). One round is in flight at a
// time. Later requests wait for the next round, so no round is older than a request that it serves.
type rounds struct {
	seed      uint64
	count     uint64 // of the attempts of all rounds
	first     uint64 // the first attempt of the current round
	term      uint64 // of the newest attempt
	waiting   ask    // for the next round
	inFlight  ask    // in the current round
	startedAt int64
	done      []confirmed // confirmed, and waiting until their index is applied
}

// ask holds the requests of one round.
type ask struct {
	reads  []read
	grants []*logv1.Heartbeat
}

func (a ask) isEmpty() bool { return len(a.reads) == 0 && len(a.grants) == 0 }

// confirmed is a round that a quorum has confirmed, with the commit index of that time.
type confirmed struct {
	ask
	index uint64
}

// roundRetry is the time after which an unconfirmed round is repeated.
const roundRetry = 500 * milli

func (r *rounds) init(seed uint64) { r.seed = seed }

func (r *rounds) queueRead(q read) { r.waiting.reads = append(r.waiting.reads, q) }

// requestContext returns the id of the newest attempt. Ids are unique even across restarts, because a
// late answer to an old round proves nothing (etcd#20418).
func (r *rounds) requestContext() []byte {
	b := binary.BigEndian.AppendUint64(nil, r.seed)
	return binary.BigEndian.AppendUint64(b, r.count)
}

// isOfCurrentRound reports whether an id is that of any attempt of the round in flight. All of them began after its
// requests had arrived. If only the newest one counted, a round trip of more than roundRetry would let no round end.
func (r *rounds) isOfCurrentRound(id []byte) bool {
	const numberBytes = 8

	if r.inFlight.isEmpty() || len(id) != 2*numberBytes {
		return false
	}
	seed := binary.BigEndian.Uint64(id)
	attempt := binary.BigEndian.Uint64(id[numberBytes:])
	return seed == r.seed && r.first <= attempt && attempt <= r.count
}

// maybeStart starts a round for the waiting requests, unless one is in flight.
func (r *rounds) maybeStart(s *server) {
	if !r.inFlight.isEmpty() {
		r.repeatInNewTerm(s)
		return
	}
	if r.waiting.isEmpty() || s.leaderID() == 0 || !s.hasCurrentCommit() {
		return
	}

	r.inFlight = r.waiting
	r.waiting = ask{}
	r.first = r.count + 1
	r.sendReadIndex(s)
}

// repeatInNewTerm repeats the round in flight if it went to an earlier leader. Suppose that a follower has a read
// in flight when the leader loses its power, and wins the election. The heartbeats of all hosts then wait behind that
// round, and their leases have less time left than roundRetry.
func (r *rounds) repeatInNewTerm(s *server) {
	if len(r.inFlight.reads) == 0 {
		return // heartbeats don't outlast their term: see dropGrants
	}

	isOfEarlierTerm := r.term != s.raft.BasicStatus().GetTerm()
	if isOfEarlierTerm && s.leaderID() != 0 && s.hasCurrentCommit() {
		r.sendReadIndex(s)
	}
}

// hasCurrentCommit reports whether this server is a follower, or has committed an entry in its term
// as leader. Before that, its commit index may miss writes acknowledged in an earlier term. Raft
// waits for this itself, except with a single voter (Ongaro's thesis, 6.4, step 1).
func (s *server) hasCurrentCommit() bool {
	st := s.raft.BasicStatus()
	if st.RaftState != raft.StateLeader {
		return true
	}
	term, err := s.log.Term(st.GetCommit())
	return err == nil && term == st.GetTerm()
}

func (r *rounds) sendReadIndex(s *server) {
	r.count++
	r.term = s.raft.BasicStatus().GetTerm()
	r.startedAt = s.now.Boot
	s.raft.ReadIndex(r.requestContext())
}

// expireAndRetry fails the reads that have timed out, and repeats a lost round. Confirmed reads
// expire too, because a partitioned or removed server may never apply their index.
func (r *rounds) expireAndRetry(s *server) {
	r.waiting.expireReads(s)
	r.inFlight.expireReads(s)
	for i := range r.done {
		r.done[i].expireReads(s)
	}

	isOverdue := !r.inFlight.isEmpty() && s.now.Boot-r.startedAt >= roundRetry
	if isOverdue && s.leaderID() != 0 {
		r.sendReadIndex(s)
	}
}

func (a *ask) expireReads(s *server) {
	a.reads = slices.DeleteFunc(a.reads, func(q read) bool {
		if s.now.Boot < q.deadline {
			return false
		}
		s.replyError(q.id, logv1.ErrorCode_ERROR_CODE_NO_QUORUM, "no quorum confirmed the read in time",
			"'blixard cluster status' shows which servers are missing")
		return true
	})
}

// handleReadState marks the current round as confirmed, if st belongs to it.
func (r *rounds) handleReadState(st raft.ReadState) {
	if !r.isOfCurrentRound(st.RequestCtx) {
		mark.ReachIf(!r.inFlight.isEmpty(), "raft: an earlier round is confirmed during a later one")
		return
	}
	r.done = append(r.done, confirmed{ask: r.inFlight, index: st.Index})
	r.inFlight = ask{}
}

// dropGrants discards the queued heartbeats when this server loses the leadership. The hosts will retry.
func (r *rounds) dropGrants() {
	for _, stage := range r.stages() {
		mark.ReachIf(len(stage.grants) > 0, "leases: a leader is deposed while heartbeats wait for their round")
		stage.grants = nil
	}
}

// stages returns the requests that have no answer yet, oldest first.
func (r *rounds) stages() []*ask {
	var stages []*ask
	for i := range r.done {
		stages = append(stages, &r.done[i].ask)
	}
	return append(stages, &r.inFlight, &r.waiting)
}

// queuedHeartbeats returns the set of the heartbeats that wait for an answer.
func (r *rounds) queuedHeartbeats() map[*logv1.Heartbeat]bool {
	heartbeats := map[*logv1.Heartbeat]bool{}
	for _, stage := range r.stages() {
		for _, heartbeat := range stage.grants {
			heartbeats[heartbeat] = true
		}
	}
	return heartbeats
}

// takeHeartbeats removes and returns the queued heartbeats that isWanted selects, oldest first.
func (r *rounds) takeHeartbeats(isWanted func(*logv1.Heartbeat) bool) (taken []*logv1.Heartbeat) {
	for _, stage := range r.stages() {
		var kept []*logv1.Heartbeat
		for _, heartbeat := range stage.grants {
			if isWanted(heartbeat) {
				taken = append(taken, heartbeat)
			} else {
				kept = append(kept, heartbeat)
			}
		}
		stage.grants = kept
	}
	return taken
}

// serveConfirmed answers the requests of the confirmed rounds whose index has been applied.
func (r *rounds) serveConfirmed(s *server) {
	for len(r.done) > 0 && s.state.Revision() >= r.done[0].index {
		round := r.done[0]
		r.done = r.done[1:]

		for _, q := range round.reads {
			s.answerRead(q.id, q.vm)
		}
		if s.leading != nil {
			for _, heartbeat := range round.grants {
				s.leading.grantOrRefuse(heartbeat)
			}
		}
	}
}
