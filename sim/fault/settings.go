package fault

import (
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
)

// Settle changes the settings of a running cluster. Drift is in ppm, the overcommits are in
// thousandths, and 0 keeps a value. The cluster rejects the change if the lease of a VM is outside
// the new limits.
//
// The settings stay true of the machines. Clocks never drift more than the smallest Drift, and Kill is
// never below World.SlowestKill. Kills become slower once a raised Kill can't be undone any more.
type Settle struct {
	Lease, Renew, Long, Kill time.Duration
	Drift, Overcommit        int
	DiskOvercommit           int           // the overcommit of the writable layers of container images
	MaxVM                    time.Duration // the limit for the lease in a spec
}

func (Settle) draw(d drawer) Fault {
	lease := d.drawSeconds(3, 20)
	renewals := time.Duration(3 + d.IntN(4))
	f := Settle{
		Lease: lease,
		Renew: (lease / renewals).Truncate(time.Millisecond),
		Long:  d.drawSeconds(25, 90),
	}

	switch d.IntN(4) {
	case 0:
		f.Kill = d.drawSeconds(1, 20)
	case 1:
		f.Drift = 100_000 + 10_000*d.IntN(10)
	case 2:
		f.Overcommit = 1000 * (1 + d.IntN(8))
		f.DiskOvercommit = 1000 * (2 + d.IntN(8))
	case 3:
		f.MaxVM = d.drawSeconds(30, 120)
	}
	return f
}

func (f Settle) inject(w *target) bool {
	usual, err := record.SettingsWithDefaults(&logv1.Settings{LeaseMs: uint32(f.Lease.Milliseconds())})
	if err != nil {
		return false
	}

	// A kill time that is not given may follow the lease.
	if f.Kill != 0 || time.Duration(usual.KillMs)*time.Millisecond < w.SlowestKill {
		f.Kill = max(f.Kill, w.SlowestKill)
	}
	given := f.settings()
	next, err := record.MergeSettings(w.Settings, given)
	if err != nil {
		return false
	}
	next.KillMs = max(next.KillMs, usual.KillMs)

	operator := w.clients.Operator(w.Machines[0])
	return operator.StartTask(func() {
		w.raiseSettings(next)
		operator.RunOp(&client.Operation{Verb: client.SetSettings, Settings: given}, func(op *client.Operation) {
			f.recordOutcome(w, op)
			operator.EndTask()
		})
	})
}

// settings returns the settings of the request.
func (f Settle) settings() *logv1.Settings {
	return &logv1.Settings{
		MaxVmLeaseMs:        uint32(f.MaxVM.Milliseconds()),
		LeaseMs:             uint32(f.Lease.Milliseconds()),
		RenewMs:             uint32(f.Renew.Milliseconds()),
		LongLeaseMs:         uint32(f.Long.Milliseconds()),
		KillMs:              uint32(f.Kill.Milliseconds()),
		DriftPpm:            uint32(f.Drift),
		VcpuOvercommitMilli: uint32(f.Overcommit),
		DiskOvercommitMilli: uint32(f.DiskOvercommit),

		// These have no field in Settle. Any values will do, as long as they vary.
		BlockLan:              proto.Bool(f.Lease/time.Second%2 == 0),
		UnprivilegedPortStart: uint32(f.DiskOvercommit / 10),
		ServerAbsenceMs:       uint32(f.DiskOvercommit * 5),
		CatchUpMib:            uint32(f.Overcommit / 100),
		CopyAbsenceMs:         uint32(f.MaxVM.Milliseconds()),
		DefaultCopies:         uint32(f.Drift / 100_000),
		TrashRequestedMs:      uint32(f.DiskOvercommit * 100),
		TrashInferredMs:       uint32(f.DiskOvercommit * 700),
		ImageRetentionMs:      uint32(f.DiskOvercommit * 5),
	}
}

// raiseSettings raises the world's settings to next, because the time limits of the checkers use the largest settings
// of the run.
func (w *target) raiseSettings(next *logv1.Settings) {
	longest := proto.CloneOf(w.Settings)
	longest.LeaseMs = max(longest.LeaseMs, next.LeaseMs)
	longest.LongLeaseMs = max(longest.LongLeaseMs, next.LongLeaseMs)
	longest.KillMs = max(longest.KillMs, next.KillMs)
	longest.DriftPpm = max(longest.DriftPpm, next.DriftPpm)
	w.Settings = longest
}

// recordOutcome lets kills become slower, if the request has raised the kill time permanently.
func (f Settle) recordOutcome(w *target, op *client.Operation) {
	if op.Unknown {
		w.killTimeInDoubt = true
	}
	if op.Unknown || op.Error != nil {
		return
	}

	w.CountEvent("Settled")
	if !w.killTimeInDoubt {
		w.SlowestKill = max(w.SlowestKill, f.Kill)
	}
}

// Relabel changes a label of a machine while its daemon runs, which VMs may require. The VMs
// that are there stay.
type Relabel struct{ Node world.Number }

func (Relabel) draw(d drawer) Fault { return Relabel{d.drawNode()} }

func (f Relabel) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	if m == nil || m.Daemon == nil {
		return false
	}
	if m.Daemon.Paused || w.Now < m.Daemon.ObservedAt {
		return false
	}

	rack := "a"
	if m.Labels["rack"] == "a" {
		rack = "b"
	}
	m.Labels = map[string]string{"name": m.Name, "rack": rack}
	m.ReportFacts()
	return true
}
