package shim

import (
	"testing"
)

func TestInstancePrintsIncarnationAndAttempt(t *testing.T) {
	wantEqual(t, testStart("").Instance.String(), "u1@3.57#1")
}

func TestHostCoversLaterEpochsOfSameBoot(t *testing.T) {
	for page, want := range map[Host]bool{
		{"h1", 3, testBoot, 7}: true, {"h1", 3, testBoot, 8}: true, {"h1", 3, testBoot, 6}: false,
		{"h1", 4, testBoot, 3}: true, {"h1", 7, testBoot, 1}: true, {"h1", 2, testBoot, 9}: false,
		{"h2", 3, testBoot, 7}: false, {"h1", 3, "other", 7}: false,
	} {
		if testHost.covers(page) != want {
			t.Errorf("covers(%v) is not %t", page, want)
		}
	}
}
