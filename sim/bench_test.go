package sim

import (
	"fmt"
	"math/rand/v2"
	"os"
	"runtime/debug"
	"syscall"
	"testing"
	"time"
)

// TestMain collects garbage as blixard-sim does.
func TestMain(m *testing.M) {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(400)
	}
	os.Exit(m.Run())
}

// coreSeconds returns the CPU time of this process, including its garbage collector. Unlike wall
// time, it doesn't depend on other load.
func coreSeconds(b *testing.B) float64 {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano()).Seconds()
}

// measureSpeed simulates b.N seconds, and reports simulated seconds per CPU second.
func measureSpeed(b *testing.B, w *World) {
	b.Helper()
	w.RunFor(10 * time.Second)
	done, at := len(w.history), w.now
	begun := coreSeconds(b)
	b.ResetTimer()
	for range b.N {
		w.RunFor(time.Second)
	}
	spent := coreSeconds(b) - begun
	if w.failure != nil {
		b.Fatal(w.failure.Promise, w.failure.Text)
	}
	simulated := time.Duration(w.now - at).Seconds()
	ops := float64(len(w.history)-done) / simulated
	if b.N > 10 && ops < 80 {
		b.Fatalf("%.0f operations a second: clients wait for something", ops)
	}
	b.ReportMetric(simulated/spent, "sim-s/core-s")
	b.ReportMetric(ops, "ops/s")
}

// BenchmarkFullSystem measures simulated seconds per CPU second with 3 servers, 20 more hosts, 200
// VMs and about 100 operations per second. There are no faults, and all per-event judges run.
//
// "mixed" is a realistic workload: 50% Get, 5% List, 5% stale reads, and 10% each of create, delete,
// update and start or stop. "writing" is the swarm's workload (drawVerb), in which three of four
// operations are changes.
func BenchmarkFullSystem(b *testing.B) {
	b.Run("mixed", func(b *testing.B) { benchmarkFullSystem(b, drawMostlyReads) })
	b.Run("writing", func(b *testing.B) { benchmarkFullSystem(b, drawVerb) })
}

func drawMostlyReads(r *rand.Rand) Verb {
	switch x := r.IntN(100); {
	case x < 50:
		return Get
	case x < 55:
		return List
	case x < 60:
		return StaleGet
	case x < 70:
		return Create
	case x < 80:
		return Delete
	case x < 90:
		return Update
	case x < 95:
		return Start
	}
	return Stop
}

func benchmarkFullSystem(b *testing.B, verb func(*rand.Rand) Verb) {
	mix := calmMix()
	mix.Names = 200
	w := New(Config{Seed: 1, Servers: 3, Hosts: 20, Mix: &mix})
	defer w.Close()
	w.Found()
	w.phase = safety
	for i := range mix.Names {
		w.Do(&Operation{Verb: Create, Name: fmt.Sprintf("vm%d", i), Spec: replaceVM()})
	}
	for range 10 {
		w.newClient(false).runWorkload(100*time.Millisecond, func(c *client) *Operation {
			op := &Operation{Verb: verb(c.choice), Name: fmt.Sprintf("vm%d", c.choice.IntN(mix.Names))}
			if op.Verb == Create || op.Verb == Update {
				op.Spec = drawSpec(c.choice, c.index, op.Name, w.settings.GetLeaseMs(), &mix)
			}
			return op
		})
	}
	measureSpeed(b, w)
}

// runWorkload makes a client run operations from next, with random pauses between them.
func (c *client) runWorkload(think time.Duration, next func(*client) *Operation) {
	after := expDelay(c.choice, think, 20*think)
	c.w.push(event{at: c.w.now + after, kind: evChore, ref: func() {
		c.beginOp(next(c), func(*Operation) { c.runWorkload(think, next) })
	}})
}

// BenchmarkBareRaft measures simulated seconds per CPU second for three servers without hosts. A
// tick is 10 ms. Clients add 100 of the cheapest entries per second: deletions of a missing VM. The
// result is the base cost of every world: queue, network, disks, Raft, core.Node and their judges.
func BenchmarkBareRaft(b *testing.B) {
	mix := calmMix()
	w := New(Config{Seed: 1, Servers: 3, Mix: &mix, Tick: 10 * time.Millisecond})
	defer w.Close()
	for _, m := range w.machines {
		m.Host = false
	}
	w.Found()
	w.phase = safety
	for range 10 {
		w.newClient(false).runWorkload(100*time.Millisecond, func(*client) *Operation {
			return &Operation{Verb: Delete, Name: "none"}
		})
	}
	measureSpeed(b, w)
}

// BenchmarkSeed runs whole seeds of the default profile, and reports the CPU seconds per simulated
// minute. No seed may fail.
func BenchmarkSeed(b *testing.B) {
	simulated, begun := 0.0, coreSeconds(b)
	seed := uint64(0)
	for b.Loop() {
		seed++
		r := Run(Swarm(seed))
		if r.Failure != nil {
			b.Fatal(seed, r.Failure.Promise, r.Failure.Text)
		}
		simulated += r.Simulated.Seconds()
	}
	spent := coreSeconds(b) - begun
	b.ReportMetric(60*spent/simulated, "core-s/60-sim-s")
	b.ReportMetric(simulated/spent, "sim-s/core-s")
}
