package main

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"

	"github.com/blixard/blixard/sim"
)

// pool runs many seeds, in a process per core. The workers take the seeds from one pipe, so that they end together.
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
	queue, feed, err := os.Pipe()
	if err != nil {
		return fmt.Errorf("create the queue of seeds: %w", err)
	}
	defer queue.Close()
	go p.feedSeeds(feed)

	results := make(chan sim.Result)
	ends := make(chan error)
	stop := make(chan struct{})
	var workers []*exec.Cmd
	for range p.jobs {
		worker, output, err := p.startWorker(queue)
		if err != nil {
			return fmt.Errorf("start a worker: %w", err)
		}
		workers = append(workers, worker)
		go func() {
			forwardResults(output, results, stop)
			ends <- worker.Wait()
		}()
	}

	var firstErr error
	stopped := false
	for running := len(workers); running > 0; {
		select {
		case result := <-results:
			if stopped {
				continue
			}
			if wantsMore := seen(result); !wantsMore {
				stopped = true
				close(stop)
				killAll(workers)
			}
		case err := <-ends:
			running--
			isUnexpected := err != nil && !stopped
			if isUnexpected && firstErr == nil {
				firstErr = fmt.Errorf("a worker ended: %w", err)
			}
		}
	}
	return firstErr
}

// feedSeeds writes the seeds for queuedSeeds, and closes the pipe. It ends early if the pipe has no reader any more.
func (p pool) feedSeeds(feed *os.File) {
	defer feed.Close() // a pipe has nothing to flush
	for i := range p.seeds {
		if err := binary.Write(feed, binary.BigEndian, p.which.seed+i); err != nil {
			return
		}
	}
}

// forwardResults decodes the output of a worker to its end. Once stop is closed, it may drop the results.
func forwardResults(output io.Reader, results chan<- sim.Result, stop <-chan struct{}) {
	decoder := json.NewDecoder(output)
	for {
		var result sim.Result
		if err := decoder.Decode(&result); err != nil {
			return
		}
		select {
		case results <- result:
		case <-stop:
		}
	}
}

func killAll(workers []*exec.Cmd) {
	for _, worker := range workers {
		_ = worker.Process.Kill() // it may have ended already
	}
}

func (p pool) startWorker(queue *os.File) (*exec.Cmd, io.Reader, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, nil, err
	}

	args := slices.Concat([]string{"worker"}, p.which.toFlags(), p.flags)
	cmd := exec.Command(cmp.Or(p.program, self), args...)
	cmd.Stdin = queue
	cmd.Stderr = os.Stderr
	cmd.Env = slices.Concat(os.Environ(), []string{"GOMAXPROCS=1"}, p.env) // the other cores have workers too
	pipe, err := cmd.StdoutPipe()
	if err != nil {
		return nil, nil, err
	}
	return cmd, pipe, cmd.Start()
}
