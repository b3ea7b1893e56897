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

// loads lists the numbers of clients. The speed of a shared machine changes within seconds, so the systems take turns within each load.
var loads = [...]struct{ clients, turns int }{
	{clients: 1, turns: 10},
	{clients: 64, turns: 5},
	{clients: 256, turns: 4},
}

// operations has the number of calls in each load. Each system gets the same number of creates, so that memory is comparable.
// The creates come first, while the paused hosts are ready.
var operations = [...]struct {
	name    string
	do      call
	calls   [len(loads)]int
	samples func(*result) []sample
}{
	{
		name:    "creates",
		do:      create,
		calls:   [...]int{1500, 13_500, 16_000},
		samples: func(r *result) []sample { return r.creates[:] },
	},
	{
		name:    "reads",
		do:      read,
		calls:   [...]int{2500, 16_000, 24_000},
		samples: func(r *result) []sample { return r.reads[:] },
	},
}

// batchSizes are the VMs in one request. batchedVMs are created with each size, by batchClients.
var batchSizes = [...]int{10, 100}

const (
	batchedVMs   = 20_000
	batchClients = 16
)

// A sample describes the requests of one load.
type sample struct {
	elapsed    time.Duration
	cpuSeconds float64 // of all servers
	took       []time.Duration
}

func (s sample) perSecond() float64 { return float64(len(s.took)) / s.elapsed.Seconds() }
func (s sample) cpuUs() float64     { return s.cpuSeconds * 1e6 / float64(len(s.took)) }

func (s sample) p99Ms() float64 {
	sorted := slices.Sorted(slices.Values(s.took))
	p99 := sorted[len(sorted)*99/100]
	return p99.Seconds() * 1e3
}

// A result has the figures of one system in one round.
type result struct {
	creates, reads [len(loads)]sample
	memoryMiB      float64
	// batched has VMs a second, or zeros.
	batched [len(batchSizes)]float64
}

// measureRound runs all loads on new clusters, which exist together. The batches get clusters of their own.
func measureRound(ctx context.Context, systems []system) ([]result, error) {
	results := make([]result, len(systems))
	err := withClusters(ctx, systems, func(clusters []*cluster) error { return runLoads(ctx, clusters, results) })
	if err != nil {
		return nil, err
	}

	for i, s := range systems {
		if !s.hasBatches {
			continue
		}
		err := withClusters(ctx, []system{s}, func(clusters []*cluster) error { return clusters[0].runBatches(ctx, &results[i]) })
		if err != nil {
			return nil, err
		}
	}
	return results, nil
}

// withClusters calls use with a new cluster of each system. After an error, the directories with the logs are kept.
func withClusters(ctx context.Context, systems []system, use func([]*cluster) error) (err error) {
	var fs unix.Statfs_t
	if unix.Statfs(os.TempDir(), &fs) == nil && fs.Type == unix.TMPFS_MAGIC {
		return fmt.Errorf("%s is in memory, where a sync costs nothing: set TMPDIR to a directory on a disk", os.TempDir())
	}

	var clusters []*cluster
	for _, s := range systems {
		c := &cluster{}
		c.dir, err = os.MkdirTemp("", "bx-bench-")
		if err != nil {
			return err
		}
		defer func() {
			c.kill()
			keepsLogs := err != nil && ctx.Err() == nil // err is the result of withClusters
			if keepsLogs {
				err = fmt.Errorf("%w\nthe logs of %s are in %s", err, s.name, c.dir)
			} else {
				_ = os.RemoveAll(c.dir) // a temporary directory
			}
		}()
		if err := s.start(ctx, c); err != nil {
			return err
		}
		clusters = append(clusters, c)
	}
	return use(clusters)
}

// A call makes one request to a cluster.
type call func(context.Context, *cluster, conn) error

func (c *cluster) newName() string                          { return fmt.Sprint("vm-", c.names.Add(1)) }
func create(ctx context.Context, c *cluster, to conn) error { return to.create(ctx, c.newName()) }
func read(ctx context.Context, _ *cluster, from conn) error { return from.read(ctx, "vm-1") }

