package core

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// ofEarlierDaemon makes a heartbeat one of the daemon that ran before that of hostHeartbeat, in the same boot.
func ofEarlierDaemon(m *logv1.Heartbeat) {
	m.Nonce = 1 << 40
	m.ListTime -= second
}

// ofNewDaemon makes a heartbeat the first one of a daemon, which has had no Grant yet.
func ofNewDaemon(m *logv1.Heartbeat) {
	m.Nonce = 1 << 50
	m.ListTerm = 0
	m.ListTime = 0
}

func withShutdown(m *logv1.Heartbeat) { m.Shutdown = &logv1.Shutdown{} }

func fromAddress(address string) func(*logv1.Heartbeat) {
	return func(m *logv1.Heartbeat) { m.Address = address }
}

// Seed 1244394: a running host was recorded as shutting down, half a minute after its shutdown was cancelled.
func TestOnlyNewestHeartbeatChangesTheState(t *testing.T) {
	type testCase struct {
		// before arrive between a heartbeat with the nonce 55 and last.
		before        []*logv1.Heartbeat
		last          *logv1.Heartbeat
		wantProposals int
	}
	moved := fromAddress("elsewhere:7000")
	otherBoot := hostHeartbeat(ofOtherBoot, ofNewDaemon)

	runCases(t, map[string]testCase{
		"a newer shutdown is recorded":                {last: hostHeartbeat(withNonce(56), withShutdown), wantProposals: 1},
		"an overtaken shutdown is not":                {last: hostHeartbeat(withNonce(54), withShutdown)},
		"nor after a heartbeat of another boot":       {before: []*logv1.Heartbeat{otherBoot}, last: hostHeartbeat(withNonce(54), withShutdown)},
		"nor the shutdown of an earlier daemon":       {last: hostHeartbeat(ofEarlierDaemon, withShutdown)},
		"a new daemon moves its host":                 {last: hostHeartbeat(ofNewDaemon, moved), wantProposals: 1},
		"an earlier daemon does not move it back":     {last: hostHeartbeat(ofEarlierDaemon, moved)},
		"an overtaken heartbeat does not move a host": {last: hostHeartbeat(withNonce(54), moved)},
		"a daemon continues after a late first heartbeat of its predecessor": {
			before: []*logv1.Heartbeat{hostHeartbeat(ofNewDaemon)}, last: hostHeartbeat(withNonce(56), withShutdown), wantProposals: 1,
		},
	}, func(r *rig, c testCase) {
		r.lead().wait(hostProposalRetry).sendHeartbeat(hostHeartbeat())
		for _, heartbeat := range c.before {
			r.sendHeartbeat(heartbeat)
		}
		r.expect(len(r.sendHeartbeat(c.last).proposals()), c.wantProposals)
	})
}

func TestOvertakenHeartbeatDoesNotHideALapse(t *testing.T) {
	r := newRig(t).lead()
	for range silentAfterRenewals {
		r.wait(renewMs * milli).sendHeartbeat(hostHeartbeat(withLapse))
		r.sendHeartbeat(hostHeartbeat(withNonce(54)))
	}

	r.wait(renewMs * milli).sendHeartbeat(hostHeartbeat(withLapse))
	r.expect(r.proposals(), &logv1.SuspectOp{NodeId: hostID, Epoch: rigEpoch, Suspect: true, Lapsed: true})
}

// An old answer to a probe would postpone the failover from a machine that has lost its power since.
func TestOvertakenHeartbeatShowsNoMachineAsReachable(t *testing.T) {
	r := newRig(t).lead().sendHeartbeat(hostHeartbeat())
	probed := r.node.server.leading.viewOfHost(peerID)
	reaches := func(m *logv1.Heartbeat) { m.Reachable = []uint64{peerID} }

	r.sendHeartbeat(hostHeartbeat(withNonce(54), reaches))
	expectEqual(r, "the machine is reachable after an overtaken heartbeat", probed.reachableAt != 0, false)
	r.sendHeartbeat(hostHeartbeat(withNonce(56), reaches))
	expectEqual(r, "the machine is reachable after a newer heartbeat", probed.reachableAt != 0, true)
}

func TestEarlierDaemonDoesNotChangeTheRecordedVersion(t *testing.T) {
	r := newRig(t).lead().sendHeartbeat(hostHeartbeat()).wait(hostProposalRetry)
	proposalsAfter := func(heartbeat *logv1.Heartbeat) int {
		in := r.envelopeFrom(hostID, &logv1.Envelope{Body: &logv1.Envelope_Heartbeat{Heartbeat: heartbeat}})
		in.Envelope.MaxClusterVersion = r.host.MaxClusterVersion + 1
		return len(r.step(in).proposals())
	}

	r.expect(proposalsAfter(hostHeartbeat(ofEarlierDaemon)), 0)
	r.expect(proposalsAfter(hostHeartbeat(ofNewDaemon)), 1)
}

// A status report, which gets no answer, may overtake a renewal.
func TestOvertakenHeartbeatIsGranted(t *testing.T) {
	r := newRig(t).lead().sendHeartbeat(hostHeartbeat(asStatusReport))
	r.expect(r.answerTo(hostHeartbeat(withNonce(54))).Granted, true)
}
