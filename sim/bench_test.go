package sim

import (
	"fmt"
	"math/rand/v2"
	"syscall"
	"testing"
	"time"

	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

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
func measureSpeed(b *testing.B, w *Simulation) {
	b.Helper()
	w.RunFor(10 * time.Second)
	done := len(w.Clients.History)
	at := w.Now
	begun := coreSeconds(b)
	b.ResetTimer()
	for range b.N {
		w.RunFor(time.Second)
	}
	spent := coreSeconds(b) - begun
	if w.Failure != nil {
		b.Fatal(w.Failure.Promise, w.Failure.Text)
	}
	simulated := time.Duration(w.Now - at).Seconds()
	ops := float64(len(w.Clients.History)-done) / simulated
	if b.N > 10 && ops < 80 {
		b.Fatalf("%.0f operations a second: clients wait for something", ops)
	}
	b.ReportMetric(simulated/spent, "sim-s/core-s")
	b.ReportMetric(ops, "ops/s")
}

// BenchmarkFullSystem measures simulated seconds per CPU second with 3 servers, 20 more hosts, 200
// VMs and about 100 operations per second. There are no faults, and all per-event checkers run.
//
// "mixed" is a realistic workload: 50% Get, 5% List, 5% stale reads, and 10% each of create, delete,
// update and start or stop. "writing" is the swarm's workload (DrawVerb), in which three of four
// operations are changes.
func BenchmarkFullSystem(b *testing.B) {
	b.Run("mixed", func(b *testing.B) { benchmarkFullSystem(b, drawMostlyReads) })
	b.Run("writing", func(b *testing.B) { benchmarkFullSystem(b, client.DrawVerb) })
}

func drawMostlyReads(r *rand.Rand) client.Verb {
	switch x := r.IntN(100); {
	case x < 50:
		return client.Get
	case x < 55:
		return client.List
	case x < 60:
		return client.StaleGet
	case x < 70:
		return client.Create
	case x < 80:
		return client.Delete
	case x < 90:
		return client.Update
	case x < 95:
		return client.Start
	}
	return client.Stop
}

func benchmarkFullSystem(b *testing.B, verb func(*rand.Rand) client.Verb) {
	mix := CalmMix()
	mix.Names = 200
	w := New(Config{Seed: 1, Servers: 3, Hosts: 20, Mix: &mix})
	defer w.Close()
	w.FormCluster()
	w.Phase = world.Safety
	for i := range mix.Names {
		w.Clients.Do(&client.Operation{Verb: client.Create, Name: fmt.Sprintf("vm%d", i), Spec: ReplaceVM()})
	}
	for i := range 10 {
		runWorkload(w, chance.Stream(1, fmt.Sprint("client", i)), func(r *rand.Rand) *client.Operation {
			op := &client.Operation{Verb: verb(r), Name: fmt.Sprintf("vm%d", r.IntN(mix.Names))}
			if op.Verb == client.Create || op.Verb == client.Update {
				op.Spec = client.DrawSpec(r, op.Name, w.Settings.GetLeaseMs(), &mix.Workload)
			}
			return op
		})
	}
	measureSpeed(b, w)
}

// runWorkload runs operations from next one after the other, with pauses of 100 ms on average.
func runWorkload(s *Simulation, r *rand.Rand, next func(*rand.Rand) *client.Operation) {
	s.RunLater(chance.Exponential(r, 100*time.Millisecond, 2*time.Second), func() {
		s.Clients.Begin(next(r), func(*client.Operation) { runWorkload(s, r, next) })
	})
}

// BenchmarkBareRaft measures simulated seconds per CPU second for three servers without hosts. A
// tick is 10 ms. Clients add 100 of the cheapest entries per second: deletions of a missing VM. The
// result is the base cost of every world: queue, network, disks, Raft, core.Node and their checkers.
func BenchmarkBareRaft(b *testing.B) {
	mix := CalmMix()
	w := New(Config{Seed: 1, Servers: 3, Mix: &mix, Tick: 10 * time.Millisecond})
	defer w.Close()
	for _, m := range w.Machines {
		m.Host = false
	}
	w.FormCluster()
	w.Phase = world.Safety
	for i := range 10 {
		runWorkload(w, chance.Stream(1, fmt.Sprint("client", i)), func(*rand.Rand) *client.Operation {
			return &client.Operation{Verb: client.Delete, Name: "none"}
		})
	}
	measureSpeed(b, w)
}

// BenchmarkSeed runs whole seeds of the default profile, and reports the CPU seconds per simulated
// minute. No seed may fail.
func BenchmarkSeed(b *testing.B) {
	simulated := 0.0
	begun := coreSeconds(b)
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
