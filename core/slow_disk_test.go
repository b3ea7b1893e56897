package core

import (
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// slowDisks returns the id and the milliseconds of each slow disk in the status.
func (r *rig) slowDisks() (values []uint64) {
	for _, disk := range r.node.Status().SlowDisks {
		values = append(values, disk.NodeId, uint64(disk.WriteMs))
	}
	return values
}

// probeDisk waits for the server's next probe, and lets that write take a time.
func (r *rig) probeDisk(duration int64) *rig {
	r.Helper()
	r.slowDisk = true
	if r.wait(diskProbeInterval).tick().inFlight == nil {
		r.Fatal("the server has not probed its disk")
	}
	return r.wait(duration).finishSlowWrite()
}

func TestIdleServerReportsItsDiskOnlyWhileThatIsSlow(t *testing.T) {
	r := newRig(t).follow()
	r.slowDisk = true
	r.receiveFrom(peerID, raftpb.MsgApp, r.appendAfter(diskRevision, diskTerm, cordonCommand(1))).wait(second).finishSlowWrite()
	r.expectNone(r.slowDisks()) // one write is no evidence

	r.expect(r.probeDisk(second).probeDisk(second).slowDisks(), selfID, 1000)
	response := r.receiveFrom(peerID, raftpb.MsgHeartbeat, &raftpb.Message{}).sent(raftpb.MsgHeartbeatResp)[0]
	r.expect(len(response.Envelope.SlowDisks), 1)

	r.expectNone(r.probeDisk(milli).probeDisk(milli).probeDisk(milli).slowDisks())
	r.slowDisk = true
	r.expect(r.wait(diskProbeInterval).tick().inFlight == nil, true)
}

func TestOnlyALeaderReportsTheDisksOfOthers(t *testing.T) {
	report := func(r *rig, kind raftpb.MessageType) []uint64 {
		in := r.raftFrom(peerID, kind, &raftpb.Message{})
		in.Envelope.SlowDisks = []*logv1.SlowDisk{{NodeId: peerID, WriteMs: 300}, {NodeId: thirdID, WriteMs: 400}, {NodeId: strangerID, WriteMs: 500}}
		return r.step(in).slowDisks()
	}

	leader := newRig(t).lead()
	leader.expect(report(leader, raftpb.MsgHeartbeatResp), peerID, 300)
	leader.expectNone(leader.wait(slowDiskMemory).tick().slowDisks())

	follower := newRig(t).follow()
	follower.expect(report(follower, raftpb.MsgHeartbeat), peerID, 300, thirdID, 400)
}

// A handover may take answerTimeout, and four writes of the slowest disk for the election.
func TestShutdownOfALeaderWaitsForASlowSuccessor(t *testing.T) {
	const slowWrite = second
	type handover struct {
		elapsed  int64
		wantDone bool
	}

	runCases(t, map[string]handover{
		"the leader still waits after three writes": {elapsed: answerTimeout + 3*slowWrite, wantDone: false},
		"the leader stops after four writes":        {elapsed: answerTimeout + 4*slowWrite, wantDone: true},
	}, func(r *rig, c handover) {
		report := r.lead().raftFrom(peerID, raftpb.MsgHeartbeatResp, &raftpb.Message{})
		report.Envelope.SlowDisks = []*logv1.SlowDisk{{NodeId: peerID, WriteMs: slowWrite / milli}}
		r.step(report)

		r.step(Shutdown{})
		r.wait(c.elapsed).tick()

		expectEqual(r, "the shutdown is done", r.node.Status().Shutdown.Done, c.wantDone)
	})
}
