package core

import (
	"slices"
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Each case skips the checks of grantOrRefuse, as a bug in them would.
func TestGrantThatViolatesInvariantIsRefused(t *testing.T) {
	cases := []struct {
		name      string
		prepare   func(l *leader, host *logv1.HostState, heartbeat *logv1.Heartbeat)
		wantCause string
	}{
		{
			name: "the epoch is fenced",
			prepare: func(_ *leader, host *logv1.HostState, _ *logv1.Heartbeat) {
				host.EpochState = logv1.EpochState_EPOCH_STATE_FENCED
			},
			wantCause: "which is not active",
		},
		{
			name: "the fence is proposed",
			prepare: func(l *leader, host *logv1.HostState, _ *logv1.Heartbeat) {
				l.viewOfHost(hostID).fencingEpoch = host.Epoch
			},
			wantCause: "whose fence is proposed",
		},
		{
			name:      "another boot asks",
			prepare:   func(_ *leader, _ *logv1.HostState, heartbeat *logv1.Heartbeat) { heartbeat.BootId = "clone" },
			wantCause: "another boot",
		},
		{
			name:      "the state may lack the fence of an earlier leader",
			prepare:   func(l *leader, _ *logv1.HostState, _ *logv1.Heartbeat) { l.term++ },
			wantCause: "entries of earlier terms",
		},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			l := newRig(t).lead().node.server.leading
			node := l.state.Node(hostID)
			heartbeat := &logv1.Heartbeat{NodeId: hostID, BootId: node.Host.BootId, Epoch: node.Host.Epoch, Nonce: 1}
			c.prepare(l, node.Host, heartbeat)

			l.out.Messages = nil
			l.grantLeases(l.viewOfHost(hostID), node, heartbeat)

			if len(l.out.Messages) != 1 || l.out.Messages[0].Envelope.GetGrant().GetRefusal() != grantHitBug {
				t.Errorf("the leader has sent %v, want one refusal because of a bug", l.out.Messages)
			}
			wantOneBug(t, l.queue.bugs, c.wantCause)
		})
	}
}

func TestLeaderRecordsEntryThatWasDecidedForAnotherPosition(t *testing.T) {
	r := newRig(t).lead()
	l := r.node.server.leading
	misplaced := &logv1.Decision{Index: r.lastIndex(), Term: l.term}
	if err := l.raft.Propose(logv1.Encode(misplaced)); err != nil {
		t.Fatal(err)
	}
	l.queue.proposedUntil = r.lastIndex() + 1

	r.tick().commit() // the misplaced entry
	r.commit()        // the record of the bug

	wantOneBug(t, slices.Collect(r.node.State().Bugs), "decided for another position")
}

func wantOneBug(t *testing.T, bugs []*logv1.Bug, cause string) {
	t.Helper()
	if len(bugs) != 1 || !strings.Contains(bugs[0].Cause, cause) {
		t.Errorf("got the bugs %v, want one whose cause contains %q", bugs, cause)
	}
}
