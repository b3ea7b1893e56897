package isolate

import (
	"cmp"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/runner/isolate/cgroup"
)

// These allowances for the hypervisor are added to the resources in a VM's spec. The limits contain
// a faulty or compromised hypervisor, and should never slow a busy guest. So they are generous, and
// placement ignores them.
const (
	overheadMiB  = 256  // for the hypervisor and its helpers
	emulatedMiB  = 1024 // for QEMU's translation cache, without KVM
	serverMiB    = 64   // for the block server of each replicated volume
	overheadCPU  = 50   // hundredths of a CPU, for threads other than vCPUs
	vmTasks      = 1024 // threads and processes, besides the vcpus
	programTasks = 4096 // threads and processes of a plain program
)

// defaultShares gives each vCPU the weight of an ordinary cgroup.
const defaultShares = 1024

// LimitsOf returns the cgroup limits of a VM.
func LimitsOf(a *logv1.Assignment, emulates bool) cgroup.Limits {
	memory := a.GetSpec().MemoryMiB()
	if memory == 0 {
		memory = 512
	}
	memory += overheadMiB
	if emulates {
		memory += emulatedMiB
	}
	for _, m := range a.GetVolumes() {
		if m.GetVolume().GetReplication() != nil {
			memory += serverMiB
		}
	}

	cpus := uint64(max(a.GetSpec().GetVcpus(), 1))
	shares := uint64(cmp.Or(a.GetSpec().GetCpuShares(), defaultShares))
	weight := cpus * 100 * shares / defaultShares

	l := cgroup.Limits{MemoryBytes: memory << 20, CPUs: cpus*100 + overheadCPU, Weight: weight, Processes: cpus + vmTasks}
	if a.GetSpec().GetProcess() != nil {
		l.Processes = programTasks
	}
	return l
}
