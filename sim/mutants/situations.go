package mutants

import (
	"slices"

	"github.com/blixard/blixard/sim"
)

// A Situation is a story for marks that seeds rarely reach: see package sim/marks.
type Situation struct {
	// Marks has those that the story must reach.
	Marks  []string
	Config sim.Config
	Story  func(*sim.Story)
}

var situations = slices.Concat(clusterSituations, copySituations, deploySituations, leaseSituations, oneOffSituations, podSituations, restoreSituations, vmSituations)

// reaches returns the situation of a story in a world.
func reaches(story func(*sim.Story), config sim.Config, marks ...string) Situation {
	return Situation{Marks: marks, Config: config, Story: story}
}

// require fails a story unless it has an outcome.
func require(s *sim.Story, outcome string, holds bool) {
	if !holds {
		s.Fail(storyContinues, "it is not true that %s\n%s", outcome, s.DescribeNodes())
	}
}

// Stories returns the stories for marks, and those of all planted bugs.
func Stories() []Situation {
	stories := slices.Clone(situations)
	for _, bug := range All {
		if bug.Story != nil {
			stories = append(stories, Situation{Config: bug.Config, Story: bug.Story})
		}
	}
	return stories
}
