package vmview

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/core/record"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// ShouldRun reports whether a VM was neither stopped nor deleted.
func ShouldRun(vm *blixardv1.VM) bool {
	return vm.GetDesiredState() == blixardv1.DesiredState_DESIRED_STATE_RUNNING || ShouldPause(vm)
}

// ShouldPause reports whether a user has paused a VM.
func ShouldPause(vm *blixardv1.VM) bool {
	return vm.GetDesiredState() == blixardv1.DesiredState_DESIRED_STATE_PAUSED
}

// Phase returns the phase of a VM as one word, such as "Running". A guest that reports its boot is
// Booting, BootFailed or Degraded unless it has booted and works. An unreachable VM may be Suspended.
func Phase(vm *blixardv1.VM) string {
	if reason := BootReason(vm); reason != "" {
		return string(reason)
	}
	if IsSuspended(vm) {
		return string(vocab.Suspended)
	}
	return output.CamelCase(vm.GetStatus().GetPhase().String(), "VM_PHASE_")
}

// IsSuspended reports whether a VM is frozen because its host gets no lease, provided that the machine is still on.
func IsSuspended(vm *blixardv1.VM) bool {
	return vocab.ReasonOf(vm.GetStatus()) == vocab.Suspended
}

// BootReason returns Switching, Booting, BootFailed or Degraded for a running guest that reports such a state, and else "".
func BootReason(vm *blixardv1.VM) vocab.VMReason {
	if vm.GetStatus().GetPhase() != blixardv1.VMPhase_VM_PHASE_RUNNING {
		return ""
	}

	boot := vm.GetStatus().GetBoot()
	switch {
	case vocab.ReasonOf(vm.Status) == vocab.Switching:
		return vocab.Switching
	case boot.GetState() == blixardv1.BootState_BOOT_STATE_BOOTING:
		return vocab.Booting
	case boot.GetState() == blixardv1.BootState_BOOT_STATE_FAILED:
		return vocab.BootFailed
	case len(boot.GetFailedUnits()) > 0, len(boot.GetMissingAddresses()) > 0:
		return vocab.Degraded
	}
	return ""
}

// Health returns the result of a VM's health check, except that a degraded guest is always unhealthy.
func Health(vm *blixardv1.VM) blixardv1.HealthState {
	if BootReason(vm) == vocab.Degraded {
		return blixardv1.HealthState_HEALTH_STATE_UNHEALTHY
	}
	return vm.GetStatus().GetHealth()
}

var healthNotes = map[blixardv1.HealthState]string{
	blixardv1.HealthState_HEALTH_STATE_UNKNOWN:   " (health: starting)",
	blixardv1.HealthState_HEALTH_STATE_HEALTHY:   " (healthy)",
	blixardv1.HealthState_HEALTH_STATE_UNHEALTHY: " (unhealthy)",
}

// ProgramNote returns what 'blixard ps' adds to the status of a VM, such as " (healthy)", or "".
func ProgramNote(vm *blixardv1.VM) string {
	status := vm.GetStatus()
	if vocab.ReasonOf(status) == vocab.OutOfMemory {
		return " (out of memory)"
	}
	if IsSuspended(vm) { // the last health check is outdated
		return " (no lease on " + status.GetNode() + ")"
	}

	note := healthNotes[Health(vm)]
	if units := status.GetBoot().GetFailedUnits(); len(units) > 0 && BootReason(vm) == vocab.Degraded {
		names := output.OneLine(units[0])
		if len(units) > 1 {
			names += fmt.Sprintf(" and %d more", len(units)-1)
		}
		note = " (unhealthy: " + names + ")"
	}

	last := status.GetLastFailure()
	previousRunLackedMemory := vocab.ReasonOf(last) == vocab.OutOfMemory && last.GetStart()+1 == status.GetStartCount()
	if previousRunLackedMemory && status.GetPhase() == blixardv1.VMPhase_VM_PHASE_RUNNING {
		note += " (was out of memory)"
	}
	return note
}

// healthText returns the HEALTH column: the result of Health, or CrashLoop.
func healthText(vm *blixardv1.VM) string {
	if isCrashLooping(vm) || slices.ContainsFunc(vm.GetContainers(), isCrashLooping) {
		return "CrashLoop"
	}
	return output.CamelCase(Health(vm).String(), "HEALTH_STATE_")
}

// isCrashLooping reports whether a VM that should run fails repeatedly. A VM that waits has not crashed.
func isCrashLooping(vm *blixardv1.VM) bool {
	status := vm.GetStatus()
	if !ShouldRun(vm) || record.IsWait(vocab.ReasonOf(status)) {
		return false
	}
	return status.GetFailureCount() >= record.CrashLoops
}

// hypervisorText returns the HYPERVISOR column: the hypervisor in the status, or else the one in the spec.
func hypervisorText(vm *blixardv1.VM) string {
	const unspecified = blixardv1.Hypervisor_HYPERVISOR_UNSPECIFIED
	hypervisor := vm.GetStatus().GetHypervisor()
	if hypervisor == unspecified {
		hypervisor = vm.GetEffectiveSpec().GetHypervisor()
	}

	if hypervisor == blixardv1.Hypervisor_HYPERVISOR_PROCESS || vm.GetEffectiveSpec().GetProcess() != nil {
		return "process (no isolation)"
	}
	if hypervisor == unspecified {
		return ""
	}
	return output.KebabCase(hypervisor.String(), "HYPERVISOR_")
}

// UsesNix reports whether Nix builds a VM.
func UsesNix(vm *blixardv1.VM) bool {
	return vm.GetEffectiveSpec().GetNixos() != nil || vm.GetEffectiveSpec().GetFlake() != nil
}

// isBuilt reports whether the host has everything that the newest spec needs.
func isBuilt(vm *blixardv1.VM) bool { return vm.GetStatus().GetReadyGeneration() >= vm.GetGeneration() }

// NeedsBuild reports whether the host still has to build or fetch the Nix output of the newest spec, or to import its disks.
func NeedsBuild(vm *blixardv1.VM) bool {
	if !UsesNix(vm) || !ShouldRun(vm) {
		return false
	}
	hasHost := vm.GetStatus().GetNode() != ""
	return hasHost && (!isBuilt(vm) || len(vm.Status.Importing) > 0)
}

// Progress returns the state of a VM for a progress line.
func Progress(vm *blixardv1.VM) string {
	status := vm.GetStatus()
	text := Phase(vm)
	if node := status.GetNode(); node != "" {
		text += " on " + node
	}

	phase := status.GetPhase()
	phaseShowsBuild := phase == blixardv1.VMPhase_VM_PHASE_BUILDING || phase == blixardv1.VMPhase_VM_PHASE_FAILED
	if NeedsBuild(vm) && !phaseShowsBuild {
		text += fmt.Sprintf(", building spec generation %d", vm.GetGeneration())
	}

	if message := status.GetMessage(); message != "" {
		text += ": " + output.OneLine(output.FirstLine(message))
	}
	return text
}
