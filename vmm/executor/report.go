package executor

import (
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/vmrecord"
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

	var report vmm.Report
	if v.alive {
		report = v.rec.ReportAlive(vmrecord.Guest{
			Ready:    v.ready && !v.rec.mayLackAgent(),
			Paused:   v.paused,
			DiskFull: v.diskFull,
			Incoming: v.incoming,
		})
		v.describeGuest(&report)
	} else {
		report = v.rec.ReportDown()
	}

	report.AwaitsAgent = v.rec.awaitsAgent()
	report.SwitchError = v.rec.SwitchError
	if v.rec.GuestBoot != nil {
		report.Boot = v.rec.GuestBoot.Report
	}
	return report
}

// describeGuest adds the state of a live instance's guest to its report.
func (v *vm) describeGuest(report *vmm.Report) {
	report.Suspension = v.suspension.current()
	report.Switching = v.rec.SwitchProgram != ""
	report.Pod = v.pod
	report.Hypervisor = v.rec.Hypervisor
	report.FromTemplate = v.rec.Template != ""
	report.BootMiB = v.rec.BootMiB
	report.MemoryMiB = v.rec.MemoryMiB
	report.SustainedMiB = v.sustainedMiB
	report.Outgoing = v.outgoing
}
