package mutants

import (
	"slices"
	"time"

	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/check"
)

// Mutant is one planted bug.
type Mutant struct {
	Name string
	// The bug in one clause, such as "the kernel's timer does not ring".
	What string
	// Caught lists the promises that count as catching the bug, the best first. A report prints the
	// promise after BROKEN.
	Caught []string
	// Story triggers the bug. If it is nil, random seeds are used.
	Story func(*sim.Story)
	// Config of the story's world.
	Config sim.Config
	// Harder changes a seed's Config so that the bug triggers more often.
	Harder func(*sim.Config)
	// NeverAccepted is the operation that the bug always refuses. Only the totals of many runs show that.
	NeverAccepted string
	// Twice runs each seed twice, for bugs in determinism.
	Twice bool
	// Few marks the bugs that every CI run plants.
	Few bool
}

// Find is the result of the search for one bug.
type Find struct {
	Name string
	// By is the promise that was broken; empty: none was.
	By   string
	Text string
	// OK reports whether By is in Mutant.Caught.
	OK        bool
	Seeds     int    // how many were run; 0 for a story
	Seed      uint64 // the seed that broke By
	Simulated time.Duration
	Wall      time.Duration
}

// Lookup returns a mutant by its name.
func Lookup(name string) (Mutant, bool) {
	i := slices.IndexFunc(All, func(m Mutant) bool { return m.Name == name })
	if i < 0 {
		return Mutant{}, false
	}
	return All[i], true
}

// Seeds returns m without its story and Harder, so that it is searched in seeds of the profile "swarm".
func (m Mutant) Seeds() Mutant {
	m.Story = nil
	m.Config = sim.Config{}
	m.Harder = nil
	return m
}

// World returns the Config of a seed, with or without the bug.
func (m Mutant) World(seed uint64, planted bool) sim.Config {
	cfg := sim.Swarm(seed)
	if m.Harder != nil {
		m.Harder(&cfg)
	}
	if planted {
		cfg.Mutant = m.Name
		cfg.UntilEvent = maxEvents
	}
	return cfg
}

// RunStory runs the story, with or without the bug.
func (m Mutant) RunStory(planted bool) sim.Result {
	cfg := m.Config
	if planted {
		cfg.Mutant = m.Name
	}
	return sim.RunStory(cfg, m.Story)
}

// maxEvents stops a run in which a bug causes an undetected message storm. The longest normal seed
// has several times fewer events.
const maxEvents = 1_000_000

// Search looks for a bug in its story, or in at most so many seeds from first on.
func (m Mutant) Search(first uint64, seeds int) Find {
	start := time.Now()
	check.AuditsDisabled = !m.needsAudits()
	defer func() { check.AuditsDisabled = false }()

	const planted = true
	find := Find{Name: m.Name}
	if m.Story != nil {
		m.addResult(&find, m.RunStory(planted))
		find.Wall = time.Since(start)
		return find
	}

	run := sim.Run
	if m.Twice {
		run = sim.RunTwice
	}

	// The search continues after a failure of another check than the expected ones.
	runs := map[string]int{}
	for seed := first; find.Seeds < seeds && !find.OK; seed++ {
		find.Seeds++
		result := run(m.World(seed, planted))
		m.addResult(&find, result)
		if m.NeverAccepted != "" {
			m.addAnswers(&find, result, runs)
		}
	}
	find.Wall = time.Since(start)
	return find
}

// needsAudits reports whether an audit is among the checks that may catch the bug.
func (m Mutant) needsAudits() bool {
	return slices.ContainsFunc(m.Caught, func(promise string) bool { return slices.Contains(check.AuditPromises, promise) })
}

// addResult adds one run to the search for the bug.
func (m Mutant) addResult(find *Find, result sim.Result) {
	find.Simulated += result.Simulated
	if result.Failure == nil {
		return
	}
	find.By = result.Failure.Promise
	find.Text = result.Failure.Text
	find.Seed = result.Seed
	find.OK = slices.Contains(m.Caught, find.By)
}

// addAnswers adds the counts of a run to runs, and judges these totals as a soak does.
func (m Mutant) addAnswers(find *Find, result sim.Result, runs map[string]int) {
	for name := range result.Faults { // any order: counts
		runs[name]++
	}
	if slices.Contains(check.NeverAccepted(runs), m.NeverAccepted) {
		find.By = check.SometimesAccepted
		find.Text = "no seed has accepted " + m.NeverAccepted
		find.OK = true
	}
}
