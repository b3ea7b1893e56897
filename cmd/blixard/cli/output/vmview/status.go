package vmview

import (
	"fmt"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/core/record"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// ShouldRun reports whether a VM was neither stopped nor deleted.
func ShouldRun(v *blixardv1.VM) bool {
	return v.GetDesiredState() == blixardv1.DesiredState_DESIRED_STATE_RUNNING || ShouldPause(v)
}

// ShouldPause reports whether a user has paused a VM.
func ShouldPause(v *blixardv1.VM) bool {
	return v.GetDesiredState() == blixardv1.DesiredState_DESIRED_STATE_PAUSED
}

// Phase returns the phase of a VM as one word, such as "Running". A guest that reports its boot is
// Booting, BootFailed or Degraded until it has booted without a failed unit.
func Phase(v *blixardv1.VM) string {
	if reason := BootReason(v); reason != "" {
		return string(reason)
	}
	return output.CamelCase(v.GetStatus().GetPhase().String(), "VM_PHASE_")
}

// BootReason returns Booting, BootFailed or Degraded for a running guest that has not booted without a failed unit, and else "".
func BootReason(v *blixardv1.VM) vocab.VMReason {
	switch boot := v.GetStatus().GetBoot(); {
	case v.GetStatus().GetPhase() != blixardv1.VMPhase_VM_PHASE_RUNNING:
	case boot.GetState() == blixardv1.BootState_BOOT_STATE_BOOTING:
		return vocab.Booting
	case boot.GetState() == blixardv1.BootState_BOOT_STATE_FAILED:
		return vocab.BootFailed
	case len(boot.GetFailedUnits()) > 0:
		return vocab.Degraded
	}
	return ""
}

// ProgramNote returns what 'blixard ps' adds to the status of a VM, such as " (healthy)", or "".
func ProgramNote(v *blixardv1.VM) string {
	st := v.GetStatus()
	note := map[blixardv1.HealthState]string{
		blixardv1.HealthState_HEALTH_STATE_UNKNOWN: " (health: starting)", blixardv1.HealthState_HEALTH_STATE_HEALTHY: " (healthy)",
		blixardv1.HealthState_HEALTH_STATE_UNHEALTHY: " (unhealthy)",
	}
	switch f := st.GetLastFailure(); {
	case vocab.ReasonOf(st) == vocab.OutOfMemory:
		return " (out of memory)"
	case vocab.ReasonOf(f) == vocab.OutOfMemory && f.GetStart()+1 == st.GetStartCount() && st.GetPhase() == blixardv1.VMPhase_VM_PHASE_RUNNING:
		return note[st.GetHealth()] + " (was out of memory)"
	}
	return note[st.GetHealth()]
}

// healthText returns the HEALTH column: the result of the probes, or CrashLoop.
func healthText(v *blixardv1.VM) string {
	if isCrashLooping(v) {
		return "CrashLoop"
	}
	return output.CamelCase(v.GetStatus().GetHealth().String(), "HEALTH_STATE_")
}

// isCrashLooping reports whether a VM that should run fails repeatedly. A VM without its disk only waits.
func isCrashLooping(v *blixardv1.VM) bool {
	return ShouldRun(v) && v.GetStatus().GetFailureCount() >= record.CrashLoops && vocab.ReasonOf(v.GetStatus()) != vocab.DiskMissing
}

func hypervisorText(v *blixardv1.VM) string {
	h := v.GetStatus().GetHypervisor()
	if h == 0 {
		h = v.GetEffectiveSpec().GetHypervisor()
	}
	if h == blixardv1.Hypervisor_HYPERVISOR_PROCESS || v.GetEffectiveSpec().GetProcess() != nil {
		return "process (no isolation)"
	}
	if h == 0 {
		return ""
	}
	return output.KebabCase(h.String(), "HYPERVISOR_")
}

// UsesNix reports whether Nix builds a VM.
func UsesNix(v *blixardv1.VM) bool {
	return v.GetEffectiveSpec().GetNixos() != nil || v.GetEffectiveSpec().GetFlake() != nil
}

// isBuilt reports whether the host has everything that the newest spec needs.
func isBuilt(v *blixardv1.VM) bool { return v.GetStatus().GetReadyGeneration() >= v.GetGeneration() }

// NeedsBuild reports whether the host still has to build or fetch the Nix output of the newest spec.
func NeedsBuild(v *blixardv1.VM) bool {
	return UsesNix(v) && ShouldRun(v) && v.GetStatus().GetNode() != "" && !isBuilt(v)
}

// Progress returns the state of a VM for a progress line.
func Progress(v *blixardv1.VM) string {
	s := Phase(v)
	if node := v.GetStatus().GetNode(); node != "" {
		s += " on " + node
	}
	st := v.GetStatus()
	if NeedsBuild(v) && st.GetPhase() != blixardv1.VMPhase_VM_PHASE_BUILDING && st.GetPhase() != blixardv1.VMPhase_VM_PHASE_FAILED {
		s += fmt.Sprintf(", building spec generation %d", v.GetGeneration())
	}
	if m := st.GetMessage(); m != "" {
		s += ": " + output.OneLine(output.FirstLine(m))
	}
	return s
}
