package isolate

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestLimitsIncludeOverhead(t *testing.T) {
	spec := &blixardv1.VMSpec{Vcpus: 2, MemoryBytes: 1024 << 20}
	a := &logv1.Assignment{Spec: spec}
	if l := LimitsOf(a, false); l.MemoryBytes != 1280<<20 || l.CPUs != 250 || l.Weight != 200 || l.Processes != 1026 {
		t.Errorf("%+v", l)
	}
	if l := LimitsOf(a, true); l.MemoryBytes != 2304<<20 {
		t.Errorf("emulated: %+v", l)
	}
	spec.CpuShares = 256
	if l := LimitsOf(a, false); l.Weight != 50 || l.CPUs != 250 {
		t.Errorf("with a quarter of the CPU shares: %+v", l)
	}
	if l := LimitsOf(&logv1.Assignment{Spec: &blixardv1.VMSpec{}}, false); l.MemoryBytes != 768<<20 || l.CPUs != 150 {
		t.Errorf("what is left out: %+v", l)
	}
}
