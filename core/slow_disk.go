package core

import (
	"slices"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Each server measures its own writes. The responses to Raft heartbeats bring the result to the leader, and its Raft heartbeats
// pass it on, so any server can raise the alert. Grants bring it to the hosts. Nothing is stored, and only a node's own waits
// depend on it: for votes, and before a planned stop. No lease and no fence does.

const (
	// diskProbeInterval is the time between the writes that show an idle server whether its disk is still slow.
	diskProbeInterval = 10 * second
	// slowDiskMemory is how long a report counts. It outlasts an election, during which no reports arrive.
	slowDiskMemory = 30 * second
)

// writeTimes has the durations of a server's last writes. Writes that have not happened yet count as fast.
type writeTimes struct {
	lastMs  [5]uint32 // newest first
	endedAt int64
}

func (w *writeTimes) add(now, duration int64) {
	const hourMs = 3_600_000
	copy(w.lastMs[1:], w.lastMs[:])
	w.lastMs[0] = uint32(min(duration/milli, hourMs))
	w.endedAt = now
}

func (w *writeTimes) medianMs() uint32 {
	sorted := w.lastMs
	slices.Sort(sorted[:])
	return sorted[len(sorted)/2]
}

// probeSlowDisk repeats a write if the last ones were slow. Otherwise an idle cluster would neither confirm nor end the report.
func (s *server) probeSlowDisk() {
	isDue := !s.writer.busy && s.now.Boot-s.writeTimes.endedAt >= diskProbeInterval
	if !isDue || s.leaderID() == 0 { // the write would delay an election
		return
	}
	if max(s.writeTimes.lastMs[0], s.writeTimes.medianMs()) >= record.SlowWriteMs {
		s.writer.extraOps = s.writer.ensureBatch(s.writer.extraOps)
	}
}

// slowDisks returns the voters that have recently reported slow writes, in the order of their ids.
func (s *server) slowDisks() (disks []*logv1.SlowDisk) {
	for _, id := range s.state.Meta().GetVoters() {
		if id == s.id.ID {
			if writeMs := s.writeTimes.medianMs(); writeMs >= record.SlowWriteMs {
				disks = append(disks, &logv1.SlowDisk{NodeId: id, WriteMs: writeMs})
			}
			continue
		}

		if peer := s.starts.contacts[id]; peer != nil && s.now.Boot < peer.slowDiskUntil {
			disks = append(disks, peer.slowDisk)
		}
	}
	return disks
}

// noteSlowDisks takes the reports in the envelope of a Raft message. Only those of a leader count for other servers than the
// sender, or a report would circulate after its disk has recovered.
func (s *server) noteSlowDisks(envelope *logv1.Envelope, m *raftpb.Message) {
	for _, disk := range envelope.SlowDisks {
		isFirstHand := disk.GetNodeId() == envelope.From
		isVoter := slices.Contains(s.state.Meta().GetVoters(), disk.GetNodeId())
		if isVoter && (isFirstHand || isFromLeader(m)) {
			peer := s.contactOf(disk.NodeId)
			peer.slowDisk = disk
			peer.slowDiskUntil = s.now.Boot + slowDiskMemory
		}
	}
}

// slowestWriteMs returns the time for a write of the slowest voter, or 0 if no disk is slow.
func slowestWriteMs(disks []*logv1.SlowDisk) (slowestMs uint32) {
	for _, disk := range disks {
		slowestMs = max(slowestMs, disk.GetWriteMs())
	}
	return slowestMs
}

// allowForWrites lengthens a time limit that contains a few writes of the servers. With fast disks it returns the limit itself.
func (n *Node) allowForWrites(limit int64) int64 {
	disks := n.grantedSlowDisks
	if n.server != nil {
		disks = n.server.slowDisks()
	}
	return limit + min(writeMargin*int64(slowestWriteMs(disks))*milli, hungWrite)
}
