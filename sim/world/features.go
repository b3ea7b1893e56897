package world

import (
	"time"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/seed/chance"
)

// missingFeature returns what a machine lacks in a world with MixedFeatures, or "". The first machine has
// everything.
func (m *Machine) missingFeature() string {
	if !m.w.Config.MixedFeatures || m.softwareIndex() == 1 {
		return ""
	}
	features := []string{"Nix", "bridges", "KVM", "QEMU", ""}
	return features[(uint64(m.softwareIndex())+m.w.Config.Seed)%uint64(len(features))]
}

// removeFeature takes the missing feature out of a machine's facts.
func (m *Machine) removeFeature(f *logv1.HostFacts) *logv1.HostFacts {
	switch m.missingFeature() {
	case "Nix":
		f.Nix = false
	case "bridges":
		f.Bridges = false
	case "KVM":
		f.Kvm.Usable = false
		f.Hypervisors[0].Kvm = false
	case "QEMU":
		f.Hypervisors = f.Hypervisors[1:]
		f.Cpu.Models = nil
		f.Cpu.Mitigations = nil
		f.UnusableHypervisors = []*logv1.UnusableHypervisor{{Hypervisor: blixardv1.Hypervisor_HYPERVISOR_QEMU, Why: "sim"}}
	}
	return f
}

// ReportFacts makes the daemon report its host facts again. A real daemon measures the disk
// repeatedly, so a pause or a pending observation only delays the report.
func (m *Machine) ReportFacts() {
	switch d := m.Daemon; {
	case d == nil: // the inventory of the next daemon has the facts
	case d.Paused || m.w.Now < d.ObservedAt:
		d.RunLater(max(0, d.ObservedAt-m.w.Now), m.ReportFacts)
	default:
		d.sendObservation(core.Observed{Facts: m.w.mutateFacts(m.hostFacts())})
	}
}

// measurementInterval is how often a real host measures its free space.
const measurementInterval = 5 * time.Second

// AtNextMeasurement calls f when the machine next measures its free space.
func (m *Machine) AtNextMeasurement(f func()) {
	m.RunLater(chance.Uniform(m.Rand, 0, measurementInterval), f)
}

// IsDiskFull reports whether the disk that VMs are on is nearly full.
func (m *Machine) IsDiskFull() bool { return m.DiskFullSince != 0 }

// diskShortage returns the shortage that the machine reports, or nil.
func (m *Machine) diskShortage() *logv1.DiskShortage {
	if !m.IsDiskFull() {
		return nil
	}
	return &logv1.DiskShortage{FreeMib: 100, NeededMib: 300}
}
