package main

import (
	"fmt"
	"io"
	"slices"

	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/marks"
	"github.com/blixard/blixard/sim/mutants"
)

// seedsForMarks is the smallest soak that fails for a cold mark.
const seedsForMarks = 5000

// markTotals counts, by mark, the runs that have reached it.
type markTotals struct{ seeds, variations, stories map[string]int }

func newMarkTotals() markTotals {
	return markTotals{seeds: map[string]int{}, variations: map[string]int{}, stories: map[string]int{}}
}

func (t markTotals) addResult(result sim.Result) {
	for name, at := range result.Marks {
		switch {
		case len(result.Varied) == 0:
			t.seeds[name]++
		case at >= slices.Max(result.Varied): // earlier marks belong to the original run
			t.variations[name]++
		}
	}
}

// runStories counts the marks of all stories in package mutants, without any planted bug.
func (t markTotals) runStories() {
	for _, story := range mutants.Stories() {
		for name := range sim.RunStory(story.Config, story.Story).Marks {
			t.stories[name]++
		}
	}
}

// cold returns the marks that nothing has reached.
func (t markTotals) cold() []string {
	return slices.DeleteFunc(marks.All(), func(name string) bool { return t.seeds[name]+t.variations[name]+t.stories[name] > 0 })
}

func (t markTotals) String() string {
	onlyVaried := 0
	for name := range t.variations {
		if t.seeds[name] == 0 {
			onlyVaried++
		}
	}
	return fmt.Sprintf("Of %d marks, seeds have reached %d, and variations %d more. %d are cold.",
		len(marks.All()), len(t.seeds), onlyVaried, len(t.cold()))
}

// writeTable lists all marks, the rarest first.
func (t markTotals) writeTable(out io.Writer) {
	names := marks.All()
	slices.SortStableFunc(names, func(a, b string) int { return t.seeds[a] - t.seeds[b] })

	fmt.Fprintf(out, "\n## Marks\n\n%v\n\n| | seeds | variations | stories |\n|---|---|---|---|\n", t)
	for _, name := range names {
		fmt.Fprintf(out, "| %s | %d | %d | %d |\n", name, t.seeds[name], t.variations[name], t.stories[name])
	}
}
