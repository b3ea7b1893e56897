package mutants

import (
	"testing"

	"github.com/blixard/blixard/sim"
)

func TestSituationsReachTheirMarks(t *testing.T) {
	for _, situation := range situations {
		t.Run(situation.Marks[0], func(t *testing.T) {
			result := sim.RunStory(situation.Config, situation.Story)
			if failure := result.Failure; failure != nil {
				t.Fatalf("%s: %s", failure.Promise, failure.Text)
			}
			for _, name := range situation.Marks {
				if _, isReached := result.Marks[name]; !isReached {
					t.Errorf("the story does not reach %q", name)
				}
			}
		})
	}
}
