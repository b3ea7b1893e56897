package world

import (
	"fmt"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/mutants/mutant"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

func (d *Daemon) sendObservation(o core.Observed) {
	w := d.Machine.w
	d.ObservedAt = max(d.ObservedAt+1, w.Now+chance.Uniform(d.Machine.Rand, 0, 5*time.Millisecond))
	w.push(queued{at: d.ObservedAt, kind: evObserved, m: d.Machine, owner: d.PID, ref: o})
}

// reportDone reports the end of an action. The VM's new state may arrive in the same observation or
// in a later one, so every other action includes it. A failed start always does.
func (d *Daemon) reportDone(a vmm.Action, err string) {
	o := core.Observed{Done: []vmm.Done{{Action: a.ID, UID: a.Instance.UID, Err: err, Image: d.image, Missing: d.missing}}}
	if dir, ok := d.Machine.Dirs.Get(a.Instance.UID); ok && (a.ID%2 == 0 || dir.startFailure != nil) && !d.betweenBoots(dir) && !mutant.On("BlindInventory") {
		o.Reports = []vmm.Report{d.Machine.buildReport(dir)}
	}
	d.sendObservation(o)
}

// NotifyChange makes a running daemon inspect a VM's directory soon.
func (m *Machine) NotifyChange(dir *Dir) {
	if !dir.HasProcess() { // a shim may end without a guest
		m.undoRestore(dir)
	}
	m.followCopies()
	d := m.Daemon
	if d == nil {
		return
	}
	after := chance.Uniform(m.Rand, 100*time.Microsecond, 5*time.Millisecond)
	m.w.push(queued{at: m.w.Now + after, kind: evObserve, m: m, owner: d.PID, ref: dir})
}

// observeVM reports the current state of a VM to the node.
func (d *Daemon) observeVM(dir *Dir) {
	if o := d.actions[dir.UID]; d.betweenBoots(dir) && o != nil && !o.killing {
		return
	}
	d.sendObservation(core.Observed{Reports: []vmm.Report{d.Machine.buildReport(dir)}})
	if o := d.actions[dir.UID]; o != nil && o.killing && !dir.HasProcess() {
		d.finishAction(o.uid, o.queue[0].ID, "")
	}
}

// sendInventory sends the first observation of a new daemon, with all VMs, lease pages and volumes.
func (d *Daemon) sendInventory() {
	d.Machine.removeIncompleteSnapshots()
	in := core.Observed{Inventory: true, Facts: d.Machine.w.mutateFacts(d.Machine.hostFacts())}
	d.network = d.Machine.HostNetwork()
	in.Network = d.network
	d.Machine.Dirs.Scan(func(_ string, dir *Dir) bool {
		dir.adoptVM()
		d.adoptTemplateStart(dir)
		if !mutant.On("BlindInventory") || !dir.HasProcess() {
			in.Reports = append(in.Reports, d.Machine.buildReport(dir))
		}
		return true
	})
	for _, p := range SortedValues(d.Machine.Pages) {
		in.Pages = append(in.Pages, *p)
	}
	in.Volumes = d.volumeInventory()
	d.ObservedAt = d.Machine.w.Now + chance.Uniform(d.Machine.Rand, time.Millisecond, 2*time.Second)
	d.Machine.w.push(queued{at: d.ObservedAt, kind: evObserved, m: d.Machine, owner: d.PID, ref: in})
}

// adoptVM recovers the migration and lease of a VM that an earlier daemon started. A request of that
// daemon may still be on its way to the shim.
func (d *Dir) adoptVM() {
	d.adoptMigration()
	if s := d.Shim; s != nil && !s.Paused && (s.HasStartedVM() || s.Logic.Phase == shim.Sweeping) {
		d.resolveLease(s.Logic.State())
	}
}

// buildReport returns the state of a VM as a real adapter could observe it.
func (m *Machine) buildReport(dir *Dir) vmm.Report {
	r := vmm.Report{}
	if dir.start != nil {
		r.Instance = dir.start.Instance
		r.RunGeneration = dir.RunGeneration
		r.SpecGeneration = dir.SpecGeneration
	} else {
		r.Instance.UID = dir.UID
	}
	r.Restored = dir.Restored
	r.StopGraceMs = dir.StopGraceMs
	r.Shutdown = dir.shutdown
	r.Restarts = dir.Restarts
	if now, ok := m.Dirs.Get(dir.UID); !ok || now != dir {
		r.Liveness = vmm.Absent
		if ok {
			return m.buildReport(now)
		}
		return r
	}
	r.Arriving = dir.Incoming
	if dir.HasProcess() {
		r.Liveness = vmm.Alive
		g := dir.Guest
		r.Ready = g != nil && g.Ready && !g.Dying && g.Incoming == 0 && dir.HandedOver == 0
		r.Pod = m.reportPod(dir)
		r.Suspension = dir.suspension
		r.HandedOver = dir.HandedOver
		switch {
		case dir.Incoming && g == nil:
			r.Incoming = max(dir.incomingState, vmm.Opening)
		case g != nil:
			r.Incoming = g.Incoming
			r.Boot = g.recordedBoot
			r.SustainedMiB = g.sustainedMiB
			if s := g.Outgoing; s != nil {
				r.Outgoing = vmm.Outgoing{
					Migration: s.id, Failed: s.failed != "", Message: s.failed,
					SentBytes: uint64(pieces - s.left), LeftBytes: uint64(s.left), ExpectedDowntimeMs: 7,
				}
			}
		}
		r.Paused = r.Ready && dir.Guest.Paused
		r.DiskFull = r.Paused && dir.Guest.DiskFull
		r.FromTemplate = r.Ready && dir.Guest.FromTemplate
		if dir.Balloon {
			r.BootMiB = dir.bootMiB
			r.MemoryMiB = dir.memoryMiB
		}
		b := dir.LooserLease()
		r.Lease = b.Class
		r.LeaseMs = b.Ms
		r.Epoch = b.epoch
		r.PendingLeaseMs = dir.pendingMs
		if b != dir.Lease {
			r.PendingLeaseMs = max(r.PendingLeaseMs, dir.Lease.Ms)
		}
		return r
	}
	r.Liveness = vmm.Down
	r.HandedOver = dir.HandedOver
	r.NeverRun = !dir.Ran
	r.Boot = dir.lastBoot
	switch {
	case dir.startFailure != nil:
		r.Exit = dir.startFailure
	case dir.Exit == nil && dir.Reason == vocab.Interrupted:
		r.Exit = &vmm.Exit{Code: 1, Reason: vocab.Interrupted, Message: "the daemon ended while it was started from its template"}
	case dir.Exit != nil:
		r.Exit = ExitReport(*dir.Exit)
		if dir.Reason != "" {
			r.Exit.Reason = dir.Reason
		}
	case dir.bootID != "" && dir.bootID != m.BootID:
		r.Exit = &vmm.Exit{Code: 137, Reason: vocab.HostRestarted, Message: "the host was restarted, or lost power, while it ran"}
	case dir.Reason == vocab.Lapsed || m.hasLapsed(dir):
		dir.Reason = vocab.Lapsed // the real record keeps the exit, also after the page is deleted
		r.Exit = &vmm.Exit{Code: 137, Reason: vocab.Lapsed, Message: "the lease of its host passed"}
	}
	if dir.bootID == m.BootID {
		dir.bootID = ""
	}
	return r
}

// ExitReport converts a shim's exit record to a vmm.Exit.
func ExitReport(e shim.Exit) *vmm.Exit {
	out := &vmm.Exit{Code: int32(e.Code), Message: e.Error}
	if e.Signal != 0 {
		out.Code = int32(128 + e.Signal)
	}
	switch e.Reason {
	case shim.ReasonExited, shim.ReasonKilled:
		out.Reason = vocab.Exited
	case shim.ReasonSignaled:
		out.Reason = vocab.Crashed
	case shim.ReasonLapsed, shim.ReasonSuspended:
		out.Reason = vocab.Lapsed
	default:
		out.Reason = vocab.BootFailed
	}
	if out.Message == "" {
		out.Message = fmt.Sprintf("the guest ended with code %d", out.Code)
	}
	return out
}
