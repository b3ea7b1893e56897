package sim

import (
	"slices"
	"testing"
	"time"

	"github.com/blixard/blixard/sim/world"
)

func TestProfilesGetTheirSharesOfASoak(t *testing.T) {
	const rounds = 3
	seeds := 0
	for _, p := range profiles {
		seeds += rounds * p.share
	}

	got := map[string]int{}
	for seed := range uint64(seeds) {
		got[DefaultProfile(seed)]++
	}
	for _, p := range profiles {
		if got[p.name] != rounds*p.share {
			t.Errorf("%s has %d of %d seeds, want %d", p.name, got[p.name], seeds, rounds*p.share)
		}
	}
}

// Every twentieth seed runs twice, and only even seeds confirm a restore late. No profile may miss either.
func TestEachProfileGetsEachRemainder(t *testing.T) {
	const divisor = 20
	remainders := map[string]map[uint64]bool{}
	for seed := range uint64(20_000) {
		profile := DefaultProfile(seed)
		if remainders[profile] == nil {
			remainders[profile] = map[uint64]bool{}
		}
		remainders[profile][seed%divisor] = true
	}

	for profile, seen := range remainders {
		if len(seen) != divisor {
			t.Errorf("the seeds of %s have only %d of %d remainders", profile, len(seen), divisor)
		}
	}
}

// variedWorld returns a short run with a meddler and ambushes.
func variedWorld(t *testing.T, varied ...time.Duration) Config {
	t.Helper()
	cfg, err := Profile("volumes", 1)
	if err != nil {
		t.Fatal(err)
	}
	cfg.Mix.Meddlers = 1
	cfg.Mix.Ambush = 1
	cfg.Varied = varied
	cfg.Until = 40 * time.Second
	return cfg
}

func TestVariationChangesOnlyLaterChoices(t *testing.T) {
	const at = 20 * time.Second
	plain, plainEvents := Fingerprints(variedWorld(t))
	varied, variedEvents := Fingerprints(variedWorld(t, at))

	earlier := slices.IndexFunc(plainEvents, func(e world.Fingerprint) bool { return e.At >= int64(at) })
	if !slices.Equal(plainEvents[:earlier], variedEvents[:earlier]) {
		t.Errorf("the runs differ before %v", at)
	}
	if varied.Hash == plain.Hash {
		t.Error("the variation has changed nothing")
	}
	if Run(variedWorld(t, at+1)).Hash == varied.Hash {
		t.Error("two variations have the same run")
	}
}

// The shrinker needs that.
func TestTranscriptRepeatsVariation(t *testing.T) {
	cfg := variedWorld(t, 20*time.Second)
	transcript, recorded := Record(cfg)
	if recorded.Faults["Meddling"] == 0 || recorded.Faults["Ambush"] == 0 {
		t.Fatalf("the run lacks a meddling or an ambush: %v", recorded.Faults)
	}

	parsed, err := ParseTranscript(transcript.String())
	if err != nil {
		t.Fatal(err)
	}
	parsed.Config.Until = cfg.Until
	if repeated := Run(parsed.Config); repeated.Steps != recorded.Steps {
		t.Errorf("the nodes take %d steps in the transcript, and %d in its run", repeated.Steps, recorded.Steps)
	}
}
