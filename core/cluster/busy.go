package cluster

import (
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// vmRequests is a set of the kinds of requests that an operation under way may exclude. Stopping a VM, deleting it
// and cancelling its move are not among them, because they are the ways out of an operation that is stuck.
type vmRequests uint

const (
	toStart          vmRequests = 1 << iota // or to restart
	toPowerContainer                        // to start or stop one container of a pod
	toPause                                 // or to resume
	toUpdate                                // also by a rollback, a rebuild or the restore of a backup
	toUseVolumes                            // an update to a spec with named volumes or copies
	toStayOnHost                            // a change after which the VM needs its present host
	toMove
	toSnapshot
	toRevert

	anyRequest = ^vmRequests(0)
)

// An operation of a VM lasts longer than one entry. Several can be under way at once.
type operation struct {
	isUnderWay func(*State, *logv1.VM) bool
	admits     vmRequests
	refusal    *text.Template // its argument is the name of the VM
}

// operations says what each operation admits. docs/spec/vms.md has the same table for users.
var operations = []operation{
	{
		isUnderWay: func(_ *State, vm *logv1.VM) bool { return vm.Deleting },
		admits:     toStayOnHost, // its volumes outlive the VM
		refusal:    text.VMDeleting,
	},
	{
		// The host needs the spec and the desired containers of the snapshot until it has restored them.
		isUnderWay: func(_ *State, vm *logv1.VM) bool { return isReverting(vm) },
		admits:     anyRequest &^ (toUpdate | toMove | toSnapshot | toPowerContainer),
		refusal:    text.VMRestoring,
	},
	{
		isUnderWay: func(_ *State, vm *logv1.VM) bool { return vm.Restore.GetClone() },
		admits:     anyRequest &^ (toUpdate | toMove | toSnapshot),
		refusal:    text.VMRestoring,
	},
	{
		isUnderWay: func(s *State, vm *logv1.VM) bool { return len(s.snapshotRequests(vm)) > 0 },
		admits:     anyRequest &^ toMove,
		refusal:    text.VMSnapshotting,
	},
	{
		// The guest may still run with the originals, which the spec no longer shows.
		isUnderWay: func(_ *State, vm *logv1.VM) bool { return len(vm.Importing) > 0 },
		admits:     anyRequest &^ (toMove | toSnapshot | toRevert),
		refusal:    text.VMImporting,
	},
	{
		// PREPARING, SENDING and HANDED_OVER: both hosts must have the same guest. A restart cancels the move.
		isUnderWay: func(_ *State, vm *logv1.VM) bool { return record.IsMigrating(vm) },
		admits:     toStart | toPowerContainer | toStayOnHost,
		refusal:    text.VMMoving,
	},
	{
		// SWITCHED and CANCELLING: the other host may still have a process with the volumes open.
		isUnderWay: func(_ *State, vm *logv1.VM) bool { return vm.Migration.GetOther() != nil },
		admits:     anyRequest &^ (toUseVolumes | toMove | toSnapshot | toRevert),
		refusal:    text.VMMoveIsEnding,
	},
	{
		// The host may have removed the VM already, so the request to leave can't be withdrawn.
		isUnderWay: func(_ *State, vm *logv1.VM) bool { return vm.Placement.GetLeaving() },
		admits:     anyRequest &^ (toStayOnHost | toMove | toSnapshot | toRevert),
		refusal:    text.VMLeaving,
	},
	{
		// LEAVING lasts until the VM has its next host.
		isUnderWay: func(_ *State, vm *logv1.VM) bool { return record.IsMigratingOffline(vm) },
		admits:     anyRequest &^ (toMove | toSnapshot | toRevert),
		refusal:    text.VMLeaving,
	},
}

// checkNotBusy returns the refusal of the first operation of a VM that excludes one of the requests, or nil.
func (s *State) checkNotBusy(vm *logv1.VM, requests vmRequests) *logv1.Response {
	for _, op := range operations {
		if requests&^op.admits != 0 && op.isUnderWay(s, vm) {
			return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, op.refusal, vm.Name)
		}
	}
	return nil
}
