package vmspec

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// WithDefaultSize returns a shallow copy of a written spec with the vCPUs and the memory of its programs filled in.
func WithDefaultSize(written *blixardv1.VMSpec) *blixardv1.VMSpec {
	spec := logv1.Shallow(written)
	if pod := spec.GetPod(); pod != nil {
		sizePodVCPUs(spec, pod.Containers)
		sizePodMemory(spec, pod.Containers)
	}

	flake := spec.GetFlake().GetConfig()
	spec.Vcpus = cmp.Or(spec.Vcpus, flake.GetVcpus(), 1)
	spec.MemoryBytes = cmp.Or(spec.MemoryBytes, flake.GetMemoryBytes(), defaultMemoryMiB*blixardv1.MiB)
	return spec
}

// checkReservations checks that a spec reserves at most its size.
func checkReservations(s *blixardv1.VMSpec) *logv1.Error {
	if s.MemoryReservationBytes == 0 && s.VcpuReservation == 0 {
		return nil
	}

	size := WithDefaultSize(s)
	if n := s.MemoryReservationBytes / blixardv1.MiB; n > size.MemoryMiB() {
		return text.Invalid("spec.memory_reservation_bytes", text.SizeOutOfRange, n, 1, size.MemoryMiB())
	}
	if s.VcpuReservation > size.Vcpus {
		return text.Invalid("spec.vcpu_reservation", text.OutOfRange, s.VcpuReservation, 1, size.Vcpus)
	}
	return nil
}

// guestReservationMiB returns the reservation of a VM whose programs get the memory and the reservation of a spec, or 0
// if the VM reserves all its memory. Of the kernel's tables, only the descriptors of pages exist for unused memory.
func guestReservationMiB(s *blixardv1.VMSpec) uint64 {
	program := cmp.Or(s.MemoryMiB(), defaultMemoryMiB)
	reserved := s.MemoryReservationBytes / blixardv1.MiB
	if reserved == 0 || reserved >= program {
		return 0
	}

	descriptors := program / 64
	return reserved + guestBaseMiB + descriptors
}

// sizePod sets the vCPUs and the memory of a pod's VM, and its reservations.
func sizePod(pod *blixardv1.VMSpec) {
	const perContainerMiB = 4 // for the buffers of its devices, its namespaces and its mounts

	containers := bootspec.PodContainers(pod)
	sizePodVCPUs(pod, containers)
	sizePodMemory(pod, containers)

	extraMiB := perContainerMiB * uint64(len(containers))
	reservedMiB := guestReservationMiB(pod)
	if reservedMiB != 0 {
		reservedMiB += extraMiB
	}
	pod.MemoryBytes = (guestMemoryMiB(pod) + extraMiB) * blixardv1.MiB
	pod.MemoryReservationBytes = reservedMiB * blixardv1.MiB
}

// sizePodVCPUs gives a pod without vCPUs those of its largest container.
func sizePodVCPUs(pod *blixardv1.VMSpec, containers []*blixardv1.Container) {
	var most, mostReserved uint32
	for _, container := range containers {
		most = max(most, container.GetVcpus())
		mostReserved = max(mostReserved, cmp.Or(container.GetVcpuReservation(), container.GetVcpus()))
	}

	pod.Vcpus = cmp.Or(pod.Vcpus, most)
	if mostReserved < min(most, pod.Vcpus) {
		pod.VcpuReservation = cmp.Or(pod.VcpuReservation, mostReserved)
	}
}

// sizePodMemory sets the memory that the containers of a pod have together, where the pod has no value of its own.
// That is each reservation, and the growth of only some containers, because a guest also pays for unused memory.
func sizePodMemory(pod *blixardv1.VMSpec, containers []*blixardv1.Container) {
	const growingAtOnce = 2

	var reservedBytes uint64
	var growths []uint64
	for _, container := range containers {
		limit := cmp.Or(container.GetMemoryBytes(), defaultMemoryMiB*blixardv1.MiB)
		reserved := cmp.Or(container.GetMemoryReservationBytes(), limit)
		reservedBytes += reserved
		growths = append(growths, limit-reserved)
	}

	var growthBytes uint64
	slices.Sort(growths)
	for _, growth := range growths[max(len(growths)-growingAtOnce, 0):] {
		growthBytes += growth
	}

	if growthBytes > 0 {
		pod.MemoryReservationBytes = cmp.Or(pod.MemoryReservationBytes, reservedBytes)
	}
	pod.MemoryBytes = cmp.Or(pod.MemoryBytes, max(reservedBytes+growthBytes, pod.MemoryReservationBytes))
}

// MemoryExcess describes a VM that stays above its reservation, and returns nil for any other.
func MemoryExcess(vm *logv1.VM) *blixardv1.MemoryExcess {
	const stepMiB = 64
	usedMiB := min(vm.GetStatus().GetSustainedMemoryMib(), maxMemoryMiB)
	reservedMiB := vm.GetPlacement().GetMemoryMib()
	mayGrow := vm.GetPlacement().GetGrowthMib() > 0 && !bootspec.IsContainerName(vm.Name)
	if !mayGrow || usedMiB <= reservedMiB {
		return nil
	}

	// The proposal has a margin, and leaves out what guestReservationMiB adds.
	proposedMiB := usedMiB + usedMiB/4
	written := cmp.Or(vm.WrittenSpec, vm.Spec)
	if written.GetImage() != nil || written.GetPod() != nil {
		proposedMiB -= guestBaseMiB
	}
	proposedMiB = min((proposedMiB+stepMiB-1)/stepMiB*stepMiB, WithDefaultSize(written).MemoryMiB())

	return &blixardv1.MemoryExcess{
		Vm:            vm.Name,
		UsedBytes:     usedMiB * blixardv1.MiB,
		ReservedBytes: reservedMiB * blixardv1.MiB,
		ProposedBytes: proposedMiB * blixardv1.MiB,
	}
}

// DescribeExcess returns the sentences with which all commands name such a VM.
func DescribeExcess(excess *blixardv1.MemoryExcess) string {
	const format = "%s uses %d MiB and reserves %d MiB, so a host that runs short restarts it. " +
		"Reserve %dm with mem_reservation or --memory-reservation."
	return fmt.Sprintf(format, excess.Vm, excess.UsedBytes/blixardv1.MiB, excess.ReservedBytes/blixardv1.MiB, excess.ProposedBytes/blixardv1.MiB)
}
