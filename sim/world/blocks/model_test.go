package blocks

import (
	"flag"
	"testing"
)

var (
	seeds     = flag.Uint64("seeds", 300, "the number of seeds")
	firstSeed = flag.Uint64("first", 1, "the first seed")
)

func TestInSyncCopiesKeepAcknowledgedWrites(t *testing.T) {
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		if _, err := RunModel(seed); err != nil {
			t.Fatalf("seed %d, %v", seed, err)
		}
	}
}
