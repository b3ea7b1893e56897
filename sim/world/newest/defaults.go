package newest

import (
	"cmp"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// HasDefaults reports whether spec has the written values, and otherwise the defaults of docs/vms.md.
func HasDefaults(written, spec *blixardv1.VMSpec) bool {
	flake := written.GetFlake().GetConfig()
	h := written.Health
	full := spec.Health
	grace := uint32(20_000)
	if written.GetNixos() != nil || written.GetFlake() != nil {
		grace = 150_000
	}
	memory := cmp.Or(written.MemoryMiB(), flake.MemoryMiB(), 512)
	interval := uint32(10_000)
	startPeriod := uint32(30_000)
	if written.GetImage() != nil { // docs/run.md
		memory += 96 + memory/32 + min(memory/32, 128) + 2*uint64(spec.Vcpus-1)
	}
	if full.GetCommand() != nil { // the simulated images set no times
		interval = 30_000
		startPeriod = 0
	}
	return spec.Vcpus == cmp.Or(written.Vcpus, flake.GetVcpus(), 1) && spec.MemoryMiB() == memory &&
		spec.RestartPolicy == cmp.Or(written.RestartPolicy, blixardv1.RestartPolicy_RESTART_POLICY_ALWAYS) &&
		spec.OnUpdate == cmp.Or(written.OnUpdate, blixardv1.OnUpdate_ON_UPDATE_NEXT_START) &&
		spec.StopGraceMs() == cmp.Or(written.StopGraceMs(), grace) && spec.Prebuild == written.Prebuild && spec.Backup == written.Backup &&
		(h == nil || (full.IntervalMs() == cmp.Or(h.IntervalMs(), interval) && full.StartPeriodMs() == cmp.Or(h.StartPeriodMs(), startPeriod) &&
			full.HealthyThreshold == cmp.Or(h.HealthyThreshold, 1) && full.UnhealthyThreshold == cmp.Or(h.UnhealthyThreshold, 3)))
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
