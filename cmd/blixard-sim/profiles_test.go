package main

import (
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/blixard/blixard/sim"
)

// soakConfig returns the world that the worker of a soak runs for a seed.
func soakConfig(t *testing.T, seed uint64) sim.Config {
	t.Helper()
	cfg, err := worldSelector{seed: seed}.loadConfig(nil)
	if err != nil {
		t.Fatal(err)
	}
	return cfg
}

func TestProfilesGetTheirSharesOfASoak(t *testing.T) {
	const seeds = 450
	want := map[string]int{"copies": 50, "deploys": 50, "resuming": 50, "voting": 50, "disks": 50, "pods": 50, "base": 50, "swarm": 100}

	got := map[string]int{}
	for seed := range uint64(seeds) {
		got[soakConfig(t, seed).Profile]++
	}

	if !maps.Equal(got, want) {
		t.Errorf("the profiles have %v of the seeds, want %v", got, want)
	}
}

// Every twentieth seed runs twice, and only even seeds confirm a restore late. No profile may miss either.
func TestEachProfileGetsEachRemainder(t *testing.T) {
	const divisor = 20
	remainders := map[string]map[uint64]bool{}
	for seed := range uint64(5000) {
		profile := defaultProfile(seed)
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

// The printed command runs TestSeeds, whose default is "swarm" for each seed.
func TestCommandOfFailureNamesProfile(t *testing.T) {
	for seed := range uint64(100) {
		cfg := soakConfig(t, seed)
		want := fmt.Sprintf(" -seed=%d -profile=%s ", seed, defaultProfile(seed))
		if defaultProfile(seed) == "swarm" {
			want = fmt.Sprintf(" -seed=%d -v", seed)
		}

		command := sim.Result{Seed: cfg.Seed, Profile: cfg.Profile}.Command()
		if !strings.Contains(command, want) {
			t.Errorf("the command is %q, want %q in it", command, want)
		}
	}
}
