package crashpoint

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
)

func TestNamesAreUnique(t *testing.T) {
	if unique := slices.Compact(slices.Sorted(slices.Values(Names))); len(unique) != len(Names) {
		t.Errorf("%d crashes have %d names", len(Names), len(unique))
	}
}

func TestDrawEnablesEachPointInSomeSeed(t *testing.T) {
	enabled := map[string]bool{}
	for seed := range uint64(100) {
		maps.Copy(enabled, Draw(rand.New(rand.NewPCG(seed, 1))))
	}
	for _, name := range slices.Concat(Names, BeforeHandover, FromHandover) {
		if _, ok := enabled[name]; !ok {
			t.Errorf("%s is never enabled", name)
		}
	}
}
