package peer

import (
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/blixard/blixard/core"
)

// lane is a class of messages with a queue and a connection of its own, so that no other class delays it. A renewal
// needs the first two lanes. A node that is not a server uses only the second.
type lane string

const (
	// raftHeartbeatLane has Raft's heartbeats, votes and rounds, all of which are small.
	raftHeartbeatLane lane = "heartbeats"
	// leaseLane has heartbeats and Grants. They stay in order, because a Grant may continue its predecessor.
	leaseLane lane = "leases"
	// logLane has Raft's appends, forwarded requests and all else.
	logLane lane = "log"
	// snapshotLane has a new connection for each snapshot, and no queue.
	snapshotLane lane = "snapshot"
)

// laneOf returns the lane of a message.
func laneOf(m core.Message) lane {
	if m.Raft == nil {
		if m.Envelope.GetHeartbeat() != nil || m.Envelope.GetGrant() != nil {
			return leaseLane
		}
		return logLane
	}

	switch m.Raft.GetType() {
	case raftpb.MsgApp, raftpb.MsgAppResp:
		return logLane
	default:
		return raftHeartbeatLane
	}
}

// isUrgent reports whether the packets of a lane should pass others on a full link.
func (l lane) isUrgent() bool { return l == raftHeartbeatLane || l == leaseLane }

// ackTimeout returns how long the data of a lane may stay unacknowledged. The receiver's kernel acknowledges, so a
// busy process causes no timeout until its buffer is full.
func (l lane) ackTimeout() time.Duration {
	if l == snapshotLane { // fills that buffer, and would have to begin again
		return writeTimeout
	}
	return 2 * time.Second
}
