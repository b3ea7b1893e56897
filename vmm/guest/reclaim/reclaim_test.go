package reclaim

import (
	"testing"
	"time"
)

// simulate runs the policy in a guest that evicts its cold pages first, and reads the hot ones again at once.
func simulate(hotMiB, coldMiB uint64, duration time.Duration) (leftColdMiB, rereadMiB uint64) {
	const pageKiB = 4
	var decision policy
	var rereadKiB uint64
	coldKiB := coldMiB << 10

	for range duration / roundInterval {
		step := decision.nextStepKiB(sample{cacheKiB: hotMiB<<10 + coldKiB, refaults: rereadKiB / pageKiB})
		fromCold := min(step, coldKiB)
		coldKiB -= fromCold
		rereadKiB += step - fromCold
	}
	return coldKiB >> 10, rereadKiB >> 10
}

func TestPolicyEvictsOnlyColdCache(t *testing.T) {
	cases := []struct {
		name                       string
		hotMiB, coldMiB            uint64
		mostLeftMiB, mostRereadMiB uint64
	}{
		{name: "an unused cache returns", coldMiB: 1536, mostLeftMiB: 128},
		{name: "a busy database is only probed", hotMiB: 1536, mostRereadMiB: 10},
		{name: "the eviction ends at the hot part", hotMiB: 512, coldMiB: 1024, mostRereadMiB: 40},
		{name: "a small cache is not probed", hotMiB: 16},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			left, reread := simulate(c.hotMiB, c.coldMiB, 10*time.Minute)
			if left > c.mostLeftMiB || reread > c.mostRereadMiB {
				t.Errorf("%d MiB of cold cache are left, and %d MiB were read again", left, reread)
			}
		})
	}
}
