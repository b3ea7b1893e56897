package vmm

import "testing"

func TestLimitLeavesMemoryForTheRestOfTheMachine(t *testing.T) {
	cases := []struct {
		name    string
		host    HostMemory
		wantMiB uint64
	}{
		{"a large machine keeps a 32nd", HostMemory{MachineMiB: 16384, CapacityMiB: DefaultCapacityMiB(16384)}, 15872},
		{"a small one keeps 384 MiB, whatever its capacity", HostMemory{MachineMiB: 2048, CapacityMiB: 4096}, 1664},
		{"a configured capacity also limits the growth", HostMemory{MachineMiB: 16384, CapacityMiB: 4096}, 5120},
		{"other programs lower the limit", HostMemory{MachineMiB: 16384, CapacityMiB: 15360, OthersMiB: 8192}, 7936},
		{"but not below the reservations", HostMemory{MachineMiB: 16384, CapacityMiB: 15360, OthersMiB: 8192, ReservedMiB: 9000, WholeVMs: 1}, 9128},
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
		{"five minutes are, with their least use", 1, 500, 512},
		{"a small decrease changes nothing", 30, 420, 512},
		{"an increase is reported", 30, 900, 928},
		{"a large decrease too", 30, 300, 320},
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

func TestVictimIsAboveItsAllowance(t *testing.T) {
	full := HostMemory{MachineMiB: 16384, CapacityMiB: DefaultCapacityMiB(16384), ReservedMiB: 22*640 + 3*256, WholeVMs: 22}
	score := func(usedMiB int, reservedMiB uint64, mayGrow bool) int {
		return usedMiB + full.OOMScoreAdj(reservedMiB, mayGrow)*int(full.LimitMiB())/1000
	}
	modestService := score(250, 256, true)
	cases := []struct {
		name             string
		victim, survivor int
	}{
		{"a service that has grown, before a VM with a usual hypervisor", score(300, 256, true), score(640+40, 640, false)},
		{"a VM with a large hypervisor, before a service within its reservation", score(640+100, 640, false), modestService},
		{"another program with 500 MiB, before that service", 500, modestService},
	}
	for _, c := range cases {
		if c.victim <= c.survivor {
			t.Errorf("%s: the scores are %d and %d", c.name, c.victim, c.survivor)
		}
	}
}
