package fault

import (
	"time"

	"github.com/blixard/blixard/sim/world"
)

// HostFull nearly fills the disk on which a host has its VMs. The host reports that, and new VMs do not start
// there.
type HostFull struct {
	Node world.Number
	For  time.Duration
}

func (HostFull) draw(d drawer) Fault { return HostFull{d.drawNode(), d.drawDuration()} }

func (f HostFull) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	if m == nil || m.IsDiskFull() {
		return false
	}
	m.DiskFullSince = w.Now
	m.ReportFacts()
	w.undoAfter(f, f.For, func() {
		m.DiskFullSince = 0
		m.ReportFacts()
	})
	return true
}

// NixCollect runs Nix's garbage collector on a machine.
type NixCollect struct{ Node world.Number }

func (NixCollect) draw(d drawer) Fault { return NixCollect{d.drawNode()} }

func (f NixCollect) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	if m == nil || len(m.Nix.Paths) == 0 {
		return false
	}
	m.NixCollect()
	return true
}

// NixWipe deletes the Nix store of a machine, as a reinstallation does that keeps the data directory.
type NixWipe struct{ Node world.Number }

func (NixWipe) draw(d drawer) Fault { return NixWipe{d.drawNode()} }

func (f NixWipe) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	if m == nil || len(m.Nix.Paths) == 0 {
		return false
	}
	m.WipeNixStore()
	return true
}

// HostHung makes the disk on which a host has its VMs stop responding. The daemon keeps its lease, so only the host
// itself can release a VM.
type HostHung struct {
	Node world.Number
	For  time.Duration
}

func (HostHung) draw(d drawer) Fault {
	// Most hangs must outlast the limits of a host, after which a VM leaves.
	return HostHung{d.drawNode(), 25*time.Second + d.drawDuration()}
}

func (f HostHung) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	if m == nil || !m.On || m.IsDiskHung() {
		return false
	}
	m.HangDisk()
	w.undoAfter(f, f.For, m.ReleaseDisk)
	return true
}
