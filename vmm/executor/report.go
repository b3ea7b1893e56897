package executor

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// sendReport reports the VM's state, independently of any action's result.
func (v *vm) sendReport() { v.sendWithReports(vmm.Observed{Reports: []vmm.Report{v.buildReport()}}) }

// sendWithReports sends an observation that may have reports of the VM.
func (v *vm) sendWithReports(observed vmm.Observed) {
	v.followContainers() // each change of the guest is reported
	for _, report := range observed.Reports {
		v.storeGuestState(report)
	}
	v.suspension.sendReports(observed, v.h.sendObservation)
}

// buildReport returns the VM's last known state.
func (v *vm) buildReport() vmm.Report {
	if v.rec == nil {
		return vmm.Report{Instance: shim.Instance{UID: v.uid}, Liveness: vmm.Absent}
	}

	report := vmm.Report{
		Instance:       v.rec.Instance,
		RunGeneration:  v.rec.RunGeneration,
		SpecGeneration: v.rec.SpecGeneration,
		Kernel:         v.rec.Kernel,
		AwaitsAgent:    v.rec.awaitsAgent(),
		HandedOver:     v.rec.HandedOver,
		PausedMs:       v.rec.PausedMs,
		Restored:       v.rec.Restored,
		Arriving:       v.rec.Incoming,
		StopGraceMs:    v.rec.StopGraceMs,
		Shutdown:       v.rec.Shutdown,
		Stopped:        v.rec.Stopped,
		KilledAfterMs:  v.rec.KilledAfterMs,
		Restarts:       v.rec.Restarts,
		SwitchError:    v.rec.SwitchError,
	}
	if v.rec.GuestBoot != nil {
		report.Boot = v.rec.GuestBoot.Report
	}

	if !v.alive {
		report.Liveness = vmm.Down
		report.Exit = v.rec.Exit
		report.NeverRun = v.hasNeverRun()
		return report
	}

	report.Liveness = vmm.Alive
	report.Suspension = v.suspension.current()
	v.describeGuest(&report)
	v.rec.describeLease(&report)
	return report
}

// hasNeverRun reports whether a VM that has a record and is not alive has certainly never run on this host.
func (v *vm) hasNeverRun() bool { return !v.recordLost && v.rec.neverRun() }

// describeGuest adds the state of a live instance's guest to its report.
func (v *vm) describeGuest(report *vmm.Report) {
	report.Ready = v.ready && v.rec.HandedOver == 0 && !v.rec.mayLackAgent()
	report.Paused = report.Ready && v.paused
	report.DiskFull = report.Paused && v.diskFull

	report.Switching = v.rec.SwitchProgram != ""
	report.Pod = v.pod
	report.Hypervisor = v.rec.Hypervisor
	report.FromTemplate = v.rec.Template != ""
	report.BootMiB = v.rec.BootMiB
	report.MemoryMiB = v.rec.MemoryMiB
	report.SustainedMiB = v.sustainedMiB

	report.Outgoing = v.outgoing
	if v.rec.Incoming {
		report.Incoming = max(v.incoming, vmm.Opening) // an adopted instance has no stage yet
	}
}

// describeLease adds the loosest lease that may be in effect to the report of a live instance.
func (r *record) describeLease(report *vmm.Report) {
	loosest := r.Lease
	report.PendingLeaseMs = r.PendingMs
	if r.Next != nil && r.Next.Lease < r.Lease.Lease {
		// Either may be in effect. The lease with the looser class may be the shorter one.
		loosest = *r.Next
		report.PendingLeaseMs = max(r.PendingMs, r.Lease.Ms)
	}

	report.Lease = max(loosest.Lease, logv1.LeaseClass_LEASE_CLASS_NONE) // a lost record has no class
	report.LeaseMs = loosest.Ms
	report.Epoch = loosest.Epoch
}
