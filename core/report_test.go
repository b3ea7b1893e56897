package core

import (
	"testing"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestFactsOfRestartedDaemonReplaceTheRecordedOnes(t *testing.T) {
	forEachCase(t, map[string]func(*logv1.HostFacts){
		"a smaller capacity is recorded": func(f *logv1.HostFacts) { f.Capacity.Vcpus /= 2 },
		"a lost capability is dropped":   func(f *logv1.HostFacts) { f.HoldsForks = false },
	}, func(t *testing.T, change func(*logv1.HostFacts)) {
		v := newThreeNodes(t)
		host := v.byName(t, "n2")
		want := usualFacts()
		change(want)

		v.openNodeWithFacts(host, proto.CloneOf(want))
		v.runFor(10 * second)

		got := v.nodes[1].node.View().Node(host).Host.Facts
		if !proto.Equal(got, want) {
			t.Errorf("the recorded facts: got %v, want %v", got, want)
		}
	})
}

// Raft drops proposals during a transfer of the leadership, so the report must wait until the transfer has failed.
func TestReportWaitsForTheEndOfTransfer(t *testing.T) {
	v := newThreeNodes(t)
	v.runFor(5 * second)
	s := v.nodes[1].node.server
	to := v.nodeIDs()[2]
	v.cut[to] = true
	s.leading.raft.TransferLeader(to)

	// The leader's own host would replace the heartbeat with a newer one.
	h := s.state.Node(to).Host
	observation := &logv1.Observation{Uid: "u", Sequence: h.Sequence + 1, Removed: true}
	s.leading.queueReport(s.leading.viewOfHost(to), &logv1.Heartbeat{NodeId: to, BootId: h.BootId, Epoch: h.Epoch, Observations: []*logv1.Observation{observation}})
	v.runFor(3 * second)
	if got := s.state.Node(to).Host.Sequence; got != observation.Sequence {
		t.Fatalf("the state has the reports up to %d, want %d", got, observation.Sequence)
	}
}
