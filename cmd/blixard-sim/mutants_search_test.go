package main

import (
	"fmt"
	"slices"
	"testing"

	"github.com/blixard/blixard/sim/mutants"
)

func TestSearchReportsEasyBugsFirst(t *testing.T) {
	seedOf := map[string]uint64{"Missed": 99, "Late": 23, "Moved": 12, "Early": 2}
	s := search{batch: batch{first: 1, seeds: 25}, jobs: 1}
	s.run = func(name string, b batch) mutants.Find {
		if seed := seedOf[name]; b.first <= seed && seed < b.first+uint64(b.seeds) {
			return mutants.Find{OK: true, By: "a check", Seed: seed, Seeds: int(seed-b.first) + 1}
		}
		return mutants.Find{Seeds: b.seeds}
	}
	var got []string
	for f := range s.results([]mutants.Mutant{{Name: "Missed"}, {Name: "Late"}, {Name: "Moved"}, {Name: "Early"}}) {
		got = append(got, fmt.Sprint(f.Name, " ", f.OK, f.Seeds))
	}
	if want := []string{"Early true 2", "Moved true 12", "Missed false 25", "Late true 23"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestBugThatNeedsTotalsGetsAllSeedsInOneTask(t *testing.T) {
	s := search{batch: batch{first: 1, seeds: 25}}
	got := s.tasks([]mutants.Mutant{{Name: "Refuses", NeverAccepted: "set_host_key"}})
	if want := []task{{name: "Refuses", batch: s.batch}}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
