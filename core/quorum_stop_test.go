package core

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// announceStop sends the leader the Hello of a voter that is about to stop, and returns whether the answer permits that.
func (r *rig) announceStop(voter *logv1.Node) bool {
	r.Helper()
	r.hello(voter.Id, &logv1.Hello{Address: voter.Address, Stopping: true})

	for _, m := range r.out.Messages {
		if m.To == voter.Id && isServerList(m) {
			return m.Envelope.GetServerList().MayStop
		}
	}
	r.Fatalf("got the messages %v, want a ServerList for %s", r.out.Messages, voter.Name)
	return false
}

// Seed 6068261 of the profile fences: the network repeated a heartbeat from a time when its host had no VMs,
// and so needed no longer lease. The voter stopped at once, and the host's VMs were suspended during the restart.
func TestOnlyNewestHeartbeatDecidesWhetherVoterMayStop(t *testing.T) {
	needsLongerLease := func(m *logv1.Heartbeat) { m.NeedsLongerLease = true }
	type arrival struct {
		first, second *logv1.Heartbeat
		wantMayStop   bool
	}

	runCases(t, map[string]arrival{
		"an overtaken heartbeat does not let the voter stop": {
			first:       hostHeartbeat(withNonce(55), needsLongerLease),
			second:      hostHeartbeat(withNonce(54)),
			wantMayStop: false,
		},
		"a newer heartbeat lets the voter stop": {
			first:       hostHeartbeat(withNonce(55), needsLongerLease),
			second:      hostHeartbeat(withNonce(56)),
			wantMayStop: true,
		},
		"an overtaken heartbeat does not make the voter wait": {
			first:       hostHeartbeat(withNonce(55)),
			second:      hostHeartbeat(withNonce(54), needsLongerLease),
			wantMayStop: true,
		},
	}, func(r *rig, c arrival) {
		// One of the three voters stops already, so the quorum needs the next one.
		r.lead().announceStop(r.third)
		r.announceStop(r.peer)

		r.sendHeartbeat(c.first).sendHeartbeat(c.second)

		expectEqual(r, "the second voter may stop", r.announceStop(r.peer), c.wantMayStop)
	})
}
