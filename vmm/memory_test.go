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
