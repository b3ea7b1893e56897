package world

import (
	"fmt"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// sendObservation passes an observation to the node after a short delay. Observations keep their order.
func (d *Daemon) sendObservation(o core.Observed) {
	w := d.Machine.w
	d.ObservedAt = max(d.ObservedAt+1, w.Now+chance.Uniform(d.Machine.Rand, 0, 5*time.Millisecond))
	d.scheduleAt(d.ObservedAt, queued{kind: evObserved, ref: o})
}

// reportDone reports the end of an action. The VM's new state may arrive in the same observation or
// in a later one, so every other action includes it. A failed start always does, and so does a snapshot,
// because no later report shows the end of its pause.
func (d *Daemon) reportDone(a vmm.Action, err string) {
	done := vmm.Done{
		Action:  a.ID,
		UID:     a.Instance.UID,
		Err:     err,
		Image:   d.image,
		Missing: d.missing,
	}
	observed := core.Observed{Done: []vmm.Done{done}}

	dir, ok := d.Machine.Dirs.Get(a.Instance.UID)
	isChosen := a.ID%2 == 0 || a.Verb == vmm.Snapshot
	includesState := ok && (isChosen || dir.startFailure != nil)
	if includesState && !d.betweenBoots(dir) {
		observed.Reports = []vmm.Report{d.Machine.buildReport(dir)}
	}
	d.sendObservation(observed)
}

// NotifyChange makes a running daemon inspect a VM's directory soon.
func (m *Machine) NotifyChange(dir *Dir) {
	if !dir.HasProcess() { // a shim may end without a guest
		m.undoRestore(dir)
	}
	m.followCopies()

	d := m.Executor()
	if d == nil {
		return
	}
	after := chance.Uniform(m.Rand, 100*time.Microsecond, 5*time.Millisecond)
	d.scheduleAt(m.w.Now+after, queued{kind: evObserve, ref: dir})
}

// observeVM reports the current state of a VM to the node, and finishes a Kill that has left no process.
func (d *Daemon) observeVM(dir *Dir) {
	actions := d.actions[dir.UID]
	if d.betweenBoots(dir) && actions != nil && !actions.killing {
		return
	}
	d.sendObservation(core.Observed{Reports: []vmm.Report{d.Machine.buildReport(dir)}})

	isKilling := actions != nil && actions.killing
	if isKilling && !dir.HasProcess() {
		d.finishAction(actions.uid, actions.queue[0].ID, "")
	}
}

// sendInventory sends the first observation of a new daemon, with all VMs, lease pages and volumes.
func (d *Daemon) sendInventory() {
	m := d.Machine
	m.removeIncompleteSnapshots()

	inventory := core.Observed{Inventory: true, Facts: m.w.mutateFacts(m.hostFacts())}
	d.network = m.HostNetwork()
	inventory.Network = d.network

	m.Dirs.Scan(func(_ string, dir *Dir) bool {
		dir.adoptVM()
		d.adoptTemplateStart(dir)
		d.adoptIncoming(dir)
		inventory.Reports = append(inventory.Reports, m.buildReport(dir))
		return true
	})

	for _, page := range SortedValues(m.Pages) {
		inventory.Pages = append(inventory.Pages, *page)
	}
	inventory.Volumes = d.volumeInventory()

	d.ObservedAt = m.w.Now + chance.Uniform(m.Rand, time.Millisecond, 2*time.Second)
	d.scheduleAt(d.ObservedAt, queued{kind: evObserved, ref: inventory})
}

// adoptVM recovers the migration and lease of a VM that an earlier daemon started. A request of that
// daemon may still be on its way to the shim.
func (d *Dir) adoptVM() {
	d.adoptMigration()

	s := d.Shim
	if s == nil || s.Paused {
		return
	}
	if s.HasStartedVM() || s.Logic.Phase == shim.Sweeping {
		d.resolveLease(s.Logic.State())
	}
}

// buildReport returns the state of a VM as a real adapter could observe it.
func (m *Machine) buildReport(dir *Dir) vmm.Report {
	// The directory may have been removed, and even created again, since its change.
	current, exists := m.Dirs.Get(dir.UID)
	if exists {
		dir = current
	}

	report := vmm.Report{
		Instance:    shim.Instance{UID: dir.UID},
		Restored:    dir.Restored,
		StopGraceMs: dir.StopGraceMs,
		Shutdown:    dir.shutdown,
		Restarts:    dir.Restarts,
		SwitchError: dir.SwitchError,

		Stopped:       dir.stopped,
		KilledAfterMs: dir.killedAfterMs,
	}
	if dir.start != nil {
		report.Instance = dir.start.Instance
		report.RunGeneration = dir.RunGeneration
		report.SpecGeneration = dir.SpecGeneration
		report.Kernel = dir.assignedKernel
		report.AwaitsAgent = dir.AwaitsAgent
	}
	if !exists {
		report.Liveness = vmm.Absent
		return report
	}

	report.Arriving = dir.Incoming
	report.HandedOver = dir.HandedOver
	report.PausedMs = dir.pausedMs
	if dir.HasProcess() {
		m.describeAlive(dir, &report)
	} else {
		m.describeDown(dir, &report)
	}
	return report
}

// describeAlive completes the report of a VM that has a process.
func (m *Machine) describeAlive(dir *Dir, report *vmm.Report) {
	report.Liveness = vmm.Alive
	report.Hypervisor = dir.spec.GetHypervisor()
	report.Pod = m.reportPod(dir)
	report.Suspension = dir.suspension
	if dir.Balloon {
		report.BootMiB = dir.bootMiB
		report.MemoryMiB = dir.memoryMiB
	}

	switch {
	case dir.Incoming && dir.isUnexamined:
		report.Incoming = vmm.Opening
	case dir.Guest != nil:
		dir.Guest.describe(report)
	case dir.Incoming:
		report.Incoming = max(dir.incomingState, vmm.Opening)
	}

	// During a Rebind, either lease may be in effect.
	lease := dir.LooserLease()
	report.Lease = lease.Class
	report.LeaseMs = lease.Ms
	report.Epoch = lease.epoch
	report.PendingLeaseMs = dir.pendingMs
	if lease != dir.Lease {
		report.PendingLeaseMs = max(dir.pendingMs, dir.Lease.Ms)
	}
}

// describe adds the state of a guest to the report of its VM.
func (g *Guest) describe(report *vmm.Report) {
	report.Ready = g.Ready && !g.Dying && !g.belongsElsewhere()
	report.Paused = report.Ready && g.Paused
	report.DiskFull = report.Paused && g.DiskFull
	report.FromTemplate = report.Ready && g.FromTemplate
	report.Boot = g.recordedBoot
	report.Switching = g.Switching
	report.SustainedMiB = g.sustainedMiB

	report.Incoming = g.Incoming
	if stream := g.Outgoing; stream != nil {
		report.Outgoing = vmm.Outgoing{
			Migration:          stream.id,
			Failed:             stream.failed != "",
			Message:            stream.failed,
			SentBytes:          uint64(pieces - stream.left),
			LeftBytes:          uint64(stream.left),
			ExpectedDowntimeMs: 7,
		}
	}
}

// describeDown completes the report of a VM that has no process.
func (m *Machine) describeDown(dir *Dir, report *vmm.Report) {
	report.Liveness = vmm.Down
	report.NeverRun = !dir.Ran
	report.Boot = dir.lastBoot
	report.Exit = m.explainExit(dir)

	// The VM has ended in this boot, so a later reboot is not the cause.
	if dir.bootID == m.BootID {
		dir.bootID = ""
	}
}

// explainExit returns why a VM has ended, or nil if its host can't tell. It records a lapse in the directory.
func (m *Machine) explainExit(dir *Dir) *vmm.Exit {
	hasRebooted := dir.bootID != "" && dir.bootID != m.BootID
	switch {
	case dir.startFailure != nil:
		return dir.startFailure
	case dir.Exit != nil:
		exit := ExitReport(*dir.Exit)
		if dir.Reason != "" {
			exit.Reason = dir.Reason
		}
		return exit
	case dir.Reason == vocab.Interrupted:
		return &vmm.Exit{
			Code:    1,
			Reason:  vocab.Interrupted,
			Message: "the daemon ended while it was started from its template",
		}
	case hasRebooted:
		return &vmm.Exit{
			Code:    killedCode,
			Reason:  vocab.HostRestarted,
			Message: "the host was restarted, or lost power, while it ran",
		}
	case dir.Reason == vocab.Lapsed || m.hasLapsed(dir):
		dir.Reason = vocab.Lapsed // the real record keeps the exit, also after the page is deleted
		return &vmm.Exit{
			Code:    killedCode,
			Reason:  vocab.Lapsed,
			Message: "the lease of its host passed",
		}
	}
	return nil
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
