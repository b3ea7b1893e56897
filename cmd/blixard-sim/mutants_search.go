package main

import (
	"iter"

	"github.com/blixard/blixard/sim/mutants"
)

const (
	// seedsPerTask is the number of seeds after which a bug waits for all others.
	seedsPerTask = 10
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

// A task is a part of the search for one bug.
type task struct {
	name string
	batch
	result mutants.Find
}

// tasks returns all parts of the search, in their order.
func (s search) tasks(list []mutants.Mutant) (tasks []task) {
	addRound := func(done int) {
		part := batch{first: s.first + uint64(done), seeds: min(seedsPerTask, s.seeds-done), plain: s.plain}
		for _, m := range list {
			// A story runs only once. A bug that shows only in the totals of many runs needs all its seeds in one process.
			isStory := m.Story != nil && !s.plain
			isOneTask := isStory || m.NeverAccepted != ""
			switch {
			case !isOneTask:
				tasks = append(tasks, task{name: m.Name, batch: part})
			case done == 0:
				tasks = append(tasks, task{name: m.Name, batch: s.batch})
			}
		}
	}

	addRound(0)
	for done := seedsPerTask; done < s.seeds; done += seedsPerTask {
		addRound(done)
	}
	return tasks
}

// results yields the result for each bug as soon as it is known. The last bugs use all processes.
func (s search) results(list []mutants.Mutant) iter.Seq[mutants.Find] {
	return func(yield func(mutants.Find) bool) {
		queue := s.tasks(list)
		bugs := map[string]*progress{}
		for _, m := range list {
			bugs[m.Name] = &progress{sum: mutants.Find{Name: m.Name}}
		}
		for _, queued := range queue {
			bugs[queued.name].tasksLeft++
		}

		ended := make(chan task, s.jobs)
		running := 0
		for running > 0 || len(queue) > 0 {
			if running < s.jobs && len(queue) > 0 {
				next := queue[0]
				queue = queue[1:]
				if !bugs[next.name].isDecided() {
					running++
					go s.runTask(next, ended)
				}
				continue
			}

			finished := <-ended
			running--
			bug := bugs[finished.name]
			if bug.isDecided() { // by a task that ran at the same time
				continue
			}
			bug.addTask(finished.result)
			if bug.isDecided() && !yield(bug.sum) {
				return
			}
		}
	}
}

func (s search) runTask(t task, ended chan<- task) {
	t.result = s.run(t.name, t.batch)
	ended <- t
}

// progress is the state of the search for one bug.
type progress struct {
	tasksLeft int
	sum       mutants.Find // of the turns so far
}

// isDecided reports whether the bug was caught, has crashed the search, or has had all its tasks.
func (p *progress) isDecided() bool {
	return p.sum.OK || p.sum.By == processEnded || p.tasksLeft == 0
}

func (p *progress) addTask(result mutants.Find) {
	p.tasksLeft--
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
