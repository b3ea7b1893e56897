package main

import (
	"slices"

	"github.com/blixard/blixard/sim/seed/chance"
)

// focusedProfiles get a ninth of the seeds each. Each reaches states that are rare in the general profiles:
// a bug that lost synced writes survived 400 general seeds, and only four of "copies".
var focusedProfiles = []string{"copies", "deploys", "disks", "pods", "resuming", "voting"}

// generalProfiles share the rest, with a ninth for each entry.
var generalProfiles = []string{"base", "swarm", "swarm"}

// defaultProfile returns the profile of a seed for which no flag selects one.
//
// Consecutive seeds form rounds, and each round has the exact shares. Each round has its own order, because other
// choices depend on the remainder of a seed. If "resuming" had only even seeds, half of its restores would never occur.
func defaultProfile(seed uint64) string {
	round := slices.Concat(focusedProfiles, generalProfiles)
	length := uint64(len(round))

	order := chance.Stream(seed/length, "profiles").Perm(len(round))
	return round[order[seed%length]]
}
