package main

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

// text is the content of each create.
var text = strings.Repeat("0123456789", 60)

// loads lists the numbers of clients. Each system gets the same number of creates, so that memory is comparable.
var loads = [...]struct{ clients, creates, reads int }{{1, 1500, 2500}, {64, 12_000, 16_000}, {256, 16_000, 24_000}}

// batchSizes are the VMs in one request. batchedVMs are created with each size, by batchClients.
var batchSizes = [...]int{10, 100}

const batchedVMs, batchClients = 20_000, 16

// A sample describes the requests of one load.
type sample struct {
	perSecond float64
	cpuUs     float64 // of all servers, for one request
	p99Ms     float64
}

// A result has the figures of one system in one round.
type result struct {
	creates, reads [len(loads)]sample
	memoryMiB      float64 // before the batches
	// batched has VMs a second, or zeros.
	batched [len(batchSizes)]float64
}

// measure starts a new cluster, and runs all loads. After an error, the directory with the logs is kept.
func measure(ctx context.Context, s system) (r result, err error) {
	c := &cluster{}
	var fs unix.Statfs_t
	if unix.Statfs(os.TempDir(), &fs) == nil && fs.Type == unix.TMPFS_MAGIC {
		return r, fmt.Errorf("%s is in memory, where a sync costs nothing: set TMPDIR to a directory on a disk", os.TempDir())
	}
	if c.dir, err = os.MkdirTemp("", "bx-bench-"); err != nil {
		return r, err
	}
	if err = s.start(ctx, c); err == nil {
		r, err = c.runLoads(ctx)
	}
	if c.kill(); err != nil && ctx.Err() == nil {
		return r, fmt.Errorf("%w; the logs are in %s", err, c.dir)
	}
	_ = os.RemoveAll(c.dir) // a temporary directory
	return r, err
}

func (c *cluster) runLoads(ctx context.Context) (r result, err error) {
	var names atomic.Int64
	newName := func() string { return fmt.Sprintf("vm-%d", names.Add(1)) }
	create := func(ctx context.Context, c conn) error { return c.create(ctx, newName()) }
	read := func(ctx context.Context, c conn) error { return c.read(ctx, "vm-1") }
	for i, l := range loads {
		if r.creates[i], err = c.runLoad(ctx, l.clients, l.creates, create); err != nil {
			return r, err
		}
	}
	for i, l := range loads {
		if r.reads[i], err = c.runLoad(ctx, l.clients, l.reads, read); err != nil {
			return r, err
		}
	}
	_, resident, err := c.usage()
	if r.memoryMiB = resident / (1 << 20); err != nil {
		return r, err
	}
	for i, size := range batchSizes {
		s, err := c.runLoad(ctx, batchClients, batchedVMs/size, func(ctx context.Context, c conn) error {
			if c.createAll == nil {
				return errNoBatches
			}
			list := make([]string, size)
			for i := range list {
				list[i] = newName()
			}
			return c.createAll(ctx, list)
		})
		if r.batched[i] = s.perSecond * float64(size); err != nil && !lacksBatches(err) {
			return r, err
		}
	}
	return r, nil
}

// runLoad makes a number of calls from concurrent clients. Before that, each client opens its connection.
func (c *cluster) runLoad(ctx context.Context, clients, calls int, call func(context.Context, conn) error) (sample, error) {
	conns := make([]conn, clients)
	for i := range conns {
		var err error
		if conns[i], err = c.dial(i); err != nil {
			return sample{}, err
		}
		defer conns[i].close()
	}
	for range 3 { // Blixard's clients learn who leads, try that server, and move there
		if _, err := callAll(ctx, conns, clients, call); err != nil {
			return sample{}, err
		}
	}
	cpuBefore, _, err := c.usage()
	if err != nil {
		return sample{}, err
	}
	start := time.Now()
	took, err := callAll(ctx, conns, calls, call)
	if err != nil {
		return sample{}, err
	}
	elapsed := time.Since(start)
	cpu, _, err := c.usage()
	slices.Sort(took)
	return sample{float64(calls) / elapsed.Seconds(), (cpu - cpuBefore) * 1e6 / float64(calls), took[calls*99/100].Seconds() * 1e3}, err
}

// callAll makes a number of calls, at least one with each client, and returns their durations.
func callAll(ctx context.Context, conns []conn, calls int, call func(context.Context, conn) error) ([]time.Duration, error) {
	var begun atomic.Int64
	begun.Store(int64(len(conns)))
	took := make([]time.Duration, calls)
	group, ctx := errgroup.WithContext(ctx)
	for i, conn := range conns {
		group.Go(func() (err error) {
			for n := int64(i + 1); n <= int64(calls) && err == nil; n = begun.Add(1) {
				sent := time.Now()
				err = call(ctx, conn)
				took[n-1] = time.Since(sent)
			}
			return err
		})
	}
	return took, group.Wait()
}
