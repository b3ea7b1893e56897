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

var situations = []Situation{}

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
