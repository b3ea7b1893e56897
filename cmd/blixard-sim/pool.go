package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"

	"github.com/blixard/blixard/sim"
)

// pool runs many seeds, in a process per core.
type pool struct {
	which   worldSelector
	seeds   uint64 // how many, starting at which.seed
	jobs    int
	flags   []string // for workers, in addition to the flags of which
	program string   // another build of this program; empty: this one
	env     []string // added to the environment of workers
}

// forEachResult runs the workers, and calls seen with each result as it arrives, until seen returns
// false.
func (p pool) forEachResult(seen func(sim.Result) bool) error {
	results, ends := make(chan sim.Result), make(chan error)
	stop := make(chan struct{})
	var workers []*exec.Cmd
	for j := range uint64(p.jobs) {
		cmd, pipe, err := p.startWorker(j)
		if err != nil {
			return err
		}
		workers = append(workers, cmd)
		go func() {
			in := json.NewDecoder(pipe)
			for {
				var r sim.Result
				if in.Decode(&r) != nil {
					break
				}
				select {
				case results <- r:
				case <-stop:
				}
			}
			ends <- cmd.Wait()
		}()
	}
	enough, open := false, len(workers)
	var err error
	for open > 0 {
		select {
		case r := <-results:
			if !enough && !seen(r) {
				enough = true
				close(stop)
				for _, w := range workers {
					w.Process.Kill()
				}
			}
		case e := <-ends:
			open--
			if e != nil && !enough && err == nil {
				err = fmt.Errorf("a worker ended: %w", e)
			}
		}
	}
	return err
}

// startWorker starts the j-th worker, which takes every jobs-th seed.
func (p pool) startWorker(j uint64) (*exec.Cmd, io.Reader, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, nil, err
	}
	mine := p.which
	mine.seed += j
	args := append([]string{"worker", fmt.Sprintf("-step=%d", p.jobs), fmt.Sprintf("-last=%d", p.which.seed+p.seeds-1)}, mine.toFlags()...)
	cmd := exec.Command(cmp.Or(p.program, self), append(args, p.flags...)...)
	cmd.Stderr = os.Stderr
	cmd.Env = slices.Concat(os.Environ(), []string{"GOMAXPROCS=1"}, p.env) // the other cores have workers too
	pipe, err := cmd.StdoutPipe()
	if err != nil {
		return nil, nil, err
	}
	return cmd, pipe, cmd.Start()
}
