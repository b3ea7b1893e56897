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
	for n := 0; n == 0 || n < s.seeds; n += seedsPerTurn {
		for _, m := range list {
			if n == 0 || m.Story == nil || s.plain {
				turns = append(turns, turn{name: m.Name, batch: batch{s.first + uint64(n), min(seedsPerTurn, s.seeds-n), s.plain}})
			}
		}
	}
	return turns
}

// results yields the result for each bug as soon as it is known. The last bugs use all processes.
func (s search) results(list []mutants.Mutant) iter.Seq[mutants.Find] {
	return func(yield func(mutants.Find) bool) {
		queue := s.turns(list)
		left := map[string]int{}
		sums := map[string]mutants.Find{}
		for _, t := range queue {
			left[t.name]++
		}
		ended := make(chan turn, s.jobs)
		for running := 0; running > 0 || len(queue) > 0; {
			if running < s.jobs && len(queue) > 0 {
				t := queue[0]
				if queue = queue[1:]; left[t.name] > 0 {
					running++
					go func() {
						t.result = s.run(t.name, t.batch)
						ended <- t
					}()
				}
				continue
			}
			t := <-ended
			running--
			if left[t.name] == 0 {
				continue
			}
			sum := addTurn(sums[t.name], t)
			sums[t.name] = sum
			left[t.name]--
			if sum.OK || sum.By == processEnded {
				left[t.name] = 0
			}
			if left[t.name] == 0 && !yield(sum) {
				return
			}
		}
	}
}

// addTurn returns the result for a bug after one more turn.
func addTurn(sum mutants.Find, t turn) mutants.Find {
	r := t.result
	sum.Name = t.name
	sum.Seeds = sum.Seeds + r.Seeds
	sum.Simulated = sum.Simulated + r.Simulated
	sum.Wall = sum.Wall + r.Wall
	if r.By != "" {
		sum.OK = r.OK
		sum.By = r.By
		sum.Text = r.Text
		sum.Seed = r.Seed
	}
	return sum
}
