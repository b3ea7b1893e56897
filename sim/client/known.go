package client

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world"
)

// knownVMs is the clients' shared record of existing VMs and snapshots, according to the latest
// responses. Clients use it to create and start a VM before a snapshot or migration. Otherwise most
// such requests would fail.
type knownVMs struct {
	vms       map[string]*logv1.VM
	snapshots map[string]bool // by the VM's name
	uploaded  map[string]bool // uploaded snapshots, to which no VM can revert
	archives  map[string]*world.Archive
}

func newKnownVMs() knownVMs {
	return knownVMs{map[string]*logv1.VM{}, map[string]bool{}, map[string]bool{}, map[string]*world.Archive{}}
}

// recordResult updates the record from a finished operation.
func (h knownVMs) recordResult(op *Operation) {
	if op.Unknown || op.Verb == List {
		return
	}
	none := op.Error.GetCode() == logv1.ErrorCode_ERROR_CODE_NOT_FOUND
	switch op.Verb {
	case DeleteSnapshot, RestoreSnapshot, DownloadArchive:
		if none || op.Verb == DeleteSnapshot && op.Error == nil {
			delete(h.snapshots, op.Name)
		}
		none = false
	case CloneVM:
		if none {
			delete(h.snapshots, originOf(op.Name))
		}
		none = false
	case CreateSnapshot, UploadArchive:
		if op.Error == nil || op.Error.GetCode() == logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS {
			h.snapshots[op.Name] = true
		}
		if op.Error == nil {
			h.uploaded[op.Name] = op.Verb == UploadArchive
		}
		none = none && op.Verb == CreateSnapshot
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
	case verb == UploadArchive && h.archives[name] == nil:
		return h.nextStepFor(DownloadArchive, name)
	case verb == UploadArchive && h.snapshots[name], verb == RestoreSnapshot && h.snapshots[name] && h.uploaded[name]:
		return DeleteSnapshot
	case verb == UploadArchive, verb == DownloadArchive && h.snapshots[name]:
		return verb
	case verb == CloneVM && h.snapshots[originOf(name)]:
		return CloneVM
	case vm == nil || verb == CloneVM:
		return Create
	case verb == DeleteSnapshot && h.snapshots[name]:
		return DeleteSnapshot
	case !vm.Run && verb != MigrateOffline:
		return Start
	case verb == RestoreSnapshot && !h.snapshots[name], verb == DeleteSnapshot, verb == DownloadArchive:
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
