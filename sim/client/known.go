package client

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// knownVMs is the clients' shared record of existing VMs and snapshots, according to the latest
// responses. Clients use it to create and start a VM before a snapshot or migration. Otherwise most
// such requests would fail.
type knownVMs struct {
	vms       map[string]*logv1.VM
	snapshots map[string]bool // by the VM's name
}

func newKnownVMs() knownVMs {
	return knownVMs{
		vms:       map[string]*logv1.VM{},
		snapshots: map[string]bool{},
	}
}

// recordResult updates the record from a finished operation.
func (k knownVMs) recordResult(op *Operation) {
	if op.Unknown || op.Verb == List {
		return
	}
	k.recordSnapshot(op)

	switch {
	case showsAbsentVM(op):
		delete(k.vms, op.Name)
	case op.VM.GetName() == op.Name:
		k.vms[op.Name] = op.VM
	}
}

// recordSnapshot records what the response to an operation shows about a snapshot.
func (k knownVMs) recordSnapshot(op *Operation) {
	code := op.Error.GetCode()
	isNotFound := code == logv1.ErrorCode_ERROR_CODE_NOT_FOUND

	switch op.Verb {
	case DeleteSnapshot:
		if isNotFound || op.Error == nil {
			delete(k.snapshots, op.Name)
		}
	case RestoreSnapshot:
		if isNotFound {
			delete(k.snapshots, op.Name)
		}
	case CloneVM:
		if isNotFound {
			delete(k.snapshots, originOf(op.Name))
		}
	case CreateSnapshot:
		if op.Error == nil {
			k.snapshots[op.Name] = true
		} else if code == logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS {
			k.snapshots[op.Name] = true
		}
	}
}

// showsAbsentVM reports whether the response to an operation shows that its VM does not exist.
func showsAbsentVM(op *Operation) bool {
	isNotFound := op.Error.GetCode() == logv1.ErrorCode_ERROR_CODE_NOT_FOUND
	switch op.Verb {
	case DeleteSnapshot, RestoreSnapshot, CloneVM:
		return false // these name a snapshot
	case Delete:
		return isNotFound || op.Error == nil
	case Get:
		return op.VM == nil
	}
	return isNotFound
}

// nextStepFor returns the next missing prerequisite of verb, or verb itself.
func (k knownVMs) nextStepFor(verb Verb, name string) Verb {
	hasSnapshot := k.snapshots[name]

	// A clone needs no VM.
	if verb == CloneVM {
		if k.snapshots[originOf(name)] {
			return CloneVM
		}
		return Create
	}

	vm := k.vms[name]
	needsSnapshot := verb == RestoreSnapshot || verb == DeleteSnapshot
	switch {
	case vm == nil:
		return Create
	case verb == DeleteSnapshot && hasSnapshot:
		return DeleteSnapshot
	case !vm.Run && verb != MigrateOffline:
		return Start
	case needsSnapshot && !hasSnapshot:
		return CreateSnapshot
	case verb == MigrateVM && vm.Paused:
		return ResumeVM
	}
	return verb
}

// missingDisks returns the names of the disks that 'vm get' shows as missing. The VM may be nil.
func (c *client) missingDisks(vm *logv1.VM) (names []string) {
	if vm.GetPlacement() == nil && vm.GetSpec().GetOnHostLoss() == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE {
		return nil
	}

	for _, v := range c.w.Newest.MissingDisks(vm) {
		names = append(names, v.Disk)
	}
	return names
}
