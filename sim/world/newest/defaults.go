package newest

import (
	"cmp"
	"reflect"
	"slices"

	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// HasDefaults reports whether spec has the written values, and otherwise the defaults of docs/spec/vms.md.
func HasDefaults(written, spec *blixardv1.VMSpec) bool {
	vcpus, memoryMiB := defaultSize(written)
	hasSize := spec.Vcpus == vcpus && spec.MemoryMiB() == memoryMiB
	hasPolicies := spec.OnUpdate == cmp.Or(written.OnUpdate, blixardv1.OnUpdate_ON_UPDATE_NEXT_START) &&
		spec.Prebuild == written.Prebuild && spec.Backup == written.Backup && reflect.DeepEqual(spec.BackupSystem, written.BackupSystem)
	return hasSize && hasPolicies && slices.EqualFunc(bootspec.Containers(written), bootspec.Containers(spec), hasContainerDefaults)
}

// defaultSize returns the vCPUs and the memory of the VM for a written spec.
func defaultSize(written *blixardv1.VMSpec) (vcpus uint32, memoryMiB uint64) {
	flake := written.GetFlake().GetConfig()
	containers := written.GetPod().GetContainers()
	for _, container := range containers {
		vcpus = max(vcpus, container.Vcpus)
		memoryMiB += cmp.Or(container.MemoryBytes/blixardv1.MiB, 512)
	}

	vcpus = cmp.Or(written.Vcpus, flake.GetVcpus(), vcpus, 1)
	memoryMiB = cmp.Or(written.MemoryMiB(), flake.MemoryMiB(), memoryMiB, 512)
	if vmspec.NamesImages(written) { // docs/spec/run.md
		memoryMiB += 96 + memoryMiB/32 + min(memoryMiB/32, 128) + 2*uint64(vcpus-1) + 4*uint64(len(containers))
	}
	return vcpus, memoryMiB
}

func hasContainerDefaults(written, container bootspec.Container) bool {
	graceMs := uint32(20_000)
	if written.Spec.GetNixos() != nil || written.Spec.GetFlake() != nil {
		graceMs = 150_000
	}
	return container.Spec.RestartPolicy == cmp.Or(written.Spec.RestartPolicy, blixardv1.RestartPolicy_RESTART_POLICY_ALWAYS) &&
		container.Spec.StopGraceMs() == cmp.Or(written.Spec.StopGraceMs(), graceMs) &&
		hasHealthDefaults(written.Spec.Health, container.Spec.Health)
}

func hasHealthDefaults(written, full *blixardv1.Health) bool {
	if written == nil {
		return true
	}

	intervalMs := uint32(10_000)
	startPeriodMs := uint32(30_000)
	if full.GetCommand() != nil { // the simulated images set no times
		intervalMs = 30_000
		startPeriodMs = 0
	}

	hasTimes := full.IntervalMs() == cmp.Or(written.IntervalMs(), intervalMs) &&
		full.StartPeriodMs() == cmp.Or(written.StartPeriodMs(), startPeriodMs)
	hasThresholds := full.HealthyThreshold == cmp.Or(written.HealthyThreshold, 1) &&
		full.UnhealthyThreshold == cmp.Or(written.UnhealthyThreshold, 3)
	return hasTimes && hasThresholds
}

// TimesForLease returns the renewal interval and the kill time after a request that sets only the lease, or with 0 none.
// Each of them follows the lease unless an operator has chosen another value (docs/spec/leases.md).
func TimesForLease(old *logv1.Settings, leaseMs uint32) (renewMs, killMs uint32) {
	usualRenewMs := func(leaseMs uint32) uint32 { return min(leaseMs/5, 3000) }
	usualKillMs := func(leaseMs uint32) uint32 { return 1000 * min(max(leaseMs/3000, 1), 5) }

	renewMs = old.RenewMs
	killMs = old.KillMs
	if leaseMs != 0 && renewMs == usualRenewMs(old.LeaseMs) {
		renewMs = usualRenewMs(leaseMs)
	}
	if leaseMs != 0 && killMs == usualKillMs(old.LeaseMs) {
		killMs = usualKillMs(leaseMs)
	}
	return renewMs, killMs
}
