package world

import (
	"fmt"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/vmrecord"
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
		Action:      a.ID,
		UID:         a.Instance.UID,
		Err:         err,
		Image:       d.image,
		Missing:     d.missing,
		AwaitsMount: d.awaitsMount,
	}
	observed := core.Observed{Done: []vmm.Done{done}}

	dir, ok := d.Machine.Dirs.Get(a.Instance.UID)
	isChosen := a.ID%2 == 0 || a.Verb == vmm.Snapshot
	hasFailedStart := err != "" && (a.Verb == vmm.Start || a.Verb == vmm.Receive)
	includesState := ok && (isChosen || hasFailedStart)
	if includesState && !d.betweenBoots(dir) {
		observed.Reports = []vmm.Report{d.Machine.buildReport(dir)}
	}
	d.sendObservation(observed)
}

// NotifyChange makes a running daemon inspect a VM's directory soon.
func (m *Machine) NotifyChange(dir *Dir) {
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
	d.releaseVolumes()
	if d.hasEnded() {
		return
	}

	actions := d.actions[dir.UID]
	if d.betweenBoots(dir) && actions != nil && !actions.killing {
		return
	}
	d.sendObservation(core.Observed{Reports: []vmm.Report{d.Machine.buildReport(dir)}})

	isKilling := actions != nil && actions.killing
	if isKilling && !d.Machine.checkExit(dir) {
		d.finishAction(actions.uid, actions.queue[0].ID, "")
	}
}

// sendInventory sends the first observation of a new daemon, with all VMs, lease pages and volumes.
func (d *Daemon) sendInventory() {
	m := d.Machine
	for _, dir := range m.Dirs.Values() {
		m.adoptRecord(dir)
	}
	volumes := d.openStore()
	if volumes == nil {
		return
	}
	m.removeIncompleteSnapshots()

	inventory := core.Observed{Inventory: true, Facts: m.w.mutateFacts(m.hostFacts())}
	d.network = m.HostNetwork()
	inventory.Network = d.network

	m.Dirs.Scan(func(_ string, dir *Dir) bool {
		d.adoptMigration(dir)
		d.adoptTemplateStart(dir)
		d.adoptIncoming(dir)
		inventory.Reports = append(inventory.Reports, m.buildReport(dir))
		return true
	})

	for _, page := range SortedValues(m.Pages) {
		inventory.Pages = append(inventory.Pages, *page)
	}
	inventory.Volumes = volumes

	d.ObservedAt = m.w.Now + chance.Uniform(m.Rand, time.Millisecond, 2*time.Second)
	d.scheduleAt(d.ObservedAt, queued{kind: evObserved, ref: inventory})
}

// buildReport returns the state of a VM as a real adapter could observe it.
func (m *Machine) buildReport(dir *Dir) vmm.Report {
	// The directory may have been removed, and even created again, since its change.
	current, exists := m.Dirs.Get(dir.UID)
	if !exists {
		return vmm.Report{Instance: dir.Instance, Liveness: vmm.Absent}
	}
	dir = current

	var report vmm.Report
	if m.checkExit(dir) {
		report = m.reportAlive(dir)
	} else {
		report = dir.ReportDown()
		report.Boot = dir.lastBoot
	}
	report.SwitchError = dir.SwitchError
	report.AwaitsAgent = dir.AwaitsAgent
	return report
}

// reportAlive returns the report of a VM that may have a process.
func (m *Machine) reportAlive(dir *Dir) vmm.Report {
	var report vmm.Report
	switch {
	case dir.Incoming && dir.isUnexamined:
		report = dir.ReportAlive(vmrecord.Guest{})
	case dir.Guest == nil:
		report = dir.ReportAlive(vmrecord.Guest{Incoming: dir.incomingState})
	case dir.isCutOff:
		report = dir.ReportAlive(vmrecord.Guest{})
		report.Boot = dir.Guest.recordedBoot
	default:
		report = dir.ReportAlive(dir.Guest.monitorState())
		dir.Guest.describe(&report)
	}
	dir.wasReady = dir.wasReady || report.Ready

	report.Hypervisor = dir.spec.GetHypervisor()
	report.Pod = m.reportPod(dir)
	report.Suspension = dir.suspension
	if dir.Balloon {
		report.BootMiB = dir.bootMiB
		report.MemoryMiB = dir.memoryMiB
	}
	return report
}

// monitorState returns the state that the hypervisor reports. It can't tell why a guest is stopped.
func (g *Guest) monitorState() vmrecord.Guest {
	return vmrecord.Guest{
		Ready:    (g.Ready || g.Incoming == vmm.Loaded) && !g.Dying,
		Paused:   g.isStopped(),
		DiskFull: g.DiskFull,
		Incoming: g.Incoming,
	}
}

// describe adds the state of a guest to the report of its VM.
func (g *Guest) describe(report *vmm.Report) {
	report.FromTemplate = report.Ready && g.FromTemplate
	report.Boot = g.recordedBoot
	report.Switching = g.Switching
	report.SustainedMiB = g.sustainedMiB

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

// readExit returns why an instance has ended, or nil if its run directory does not show that.
func (m *Machine) readExit(dir *Dir) *vmm.Exit {
	switch {
	case dir.isRunDirLost:
		return nil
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
	case m.hasLapsed(dir):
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
