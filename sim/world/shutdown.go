package world

import (
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/vmm"
)

// shutdownState is the orderly shutdown of a machine.
type shutdownState struct {
	ShuttingDown bool  // requested in this boot, and not cancelled
	resumedAt    int64 // when the last shutdown was cancelled
}

// ShutdownSince reports whether a shutdown was in effect on the machine at or after a time.
func (m *Machine) ShutdownSince(since int64) bool {
	if m.ShuttingDown || m.resumedAt >= since {
		return true
	}

	// The node may not have received the cancellation yet.
	return m.Daemon != nil && m.Daemon.Node.Status().Shutdown.Begun
}

// BeginShutdown does what 'blixard node stop-vms' does. The request lasts until CancelShutdown or the end of
// the boot, also across restarts of the daemon.
func (m *Machine) BeginShutdown() {
	m.w.TraceText(m, "shutdown begins")
	m.ShuttingDown = true
	for _, guest := range m.Guests {
		if guest.ShutdownAt == 0 {
			guest.ShutdownAt = m.w.Now
		}
	}
	m.announceShutdown()
}

// CancelShutdown does what 'blixard node stop-vms --cancel' does.
func (m *Machine) CancelShutdown() {
	m.w.TraceText(m, "shutdown is cancelled")
	m.ShuttingDown = false
	m.resumedAt = m.w.Now
	m.announceShutdown()
}

func (m *Machine) announceShutdown() {
	if d := m.Daemon; d != nil {
		d.RunLater(0, func() { d.stepNode(core.Shutdown{Cancel: !m.ShuttingDown}) })
	}
}

// HasShutDown reports whether 'blixard node stop-vms' would return now.
func (m *Machine) HasShutDown() bool {
	daemonResponds := m.Daemon != nil && !m.Daemon.Paused
	return m.ShuttingDown && daemonResponds && m.Daemon.Node.Status().Shutdown.Done
}

// recordCause records why a Stop or a Kill ends the live instance. The directory may be nil.
func (m *Machine) recordCause(dir *Dir, a vmm.Action) {
	if !m.checkExit(dir) {
		return
	}

	if a.Shutdown {
		dir.AskedToStop = a.Instance
	}
	if dir.NoteCause(a) {
		m.saveRecord(dir)
	}
}

// RestartAsPlanned does what 'systemctl restart' does: the daemon prepares its VMs and ends, and the next one starts after a delay.
func (d *Daemon) RestartAsPlanned(after time.Duration) {
	m := d.Machine
	m.w.TraceText(m, "daemon is told to end")

	var endIfReady func()
	endIfReady = func() {
		if !d.Node.Status().Restart.Ready {
			d.RunLater(int64(50*time.Millisecond), endIfReady)
			return
		}
		m.StopDaemon(true)
		m.RestartDaemon(int64(after))
	}

	d.RunLater(0, func() {
		d.RunLater(0, endIfReady)
		d.stepNode(core.Restart{})
	})
}
