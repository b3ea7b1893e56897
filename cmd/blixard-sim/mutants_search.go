package main

import (
	"iter"

	"github.com/blixard/blixard/sim/mutants"
)

const (
	// seedsPerTurn is the number of seeds after which a bug waits for all others.
	seedsPerTurn = 10
	// processEnded is Find.By if a bug has crashed the search.
	processEnded = "its process ended"
)

// A batch is a range of seeds. With plain, the stories and worlds for single bugs are not used.
type batch struct {
	first uint64
	seeds int
	plain bool
}

// A search looks for several bugs in a batch of seeds.
type search struct {
	batch
	jobs int
	run  func(name string, b batch) mutants.Find
}

// A turn is a part of the search for one bug.
type turn struct {
	name string
	batch
	result mutants.Find
}

// turns returns all parts of the search, in their order.
func (s search) turns(list []mutants.Mutant) (turns []turn) {
	addRound := func(done int) {
		part := batch{first: s.first + uint64(done), seeds: min(seedsPerTurn, s.seeds-done), plain: s.plain}
		for _, m := range list {
			// A story runs only once.
			usesSeeds := m.Story == nil || s.plain
			if done == 0 || usesSeeds {
				turns = append(turns, turn{name: m.Name, batch: part})
			}
		}
	}

	addRound(0)
	for done := seedsPerTurn; done < s.seeds; done += seedsPerTurn {
		addRound(done)
	}
	return turns
}

// results yields the result for each bug as soon as it is known. The last bugs use all processes.
func (s search) results(list []mutants.Mutant) iter.Seq[mutants.Find] {
	return func(yield func(mutants.Find) bool) {
		queue := s.turns(list)
		bugs := map[string]*progress{}
		for _, m := range list {
			bugs[m.Name] = &progress{sum: mutants.Find{Name: m.Name}}
		}
		for _, queued := range queue {
			bugs[queued.name].turnsLeft++
		}

		ended := make(chan turn, s.jobs)
		running := 0
		for running > 0 || len(queue) > 0 {
			if running < s.jobs && len(queue) > 0 {
				next := queue[0]
				queue = queue[1:]
				if !bugs[next.name].isDecided() {
					running++
					go s.runTurn(next, ended)
				}
				continue
			}

			finished := <-ended
			running--
			bug := bugs[finished.name]
			if bug.isDecided() { // by a turn that ran at the same time
				continue
			}
			bug.addTurn(finished.result)
			if bug.isDecided() && !yield(bug.sum) {
				return
			}
		}
	}
}

func (s search) runTurn(t turn, ended chan<- turn) {
	t.result = s.run(t.name, t.batch)
	ended <- t
}

// progress is the state of the search for one bug.
type progress struct {
	turnsLeft int
	sum       mutants.Find // of the turns so far
}

// isDecided reports whether the bug was caught, has crashed the search, or has had all its turns.
func (p *progress) isDecided() bool {
	return p.sum.OK || p.sum.By == processEnded || p.turnsLeft == 0
}

func (p *progress) addTurn(result mutants.Find) {
	p.turnsLeft--
	p.sum.Seeds += result.Seeds
	p.sum.Simulated += result.Simulated
	p.sum.Wall += result.Wall
	if result.By != "" {
		p.sum.OK = result.OK
		p.sum.By = result.By
		p.sum.Text = result.Text
		p.sum.Seed = result.Seed
	}
}
