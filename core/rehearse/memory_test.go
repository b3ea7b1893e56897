package rehearse

import (
	"slices"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func (s *scene) reportSustained(name string, mib uint64) {
	vm := s.state.VM(name)
	observed := &logv1.Observation{
		Uid: vm.Uid, Incarnation: vm.Placement.Incarnation, Attempt: 1, Sequence: 1,
		Phase: logv1.Phase_PHASE_RUNNING, Lease: vm.Placement.Lease, LeaseMs: vm.Placement.LeaseMs, SustainedMemoryMib: mib,
	}
	report := &logv1.HostReportOp{NodeId: vm.Placement.NodeId, BootId: vm.Placement.Node, Epoch: 1, Observations: []*logv1.Observation{observed}}
	s.must(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: report}})
}

func TestLossNamesVMsAboveTheirReservations(t *testing.T) {
	s := newScene(t, 4096, 4096, 4096)
	for _, name := range []string{"moves", "neighbor", "unaffected"} { // one on each host
		s.create(name, 1024, func(spec *blixardv1.VMSpec) { spec.MemoryReservationBytes = 256 << 20 })
		s.reportSustained(name, 512)
	}

	var got []string
	for _, excess := range s.forecast("n1").MemoryExcesses() {
		got = append(got, excess.Vm)
	}
	if want := []string{"moves", "neighbor"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
