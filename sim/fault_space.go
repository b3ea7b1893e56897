package sim

import "time"

// HostFull nearly fills the disk on which a host has its VMs. The host reports that, and new VMs do not start
// there.
type HostFull struct {
	Node N
	For  time.Duration
}

func (HostFull) drawRandom(d dice) Fault { return HostFull{d.drawNode(), d.drawDuration()} }

func (f HostFull) injectInto(w *target) bool {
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

// NixCollect runs Nix's garbage collector on a machine.
type NixCollect struct{ Node N }

func (NixCollect) drawRandom(d dice) Fault { return NixCollect{d.drawNode()} }

func (f NixCollect) injectInto(w *target) bool {
	m := w.machineAt(f.Node)
	if m == nil || len(m.nix.paths) == 0 {
		return false
	}
	m.nixCollect()
	return true
}
