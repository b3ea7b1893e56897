package world

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/vmm"
)

// A machine leaves a cluster that was restored in the steps of cmd/blixard/daemon/superseded.go. Its node ends, the
// production vmm.Stopper shuts down its guests, and what is left then is killed. A daemon that starts in between
// begins the shutdown again.

// leavingState is the progress of a machine that leaves its old cluster.
type leavingState struct {
	// stoppingDaemon runs a Stopper in place of a node, and so is not Machine.Daemon. It may be nil.
	stoppingDaemon *Daemon
	needsStopper   bool
	afterLeaving   []func()
}

// Executor returns the daemon that executes the actions of the machine's VMs, or nil.
func (m *Machine) Executor() *Daemon { return cmp.Or(m.Daemon, m.stoppingDaemon) }

// HasStopper reports whether the daemon shuts down the guests of an old cluster, and has no node.
func (d *Daemon) HasStopper() bool { return d.stopper != nil }

// LeaveOldCluster stops the node permanently, as the first step of a rejoin does. then is called when all VMs have ended.
func (m *Machine) LeaveOldCluster(then func()) {
	isUnderWay := len(m.afterLeaving) > 0
	m.afterLeaving = append(m.afterLeaving, then)
	if isUnderWay {
		return
	}

	m.leftGeneration = m.Generation
	m.StopDaemon(true)
	m.needsStopper = true
	m.startStopper()
}

// startStopper starts a daemon that shuts down the guests. Without a database, they are killed at once.
func (m *Machine) startStopper() {
	if m.stoppingDaemon != nil {
		return
	}
	hasGuests := slices.ContainsFunc(m.Dirs.Values(), (*Dir).HasProcess)
	if !hasGuests || !m.IsMember || m.Disk.Corrupt {
		m.finishLeaving()
		return
	}

	d := m.newDaemon()
	d.stopper = vmm.NewStopper(m.BootTime())
	m.stoppingDaemon = d
	m.w.TraceText(m, "daemon shuts down the guests of the old cluster")
	m.w.CountEvent("StopperStarted")
	Emit(m.w, StopperStarted{d})

	d.sendInventory()
	d.RunLater(m.tickInterval(), d.tickStopper)
}

func (d *Daemon) tickStopper() {
	d.RunLater(d.Machine.tickInterval(), d.tickStopper)
	d.stepStopper(core.Observed{})
}

// takeObservation passes an observation of the executor to the node or the Stopper.
func (d *Daemon) takeObservation(o core.Observed) {
	if d.HasStopper() {
		d.stepStopper(o)
		return
	}
	d.stepNode(o)
}

func (d *Daemon) stepStopper(o core.Observed) {
	m := d.Machine
	for _, action := range d.stopper.Step(m.BootTime(), vmm.Observed(o)) {
		d.dispatchAction(action)
	}

	if d.stopper.IsDone() {
		Emit(m.w, StopperDone{d})
		m.stoppingDaemon = nil
		m.finishLeaving()
	}
}

// finishLeaving kills the remaining processes, and answers the callers of LeaveOldCluster when none is left.
func (m *Machine) finishLeaving() {
	m.needsStopper = false
	m.EndEarlierInstances(func() {
		callers := m.afterLeaving
		m.afterLeaving = nil
		for _, then := range callers {
			then()
		}
	})
}