// runLoads fills the result of each cluster.
func runLoads(ctx context.Context, clusters []*cluster, results []result) error {
	for _, op := range operations {
		for i, load := range loads {
			fmt.Fprintf(os.Stderr, "  %s, %d at a time\n", op.name, load.clients)
			samples, err := takeTurns(ctx, clusters, load.clients, op.calls[i], load.turns, op.do)
			if err != nil {
				return err
			}
			for j, s := range samples {
				op.samples(&results[j])[i] = s
			}
		}
	}

	for j, c := range clusters {
		_, resident, err := c.usage()
		if err != nil {
			return err
		}
		results[j].memoryMiB = resident / (1 << 20)
	}
	return nil
}

func (c *cluster) runBatches(ctx context.Context, r *result) error {
	for i, size := range batchSizes {
		createBatch := func(ctx context.Context, c *cluster, to conn) error {
			names := make([]string, size)
			for i := range names {
				names[i] = c.newName()
			}
			return to.createAll(ctx, names)
		}

		const turns = 1 // there is no other cluster
		samples, err := takeTurns(ctx, []*cluster{c}, batchClients, batchedVMs/size, turns, createBatch)
		if err != nil {
			return err
		}
		r.batched[i] = samples[0].perSecond() * float64(size)
	}
	return nil
}

// takeTurns makes a number of calls to each cluster from concurrent clients, and returns a sample for each cluster.
// Before that, each client opens its connection.
func takeTurns(ctx context.Context, clusters []*cluster, clients, calls, turns int, do call) ([]sample, error) {
	conns := make([][]conn, len(clusters))
	for j, c := range clusters {
		for i := range clients {
			to, err := c.dial(i)
			if err != nil {
				return nil, err
			}
			defer to.close()
			conns[j] = append(conns[j], to)
		}
		for range 3 { // Blixard's clients learn who leads, try that server, and move there
			if _, err := c.callAll(ctx, conns[j], clients, do); err != nil {
				return nil, err
			}
		}
		if _, err := c.awaitIdle(ctx); err != nil {
			return nil, err
		}
	}

	samples := make([]sample, len(clusters))
	for turn := range turns {
		for position := range clusters {
			j := (turn + position) % len(clusters) // no system is always the first
			if err := clusters[j].runTask(ctx, &samples[j], conns[j], calls/turns, do); err != nil {
				return nil, err
			}
		}
	}
	return samples, nil
}

// runTask adds calls to s. Then it waits until the servers are idle, so that their remaining work does not slow the
// next system down. The CPU time of s includes that work.
func (c *cluster) runTask(ctx context.Context, s *sample, conns []conn, calls int, do call) error {
	cpuBefore, _, err := c.usage()
	if err != nil {
		return err
	}

	start := time.Now()
	took, err := c.callAll(ctx, conns, calls, do)
	if err != nil {
		return err
	}

	s.elapsed += time.Since(start)
	s.took = append(s.took, took...)
	cpu, err := c.awaitIdle(ctx)
	s.cpuSeconds += cpu - cpuBefore
	return err
}

// callAll makes a number of calls, at least one with each client, and returns their durations.
func (c *cluster) callAll(ctx context.Context, conns []conn, calls int, do call) ([]time.Duration, error) {
	// The calls are numbered from 1. Client i begins with call i+1, and then takes the next number that is free.
	var begun atomic.Int64
	begun.Store(int64(len(conns)))
	took := make([]time.Duration, calls)

	group, ctx := errgroup.WithContext(ctx)
	for i, conn := range conns {
		group.Go(func() error {
			for number := int64(i + 1); number <= int64(calls); number = begun.Add(1) {
				sent := time.Now()
				if err := do(ctx, c, conn); err != nil {
					return err
				}
				took[number-1] = time.Since(sent)
			}
			return nil
		})
	}
	return took, group.Wait()
}
