package core

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestRestartedDaemonReportsNewFacts(t *testing.T) {
	v := newThreeNodes(t)
	id := v.nodeIDs()[1]
	v.openNode(id)
	f := &logv1.HostFacts{
		Capacity:    &logv1.Resources{Vcpus: 2, MemoryMib: 2048, DiskMib: 10000},
		Hypervisors: []*logv1.HypervisorFact{{Hypervisor: blixardv1.Hypervisor_HYPERVISOR_PROCESS}},
	}
	v.nodes[id].node.host.facts = f // as if its inventory had found this
	v.runFor(10 * second)
	if n := v.nodes[1].node.View().Node(id); n.Host.Facts.HoldsForks || n.Host.Facts.Capacity.Vcpus != 2 {
		t.Fatalf("the state still has the old facts: %v", n.Host.Facts)
	}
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
