package sim

import (
	"time"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func init() { registerFaults(HostFull{}) }

// HostFull nearly fills the disk on which a host has its VMs. The host reports that, and new VMs do not start
// there.
type HostFull struct {
	Node N
	For  time.Duration
}

func (HostFull) drawRandom(d dice) Fault { return HostFull{d.drawNode(), d.drawDuration()} }

func (f HostFull) injectInto(w *World) bool {
	m := w.machineAt(f.Node)
	if m == nil || m.diskNearlyFull {
		return false
	}
	m.diskNearlyFull = true
	m.reportFacts()
	w.undoAfter(f, f.For, func() {
		m.diskNearlyFull = false
		m.reportFacts()
	})
	return true
}

// reportFacts makes the daemon report its host facts again. A real daemon measures the disk
// repeatedly, so a pause or a pending observation only delays the report.
func (m *Machine) reportFacts() {
	switch d := m.daemon; {
	case d == nil: // the inventory of the next daemon has the facts
	case d.paused || m.w.now < d.observedAt:
		d.runLater(max(0, d.observedAt-m.w.now), m.reportFacts)
	default:
		d.sendObservation(core.Observed{Facts: m.w.mutateFacts(m.hostFacts())})
	}
}

// diskShortage returns the shortage that the machine reports, or nil.
func (m *Machine) diskShortage() *logv1.DiskShortage {
	if !m.diskNearlyFull {
		return nil
	}
	return &logv1.DiskShortage{FreeMib: 100, NeededMib: 300}
}
