package vmm

import "testing"

func TestLimitLeavesMemoryForTheRestOfTheMachine(t *testing.T) {
	cases := []struct {
		name    string
		host    HostMemory
		wantMiB uint64
	}{
		{"a large machine keeps a 32nd", HostMemory{MachineMiB: 16384, CapacityMiB: DefaultCapacityMiB(16384)}, 15872},
		{"a small machine keeps 384 MiB, whatever its capacity", HostMemory{MachineMiB: 2048, CapacityMiB: 4096}, 1664},
		{"a configured capacity also limits the growth", HostMemory{MachineMiB: 16384, CapacityMiB: 4096}, 5120},
		{"other programs lower the limit", HostMemory{MachineMiB: 16384, CapacityMiB: 15360, OthersMiB: 8192}, 7936},
		{"other programs do not lower the limit below the reservations", HostMemory{MachineMiB: 16384, CapacityMiB: 15360, OthersMiB: 8192, ReservedMiB: 9000, WholeVMs: 1}, 9128},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) { wantEqual(t, c.host.LimitMiB(), c.wantMiB) })
	}
}

func TestSustainedUseIgnoresPeaksAndSmallChanges(t *testing.T) {
	const reservedMiB = 256
	steps := []struct {
		name             string
		samples          int
		usedMiB, wantMiB uint64
	}{
		{"a peak is not reported", 29, 2000, 0},
		{"the least use of five minutes is reported", 1, 500, 512},
		{"a small decrease changes nothing", 30, 420, 512},
		{"an increase is reported", 30, 900, 928},
		{"a large decrease is reported", 30, 300, 320},
		{"a return to the reservation counts at once", 1, reservedMiB, 0},
	}

	var use SustainedUse
	for _, step := range steps {
		var got uint64
		for range step.samples {
			got = use.Add(step.usedMiB, reservedMiB)
		}
		if got != step.wantMiB {
			t.Errorf("%s: got %d MiB, want %d", step.name, got, step.wantMiB)
		}
	}
}

// oomScore returns the score that Linux gives to a process, in MiB. The OOM killer ends the process with the highest.
// An oom_score_adj counts in thousandths of the limit.
func oomScore(host HostMemory, usedMiB, scoreAdj int) int {
	return usedMiB + scoreAdj*int(host.LimitMiB())/1000
}

func TestOOMKillerFirstEndsProcessAboveItsAllowance(t *testing.T) {
	// The host is full, with 22 VMs that reserve all their memory and 3 services that may grow.
	const (
		vmMiB      = 640
		serviceMiB = 256
	)
	host := HostMemory{MachineMiB: 16384, CapacityMiB: DefaultCapacityMiB(16384), ReservedMiB: 22*vmMiB + 3*serviceMiB, WholeVMs: 22}
	vmAdj := host.OOMScoreAdj(vmMiB, false)
	serviceAdj := host.OOMScoreAdj(serviceMiB, true)

	usualVM := oomScore(host, vmMiB+40, vmAdj) // with the memory of its hypervisor
	largeVM := oomScore(host, vmMiB+100, vmAdj)
	modestService := oomScore(host, serviceMiB-6, serviceAdj)
	grownService := oomScore(host, serviceMiB+44, serviceAdj)
	otherProgram := oomScore(host, 500, 0)

	type order struct{ victim, survivor int }
	runCases(t, map[string]order{
		"a service that has grown, before a VM with a usual hypervisor":         {victim: grownService, survivor: usualVM},
		"a VM with a large hypervisor, before a service within its reservation": {victim: largeVM, survivor: modestService},
		"another program, before a service within its reservation":              {victim: otherProgram, survivor: modestService},
	}, func(t *testing.T, c order) {
		if c.victim <= c.survivor {
			t.Errorf("the victim has the score %d, want more than the survivor's %d", c.victim, c.survivor)
		}
	})
}
