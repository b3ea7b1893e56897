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
var loads = [...]struct{ clients, creates, reads int }{{1, 1500, 2500}, {64, 13_500, 16_000}, {256, 16_000, 24_000}}

// batchSizes are the VMs in one request. batchedVMs are created with each size, by batchClients.
var batchSizes = [...]int{10, 100}

const batchedVMs, batchClients = 20_000, 16

// turns divides the load of one client. The speed of a shared machine changes within seconds, so the systems alternate often.
const turns = 10

// A sample describes the requests of one load.
type sample struct {
	elapsed    time.Duration
	cpuSeconds float64 // of all servers
	took       []time.Duration
}

func (s sample) perSecond() float64 { return float64(len(s.took)) / s.elapsed.Seconds() }
func (s sample) cpuUs() float64     { return s.cpuSeconds * 1e6 / float64(len(s.took)) }

func (s sample) p99Ms() float64 {
	return slices.Sorted(slices.Values(s.took))[len(s.took)*99/100].Seconds() * 1e3
}

// A result has the figures of one system in one round.
type result struct {
	creates, reads [len(loads)]sample
	memoryMiB      float64 // before the batches
	// batched has VMs a second, or zeros.
	batched [len(batchSizes)]float64
}

// measureRound runs all loads on new clusters. For one client, the clusters of all systems run together, and the others are idle.
func measureRound(ctx context.Context, systems []system) ([]result, error) {
	results := make([]result, len(systems))
	fmt.Fprintln(os.Stderr, "  one client")
	err := withClusters(ctx, systems, func(clusters []*cluster) error {
		for turn := range 2 * turns { // the reads follow the creates
			for i, c := range clusters {
				s, calls, call := &results[i].creates[0], loads[0].creates, c.create
				if turn >= turns {
					s, calls, call = &results[i].reads[0], loads[0].reads, read
				}
				if err := c.runLoad(ctx, s, 1, calls/turns, call); err != nil {
					return fmt.Errorf("%s: %w", systems[i].name, err)
				}
			}
		}
		return nil
	})
	for i := 0; i < len(systems) && err == nil; i++ {
		fmt.Fprintln(os.Stderr, " ", systems[i].name)
		err = withClusters(ctx, systems[i:i+1], func(c []*cluster) error { return c[0].runLoads(ctx, &results[i]) })
	}
	return results, err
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
		if c.dir, err = os.MkdirTemp("", "bx-bench-"); err != nil {
			return err
		}
		defer func() {
			if c.kill(); err != nil && ctx.Err() == nil {
				err = fmt.Errorf("%w\nthe logs of %s are in %s", err, s.name, c.dir)
			} else {
				_ = os.RemoveAll(c.dir) // a temporary directory
			}
		}()
		if err = s.start(ctx, c); err != nil {
			return err
		}
		clusters = append(clusters, c)
	}
	return use(clusters)
}

func (c *cluster) newName() string                           { return fmt.Sprint("vm-", c.names.Add(1)) }
func (c *cluster) create(ctx context.Context, to conn) error { return to.create(ctx, c.newName()) }
func read(ctx context.Context, from conn) error              { return from.read(ctx, "vm-1") }

// runLoads runs the loads with many clients.
func (c *cluster) runLoads(ctx context.Context, r *result) error {
	for i := 1; i < len(loads); i++ {
		if err := c.runLoad(ctx, &r.creates[i], loads[i].clients, loads[i].creates, c.create); err != nil {
			return err
		}
	}
	for i := 1; i < len(loads); i++ {
		if err := c.runLoad(ctx, &r.reads[i], loads[i].clients, loads[i].reads, read); err != nil {
			return err
		}
	}
	_, resident, err := c.usage()
	if r.memoryMiB = resident / (1 << 20); err != nil {
		return err
	}
	for i, size := range batchSizes {
		var s sample
		err := c.runLoad(ctx, &s, batchClients, batchedVMs/size, func(ctx context.Context, to conn) error {
			if to.createAll == nil {
				return errNoBatches
			}
			list := make([]string, size)
			for i := range list {
				list[i] = c.newName()
			}
			return to.createAll(ctx, list)
		})
		if err == nil {
			r.batched[i] = s.perSecond() * float64(size)
		} else if !lacksBatches(err) {
			return err
		}
	}
	return nil
}

// runLoad makes a number of calls from concurrent clients, and adds them to s. Before that, each client opens its connection.
func (c *cluster) runLoad(ctx context.Context, s *sample, clients, calls int, call func(context.Context, conn) error) error {
	conns := make([]conn, clients)
	for i := range conns {
		var err error
		if conns[i], err = c.dial(i); err != nil {
			return err
		}
		defer conns[i].close()
	}
	for range 3 { // Blixard's clients learn who leads, try that server, and move there
		if _, err := callAll(ctx, conns, clients, call); err != nil {
			return err
		}
	}
	cpuBefore, _, err := c.usage()
	if err != nil {
		return err
	}
	start := time.Now()
	took, err := callAll(ctx, conns, calls, call)
	if err != nil {
		return err
	}
	s.elapsed += time.Since(start)
	cpu, _, err := c.usage()
	s.cpuSeconds, s.took = s.cpuSeconds+cpu-cpuBefore, append(s.took, took...)
	return err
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
