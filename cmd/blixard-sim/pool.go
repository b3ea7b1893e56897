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
		return err
	}
	defer queue.Close()
	go func() {
		defer feed.Close()
		for i := uint64(0); i < p.seeds && binary.Write(feed, binary.BigEndian, p.which.seed+i) == nil; i++ {
		}
	}()
	results := make(chan sim.Result)
	ends := make(chan error)
	stop := make(chan struct{})
	var workers []*exec.Cmd
	for range p.jobs {
		cmd, pipe, err := p.startWorker(queue)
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
	enough := false
	open := len(workers)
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

// queuedSeeds returns the seeds that this worker takes from its standard input. Each has 8 bytes, big endian.
func queuedSeeds(yield func(seed uint64) bool) {
	for seed := uint64(0); binary.Read(os.Stdin, binary.BigEndian, &seed) == nil && yield(seed); {
	}
}

func (p pool) startWorker(queue *os.File) (*exec.Cmd, io.Reader, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, nil, err
	}
	cmd := exec.Command(cmp.Or(p.program, self), slices.Concat([]string{"worker"}, p.which.toFlags(), p.flags)...)
	cmd.Stdin = queue
	cmd.Stderr = os.Stderr
	cmd.Env = slices.Concat(os.Environ(), []string{"GOMAXPROCS=1"}, p.env) // the other cores have workers too
	pipe, err := cmd.StdoutPipe()
	if err != nil {
		return nil, nil, err
	}
	return cmd, pipe, cmd.Start()
}
