package sim

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// knownVMs is the clients' shared record of existing VMs and snapshots, according to the latest
// responses. Clients use it to create and start a VM before a snapshot or migration. Otherwise most
// such requests would fail.
type knownVMs struct {
	vms       map[string]*logv1.VM
	snapshots map[string]bool // by the VM's name
	uploaded  map[string]bool // uploaded snapshots, to which no VM can revert
	archives  map[string]*archive
}

func newHearsay() knownVMs {
	return knownVMs{map[string]*logv1.VM{}, map[string]bool{}, map[string]bool{}, map[string]*archive{}}
}

// recordResult updates the record from a finished operation.
func (h knownVMs) recordResult(op *Operation) {
	if op.Unknown || op.Verb == List {
		return
	}
	none := op.Error.GetCode() == logv1.ErrorCode_ERROR_CODE_NOT_FOUND
	switch op.Verb {
	case DropSnapshot, Revert, BackUp:
		if none || op.Verb == DropSnapshot && op.Error == nil {
			delete(h.snapshots, op.Name)
		}
		none = false
	case CloneVM:
		if none {
			delete(h.snapshots, originOf(op.Name))
		}
		none = false
	case TakeSnapshot, BringBack:
		if op.Error == nil || op.Error.GetCode() == logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS {
			h.snapshots[op.Name] = true
		}
		if op.Error == nil {
			h.uploaded[op.Name] = op.Verb == BringBack
		}
		none = none && op.Verb == TakeSnapshot
	case Delete:
		none = none || op.Error == nil
	case Get:
		none = op.VM == nil
	}
	switch {
	case none:
		delete(h.vms, op.Name)
	case op.VM.GetName() == op.Name:
		h.vms[op.Name] = op.VM
	}
}

// nextStepFor returns the next missing prerequisite of verb, or verb itself.
func (h knownVMs) nextStepFor(verb Verb, name string) Verb {
	vm := h.vms[name]
	switch {
	case verb == BringBack && h.archives[name] == nil:
		return h.nextStepFor(BackUp, name)
	case verb == BringBack && h.snapshots[name], verb == Revert && h.snapshots[name] && h.uploaded[name]:
		return DropSnapshot
	case verb == BringBack, verb == BackUp && h.snapshots[name]:
		return verb
	case verb == CloneVM && h.snapshots[originOf(name)]:
		return CloneVM
	case vm == nil || verb == CloneVM:
		return Create
	case verb == DropSnapshot && h.snapshots[name]:
		return DropSnapshot
	case !vm.Run:
		return Start
	case verb == Revert && !h.snapshots[name], verb == DropSnapshot, verb == BackUp:
		return TakeSnapshot
	case verb == MoveVM && vm.Paused:
		return ResumeVM
	}
	return verb
}
