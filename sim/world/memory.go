package world

import (
	"cmp"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/shim"
)

// A guest uses no memory until a fault lets it grow. The kernel's OOM killer is modelled by its formula, and gets its
// limit and its scores from package vmm. A machine without the memory controller has neither.

// HasMemoryController reports whether the machine can limit the memory of its VMs.
func (m *Machine) HasMemoryController() bool { return m.softwareIndex()%3 != 0 }

func (m *Machine) isolation() *logv1.Isolation {
	if !m.HasMemoryController() {
		return nil
	}
	return &logv1.Isolation{Bounds: []string{bootspec.MemoryController}}
}

// MemoryMiB returns the size of the machine, which has more than the capacity for VMs.
func (m *Machine) MemoryMiB() uint64 { return m.Capacity.MemoryMib*16/15 + 384 }

// UsedMiB returns the memory that the guests of the machine use together.
func (m *Machine) UsedMiB() (sum uint64) {
	for _, guest := range m.Guests {
		sum += guest.UsedMiB
	}
	return sum
}

// UseMemory makes a guest use so much memory, which may end this guest or others.
func (g *Guest) UseMemory(mib uint64) {
	m := g.Machine
	g.UsedMiB = mib
	if m.HasMemoryController() {
		g.sampleMemory()
		m.enforceMemoryLimit()
	}
	Emit(m.w, MemoryUsed{m})
}

// sampleMemory takes the samples of several minutes at once, because few runs last that long.
func (g *Guest) sampleMemory() {
	const samples = 30
	reservedMiB := vmm.PartialReservationMiB(g.Dir.SizedBy)
	if reservedMiB == 0 {
		return
	}

	var use vmm.SustainedUse
	for range samples {
		g.sustainedMiB = use.Add(g.UsedMiB, reservedMiB)
	}
	g.Machine.NotifyChange(g.Dir)
}

func (m *Machine) measureMemory() vmm.HostMemory {
	memory := vmm.HostMemory{
		MachineMiB:  m.MemoryMiB(),
		CapacityMiB: m.Capacity.MemoryMib,
		OthersMiB:   m.OthersMiB,
	}
	for _, guest := range m.Guests {
		memory.ReservedMiB += bootspec.ReservedMiB(guest.Dir.SizedBy)
		if bootspec.GrowthMiB(guest.Dir.SizedBy) == 0 {
			memory.WholeVMs++
		}
	}
	return memory
}

// enforceMemoryLimit kills the guest with the highest OOM score, until the others fit.
func (m *Machine) enforceMemoryLimit() {
	memory := m.measureMemory()
	score := func(g *Guest) int {
		adj := memory.OOMScoreAdj(bootspec.ReservedMiB(g.Dir.SizedBy), bootspec.GrowthMiB(g.Dir.SizedBy) > 0)
		return int(g.UsedMiB) + adj*int(memory.LimitMiB())/1000
	}

	for m.UsedMiB() > memory.LimitMiB() {
		victim := slices.MaxFunc(m.Guests, func(a, b *Guest) int { return cmp.Compare(score(a), score(b)) })
		if !victim.Dying { // otherwise the kernel only waits for its end
			m.w.CountEvent("Displaced")
			Emit(m.w, GuestDisplaced{victim})
			victim.Dir.Reason = vocab.Displaced
		}
		victim.TerminateWith(shim.Status{Signal: sigkill})
		memory = m.measureMemory()
	}
}
