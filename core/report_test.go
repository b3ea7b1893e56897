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

// Raft drops proposals during a leadership transfer. A dropped report must not count as proposed, or
// a newer report would make its observations stale.
func TestDroppedReportIsProposedAgain(t *testing.T) {
	v := newThreeNodes(t)
	v.runFor(5 * second)
	s := v.nodes[1].node.server
	to := v.nodeIDs()[2]
	v.cut[to] = true
	h := s.state.Node(1).Host
	s.leading.raft.TransferLeader(to)
	s.leading.proposeReport(s.leading.viewOfHost(1), h, &logv1.Heartbeat{NodeId: 1, BootId: h.BootId, Epoch: h.Epoch, Observations: []*logv1.Observation{
		{Uid: "u", Sequence: h.Sequence + 1, Removed: true},
	}})
	if r := s.leading.viewOfHost(1).proposedSequence; r > h.Sequence {
		t.Fatalf("counts as reported up to %d, and the state has %d", r, h.Sequence)
	}
}
