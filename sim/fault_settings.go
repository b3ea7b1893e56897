package sim

import (
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Settle changes the settings of a running cluster. Drift is in ppm, the overcommits are in
// thousandths, and 0 keeps a value. The cluster rejects the change if the lease of a VM is outside
// the new limits.
//
// The settings stay true of the machines. Clocks never drift more than the smallest Drift, and Kill is
// never below World.slowestKill. Kills become slower once a raised Kill can't be undone any more.
type Settle struct {
	Lease, Renew, Long, Kill time.Duration
	Drift, Overcommit        int
	Layers                   int           // the overcommit of the writable layers of container images
	MaxVM                    time.Duration // the limit for the lease in a spec
}

func (Settle) drawRandom(d dice) Fault {
	lease := time.Duration(uniformDelay(d.Rand, 4, 20)) * time.Second
	f := Settle{Lease: lease, Renew: (lease / time.Duration(3+d.IntN(4))).Truncate(time.Millisecond), Long: time.Duration(uniformDelay(d.Rand, 25, 90)) * time.Second}
	switch d.IntN(4) {
	case 0:
		f.Kill = time.Duration(uniformDelay(d.Rand, 5, 20)) * time.Second
	case 1:
		f.Drift = 100_000 + 10_000*d.IntN(10)
	case 2:
		f.Overcommit = 1000 * (1 + d.IntN(8))
		f.Layers = 1000 * (2 + d.IntN(8))
	case 3:
		f.MaxVM = time.Duration(uniformDelay(d.Rand, 30, 120)) * time.Second
	}
	return f
}

func (f Settle) injectInto(w *target) bool {
	if f.Kill != 0 {
		f.Kill = max(f.Kill, w.slowestKill)
	}
	given := &logv1.Settings{
		MaxVmLeaseMs: uint32(f.MaxVM.Milliseconds()),
		LeaseMs:      uint32(f.Lease.Milliseconds()), RenewMs: uint32(f.Renew.Milliseconds()), LongLeaseMs: uint32(f.Long.Milliseconds()),
		KillMs: uint32(f.Kill.Milliseconds()), DriftPpm: uint32(f.Drift), VcpuOvercommitMilli: uint32(f.Overcommit), LayerOvercommitMilli: uint32(f.Layers),
	}
	next, err := cluster.MergeSettings(w.settings, given)
	if err != nil {
		return false
	}
	k := w.clients.keeperOf(w.machines[0])
	return k.startChore(func() {
		// The time limits of the judges use the largest settings of the run.
		longest := proto.CloneOf(w.settings)
		longest.LeaseMs, longest.LongLeaseMs = max(longest.LeaseMs, next.LeaseMs), max(longest.LongLeaseMs, next.LongLeaseMs)
		longest.KillMs, longest.DriftPpm = max(longest.KillMs, next.KillMs), max(longest.DriftPpm, next.DriftPpm)
		w.settings = longest
		k.runOp(&Operation{Verb: SetSettings, Settings: given}, func(op *Operation) {
			w.killTimeInDoubt = w.killTimeInDoubt || op.Unknown && f.Kill != 0
			if op.Error == nil && !op.Unknown {
				w.countEvent("Settled")
				if !w.killTimeInDoubt {
					w.slowestKill = max(w.slowestKill, f.Kill)
				}
			}
			k.endChore()
		})
	})
}

// Relabel changes a label of a machine while its daemon runs, which VMs may require. The VMs
// that are there stay.
type Relabel struct{ Node N }

func (Relabel) drawRandom(d dice) Fault { return Relabel{d.drawNode()} }

func (f Relabel) injectInto(w *target) bool {
	m := w.machineAt(f.Node)
	if m == nil || m.daemon == nil || m.daemon.paused || w.now < m.daemon.observedAt {
		return false
	}
	m.labels = map[string]string{"name": m.Name, "rack": map[string]string{"": "a", "a": "b", "b": "a"}[m.labels["rack"]]}
	m.reportFacts()
	return true
}
