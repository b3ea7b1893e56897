package isolate

import (
	"cmp"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/executor/isolate/cgroup"
)

// These allowances for the hypervisor are added to the resources in a VM's spec. The limits contain
// a faulty or compromised hypervisor, and should never slow a busy guest. So they are generous, and
// placement ignores them.
const (
	overheadMiB  = 256  // for the hypervisor and its helpers
	emulatedMiB  = 1024 // for QEMU's translation cache, without KVM
	serverMiB    = 64   // for the block server that a volume with copies or backups may have
	overheadCPU  = 50   // hundredths of a CPU, for threads other than vCPUs
	vmTasks      = 1024 // threads and processes, besides the vcpus
	deviceTasks  = 32   // for the block server of a volume, or the virtiofsd of a share
	programTasks = 4096 // threads and processes of a plain program
)

const (
	// defaultShares gives each vCPU the weight of an ordinary cgroup.
	defaultShares = 1024
	// ordinaryWeight is the cpu.weight of a new cgroup.
	ordinaryWeight = 100
	// oneCPU is a whole CPU, in the unit of cgroup.Limits.CPUs.
	oneCPU = 100
	// defaultMemoryMiB is for a spec that does not set its memory.
	defaultMemoryMiB = 512
)

// LimitsOf returns the cgroup limits of a VM. emulates is true if its hypervisor runs without KVM.
func LimitsOf(a *logv1.Assignment, emulates bool) cgroup.Limits {
	spec := a.GetSpec()
	vcpus := uint64(max(spec.GetVcpus(), 1))
	reservedVCPUs := uint64(max(bootspec.ReservedVCPUs(spec), 1))
	shares := uint64(cmp.Or(spec.GetCpuShares(), defaultShares))
	helpers := uint64(len(spec.GetVolumes()) + len(spec.GetShares()))

	limits := cgroup.Limits{
		MemoryBytes:   memoryLimitMiB(a, emulates) << 20,
		ReservedBytes: bootspec.ReservedMiB(spec) << 20,
		CPUs:          vcpus*oneCPU + overheadCPU,
		Weight:        reservedVCPUs * ordinaryWeight * shares / defaultShares,
		Processes:     vcpus + vmTasks + helpers*deviceTasks,
	}
	if spec.GetProcess() != nil {
		limits.Processes = programTasks
	}
	return limits
}

// memoryLimitMiB returns the memory of a VM with all its allowances.
func memoryLimitMiB(a *logv1.Assignment, emulates bool) uint64 {
	memory := cmp.Or(a.GetSpec().MemoryMiB(), defaultMemoryMiB)

	memory += overheadMiB
	if emulates {
		memory += emulatedMiB
	}
	for _, mount := range a.GetVolumes() {
		if mount.GetVolume().GetReplication() != nil || mount.BackedUp {
			memory += serverMiB
		}
	}
	return memory
}
