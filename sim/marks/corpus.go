package marks

import (
	"maps"
	"slices"
	"time"
)

// A Run identifies a run within one profile, or within the default profiles.
type Run struct {
	Seed uint64
	// Varied has the simulated times, in ascending order, at which all random streams restart.
	Varied []time.Duration
}

// A Corpus keeps the newest run that has reached each mark. The zero value is empty.
type Corpus struct {
	entries    map[string]*entry // by mark
	variations int
}

type entry struct {
	run       Run
	reachedAt time.Duration
	// runs counts those that went on from the mark: each that has reached it, and each variation that began at it.
	runs int
}

// Add records when a run first reached each of its marks.
func (c *Corpus) Add(run Run, reached map[string]time.Duration) {
	if c.entries == nil {
		c.entries = map[string]*entry{}
	}

	for name, at := range reached {
		isInherited := len(run.Varied) > 0 && at < slices.Max(run.Varied)
		if isInherited {
			continue
		}

		next := &entry{run: run, reachedAt: at, runs: 1}
		if old := c.entries[name]; old != nil {
			next.runs += old.runs
		}
		c.entries[name] = next
	}
}

// Next returns a new variation, which repeats a run until the mark with the fewest runs. It reports false if the corpus is empty.
func (c *Corpus) Next() (Run, bool) {
	var rarest *entry
	for _, name := range slices.Sorted(maps.Keys(c.entries)) {
		if e := c.entries[name]; rarest == nil || e.runs < rarest.runs {
			rarest = e
		}
	}
	if rarest == nil {
		return Run{}, false
	}
	rarest.runs++

	// The time also seeds the new streams, so each variation is a nanosecond later than the one before.
	c.variations++
	at := rarest.reachedAt + time.Duration(c.variations)
	return Run{Seed: rarest.run.Seed, Varied: append(slices.Clone(rarest.run.Varied), at)}, true
}
