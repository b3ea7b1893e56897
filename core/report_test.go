package core

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// What a restarted daemon finds of its machine reaches the state.
func TestNewFactsAreTold(t *testing.T) {
	v := three(t)
	id := v.ids()[1]
	v.open(id)
	f := &logv1.HostFacts{
		Capacity:    &logv1.Resources{Vcpus: 2, MemoryMib: 2048, DiskMib: 10000},
		Hypervisors: []*logv1.HypervisorFact{{Hypervisor: logv1.Hypervisor_HYPERVISOR_PROCESS}},
	}
	v.nodes[id].node.host.facts = f // as if its inventory had found this
	v.run(10 * second)
	if n := v.nodes[1].node.View().Node(id); n.Host.Facts.HoldsForks || n.Host.Facts.Capacity.Vcpus != 2 {
		t.Fatalf("the state still has the old facts: %v", n.Host.Facts)
	}
}

// A report that Raft did not take, because the leadership is being handed over,
// is not counted as made: a newer one would make the state take it for old.
func TestADroppedReportIsMadeAgain(t *testing.T) {
	v := three(t)
	v.run(5 * second)
	s := v.nodes[1].node.server
	to := v.ids()[2]
	v.cut[to] = true
	h := s.state.Node(1).Host
	s.leading.raft.TransferLeader(to)
	s.leading.report(s.leading.host(1), h, &logv1.Sync{NodeId: 1, BootId: h.BootId, Epoch: h.Epoch, Observations: []*logv1.Observation{
		{Uid: "u", Sequence: h.Sequence + 1, Removed: true},
	}})
	if r := s.leading.host(1).reported; r > h.Sequence {
		t.Fatalf("counts as reported up to %d, and the state has %d", r, h.Sequence)
	}
}
