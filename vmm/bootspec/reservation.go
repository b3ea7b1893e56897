package bootspec

import (
	"cmp"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// ReservedMiB returns the part of a spec's memory that each host keeps for the VM. A PCI device pins all memory.
func ReservedMiB(spec *blixardv1.VMSpec) uint64 {
	pinsMemory := len(spec.GetDevices()) > 0 || len(spec.GetFlake().GetConfig().GetPciDevices()) > 0
	if spec.GetMemoryReservationBytes() == 0 || pinsMemory {
		return spec.MemoryMiB()
	}
	return min(spec.MemoryReservationBytes/blixardv1.MiB, spec.MemoryMiB())
}

// GrowthMiB returns how much memory a VM may use beyond its reservation.
func GrowthMiB(spec *blixardv1.VMSpec) uint64 { return spec.MemoryMiB() - ReservedMiB(spec) }

// ReservedVCPUs returns the number of a spec's vCPUs that count for placement.
func ReservedVCPUs(spec *blixardv1.VMSpec) uint32 {
	return cmp.Or(spec.GetVcpuReservation(), spec.GetVcpus())
}

// MemoryController is the cgroup controller with which a host enforces reservations.
const MemoryController = "memory"

// Overcommits reports whether a host enforces reservations. Any other host also reserves the growth of its VMs.
func Overcommits(facts *logv1.HostFacts) bool {
	return slices.Contains(facts.GetIsolation().GetBounds(), MemoryController)
}
