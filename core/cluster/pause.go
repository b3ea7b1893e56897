package cluster

import (
	"cmp"

	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/hypervisor"
)

// pauseVM pauses or resumes a VM. A pause applies to the VM and not to one instance, so a new
// instance is paused too. A requested stop or restart clears it.
func (tx *tx) pauseVM(op *logv1.PauseOp) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	vm := tx.VM(op.Name)
	switch {
	case vm == nil:
		return noVM(op.Name)
	case vm.Deleting: // it is stopped too, but the advice to start it would be wrong
	case !vm.Run && op.Paused:
		return refuse(code, text.VMStopped, op.Name, "pause")
	case !vm.Run:
		return refuse(code, text.VMStopped, op.Name, "resume")
	case vm.Paused == op.Paused:
		return vmResponse(vm)
	}

	if refusal := tx.checkNotBusy(vm, toPause); refusal != nil {
		return refusal
	}
	if op.Paused {
		if why := tx.whyNotPausable(vm); why != "" {
			return refuse(code, text.CannotPause, op.Name, why)
		}
	}

	vm = copyVM(vm)
	tx.setPaused(vm, op.Paused)
	return vmResponse(vm)
}

// setPaused marks vm as paused or resumed, and stores it.
func (tx *tx) setPaused(vm *logv1.VM, paused bool) {
	vm.Paused = paused
	if paused {
		tx.addEvent(vocab.EventVMPauseRequested, vm.Name, vm.GetPlacement().GetNode(), text.VMPauseRequested.With())
	} else {
		tx.addEvent(vocab.EventVMResumeRequested, vm.Name, vm.GetPlacement().GetNode(), text.VMResumeRequested.With())
	}

	tx.putRecord(vmKey(vm.Name), vm)
}

// whyNotPausable returns why the VM's hypervisor can't pause it, or "" if it can or is not chosen
// yet.
func (s *State) whyNotPausable(vm *logv1.VM) string {
	return s.whyUnsupported(vm, logv1.Capability_CAPABILITY_PAUSE)
}

// whyUnsupported returns why the VM's hypervisor lacks a capability, or "" if it has it or is not
// chosen yet.
func (s *State) whyUnsupported(vm *logv1.VM, capability logv1.Capability) string {
	chosen := cmp.Or(vm.GetRunner().GetHypervisor(), vm.GetPlacement().GetHypervisor(), vm.GetSpec().GetHypervisor())
	kind := hypervisor.Get(chosen)
	if kind == nil {
		return ""
	}
	if why := kind.Why(capability); why != "" {
		return why
	}

	if vmspec.NixBuilt(vm.Spec) { // a Nix runner includes its hypervisor
		return ""
	}

	// The version that is installed on the host may lack the capability.
	node := s.Node(vm.GetPlacement().GetNodeId())
	for _, fact := range node.GetHost().GetFacts().GetHypervisors() {
		if fact.Hypervisor == chosen && !placement.CapabilitiesOf(fact).Has(hypervisor.Of(capability)) {
			return text.HostHypervisorLacks.With(kind.Name, node.Name, hypervisor.Name(capability))
		}
	}
	return ""
}
