package core

const (
	// steadyAfter is how long a cluster must have a leader until each running host has found it.
	steadyAfter = 10 * second
	// maxLeaderGap is the longest time without a leader that does not count as an outage.
	maxLeaderGap = 3 * second
	// returnSettles is how long after an outage another election still belongs to the return of the quorum. By
	// then the first leader has recorded which hosts are missing.
	returnSettles = 5 * second
)

// leadership tracks when the cluster has had a leader, as one server has seen it. A new leader lacks the
// times of earlier heartbeats, and estimates them from this. The times are BOOTTIME, and never shorten a wait.
type leadership struct {
	since, seenAt int64 // the begin and the end of the last period with a leader
	steadyAt      int64 // the end of the last such period of steadyAfter; 0: none since the server's start
	startedAt     int64 // of the server
	returnedAt    int64 // when the last outage ended, or 0
}

// outage is the time from the last steady leader until an election.
type outage struct {
	length    int64
	isUnknown bool
	// lackedQuorum is set if the election was no ordinary one: the server has had no leader for a while, or none since its start.
	lackedQuorum bool
}

// observe notes that the cluster has a leader, which may be this server.
func (l *leadership) observe(now int64, isOwn bool) {
	// A server that starts beside a leader finds it at once.
	hasWaited := now-max(l.seenAt, l.startedAt) > maxLeaderGap
	isFirstLeader := isOwn && l.seenAt == 0
	if hasWaited || isFirstLeader {
		l.returnedAt = now
	}

	if l.seenAt == 0 || now-l.seenAt > maxLeaderGap {
		l.since = now
	}
	l.seenAt = now
	if now-l.since >= steadyAfter {
		l.steadyAt = now
	}
}

func (l *leadership) outageUntil(now int64) outage {
	hadNoLeader := l.seenAt == 0 || now-l.seenAt > maxLeaderGap
	hasJustReturned := l.returnedAt != 0 && now-l.returnedAt < returnSettles
	lackedQuorum := hadNoLeader || hasJustReturned

	if l.steadyAt == 0 {
		return outage{isUnknown: true, lackedQuorum: lackedQuorum}
	}
	return outage{length: now - l.steadyAt, lackedQuorum: lackedQuorum}
}
