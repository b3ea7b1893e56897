package vmm

import (
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// This file decides how a host divides its memory. The kernel enforces the result, so it also holds while the daemon
// is busy or stopped, however fast a guest grows.
//
//	|◄─────────────────────────── the machine ───────────────────────────►|
//	|◄────────────── the limit of all VMs ──────────────►|  the system,   |
//	|◄──── the capacity, for reservations ────►|  spare  |  daemon, shims |
//
// The spare part is for the hypervisors of VMs that reserve all their memory, which placement does not count.

// systemMiB returns the memory of a machine that its VMs never get.
func systemMiB(machineMiB uint64) uint64 {
	const leastMiB = 384
	return min(max(machineMiB/32, leastMiB), machineMiB/4)
}

// DefaultCapacityMiB returns the memory that the VMs of a machine may reserve, unless its operator sets another value.
func DefaultCapacityMiB(machineMiB uint64) uint64 {
	return machineMiB - systemMiB(machineMiB) - machineMiB/16
}

// HostMemory is a measurement of a host.
type HostMemory struct {
	MachineMiB, CapacityMiB uint64
	// OthersMiB is what the kernel and all programs other than VMs use, without caches.
	OthersMiB uint64
	// ReservedMiB is the sum for the running VMs. WholeVMs counts those that reserve all their memory.
	ReservedMiB, WholeVMs uint64
}

// LimitMiB returns the memory that all VMs of the host may use together, which is at least 1 MiB.
//
// The VMs must reach their limit before the machine is full. A full machine evicts the code of the daemon for a
// long time before it kills anything, and the lease ends meanwhile. So the limit yields to other programs, down to the
// reservations. It changes in steps, because each change gives all VMs new scores.
func (m HostMemory) LimitMiB() uint64 {
	const (
		leastCacheMiB = 192
		hypervisorMiB = 128
	)
	cacheMiB := max(m.MachineMiB/64, leastCacheMiB)
	stepMiB := cacheMiB / 4
	leftMiB := m.MachineMiB - min(m.OthersMiB/stepMiB*stepMiB+cacheMiB, m.MachineMiB)

	leastMiB := max(m.ReservedMiB+m.WholeVMs*hypervisorMiB, hypervisorMiB)
	mostMiB := min(m.CapacityMiB+m.CapacityMiB/4, m.MachineMiB-systemMiB(m.MachineMiB))
	return min(max(leftMiB, leastMiB), mostMiB)
}

// PartialReservationMiB returns the reservation of a VM that may grow beyond it, and 0 for any other VM.
func PartialReservationMiB(spec *blixardv1.VMSpec) uint64 {
	if bootspec.GrowthMiB(spec) == 0 {
		return 0
	}
	return bootspec.ReservedMiB(spec)
}

// OOMScoreAdj returns the oom_score_adj, -999 to 0, for the processes of one of the host's VMs.
//
// At the limit of all VMs, the kernel kills the process with the highest score:
//
//	score = used + adj × limit / 1000
//	      = used − allowed
//
// A VM that may grow is allowed its reservation. The others also share most of what nobody has reserved, for their
// hypervisors. All allowances together are below the limit, so the victim is always above its own, to a thousandth of
// the limit. On a full machine, another program ranks like a VM without a reservation.
func (m HostMemory) OOMScoreAdj(reservedMiB uint64, mayGrow bool) int {
	const scale = 1000 // -1000 would exempt the process
	limitMiB := m.LimitMiB()
	allowedMiB := reservedMiB
	if !mayGrow {
		unreservedMiB := limitMiB - min(m.ReservedMiB, limitMiB)
		allowedMiB += unreservedMiB * 7 / 8 / max(m.WholeVMs, 1)
	}

	allowed := (allowedMiB*scale + limitMiB/2) / limitMiB
	return -int(min(allowed, scale-1))
}

// MemorySampleInterval is the time between two calls of SustainedUse.Add, in nanoseconds.
const MemorySampleInterval = 10 * second

// SustainedUse finds out whether an instance stays above its reservation. The zero value has no samples.
type SustainedUse struct {
	samples  int    // in the present period
	leastMiB uint64 // among them
	result   uint64
}

// Add takes a sample, and returns the value for Report.SustainedMiB. Each change of that value is an entry in the
// cluster's log, so it is coarse, and rises at most once in five minutes.
func (s *SustainedUse) Add(usedMiB, reservedMiB uint64) uint64 {
	const (
		samplesPerPeriod = 30
		stepMiB          = 32
	)
	if usedMiB <= reservedMiB {
		*s = SustainedUse{}
		return 0
	}

	if s.samples == 0 || usedMiB < s.leastMiB {
		s.leastMiB = usedMiB
	}
	s.samples++
	if s.samples < samplesPerPeriod {
		return s.result
	}

	s.samples = 0
	if s.leastMiB > s.result || s.leastMiB < s.result*3/4 {
		s.result = (s.leastMiB + stepMiB - 1) / stepMiB * stepMiB
	}
	return s.result
}
