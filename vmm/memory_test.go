package vmm

import "testing"

func TestLimitLiesBetweenCapacityAndMachine(t *testing.T) {
	cases := []struct {
		name                             string
		machineMiB, capacityMiB, wantMiB uint64
	}{
		{"a large machine keeps a 32nd", 16384, DefaultCapacityMiB(16384), 15872},
		{"a small machine keeps 256 MiB", 2048, DefaultCapacityMiB(2048), 1792},
		{"a configured capacity also limits the growth", 16384, 4096, 5120},
		{"too large a capacity does not endanger the daemon", 2048, 4096, 1792},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) { wantEqual(t, MemoryLimitMiB(c.machineMiB, c.capacityMiB), c.wantMiB) })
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
