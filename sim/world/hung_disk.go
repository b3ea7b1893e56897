package world

import (
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/vmm"
)

// startAbandon kills a VM outside of its queue. The action succeeds when the signals are sent, as on a real host.
func (d *Daemon) startAbandon(a vmm.Action) {
	m := d.Machine
	w := d.Machine.w
	uid := a.Instance.UID
	d.cancelSaves(uid)
	d.endBuild(uid, "cancelled")
	d.cancelStart(d.queueOf(uid))

	d.RunLater(chance.Uniform(m.Rand, 100*time.Microsecond, 10*time.Millisecond), func() {
		if _, fails := w.DrawFailpoint("KillFails", m.Place(), w.Rates.EndFails, 0, 0); fails {
			d.reportDone(a, "the shim could not be killed")
			return
		}

		w.CountEvent("VMAbandoned")
		d.queueOf(uid).abandonedBy = a.ID
		if dir, ok := m.Dirs.Get(uid); ok {
			dir.KillProcesses()
		}
		d.reportDone(a, "")
	})
}

// testDisk executes a TestDisk.
func (d *Daemon) testDisk() {
	m := d.Machine
	d.RunLater(chance.Uniform(m.Rand, time.Millisecond, time.Duration(hangPoll)), func() {
		switch {
		case m.IsDiskHung():
			d.testDisk()
		case m.IsDiskFull():
			d.sendObservation(core.Observed{Disk: vmm.DiskLacksSpace})
		default:
			d.sendObservation(core.Observed{Disk: vmm.DiskHasSpace})
		}
	})
}

// hangPoll is how often an operation that waits for a hung disk looks again.
const hangPoll = int64(250 * time.Millisecond)

// hangLimit is how long a real host waits before it reports that its disk hangs.
const hangLimit = 15 * time.Second

// IsDiskHung reports whether the disk that VMs are on does not respond.
func (m *Machine) IsDiskHung() bool { return m.DiskHungSince != 0 }

// HangDisk makes the queues of VMs, the reconciliation of volumes and the block servers wait until ReleaseDisk.
func (m *Machine) HangDisk() {
	m.DiskHungSince = m.w.Now
	m.RunLater(int64(hangLimit), m.ReportFacts)
}

// ReleaseDisk ends HangDisk.
func (m *Machine) ReleaseDisk() {
	m.DiskHungSince = 0
	m.ReportFacts()
}

// hasNoticedHang returns HostFacts.disk_hangs.
func (m *Machine) hasNoticedHang() bool {
	return m.IsDiskHung() && m.w.Now-m.DiskHungSince >= int64(hangLimit)
}

// postponeForDisk queues an event of a daemon again, and returns true, if it needs a disk that hangs.
func (w *World) postponeForDisk(e queued) bool {
	needsDisk := e.kind == evAction || e.kind == evObserve || e.kind == evReconcile
	if !needsDisk || !e.m.IsDiskHung() {
		return false
	}
	e.at = w.Now + hangPoll
	w.push(e)
	return true
}
