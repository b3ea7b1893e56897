package check

import (
	"slices"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world/newest"
)

// This file has the rules of the checkers "desired" and "effects" for the containers of a pod.

func shouldRun(desired *logv1.DesiredContainer) bool {
	return !desired.Stopped && !newest.IsFinished(desired)
}

func restartsWholeVM(op *logv1.PowerOp) bool { return op.GetRestart() && op.Container == "" }

// hasContainerPower reports whether a pod is as an accepted request for one of its containers leaves it.
func hasContainerPower(vm *logv1.VM, op *logv1.PowerOp) bool {
	desired := newest.DesiredContainerOf(vm, op.Container)
	if op.Run {
		return vm.Run && shouldRun(desired)
	}

	// The stop of the last container stops the VM.
	return desired.Stopped && (!vm.Run || slices.ContainsFunc(vm.DesiredContainers, shouldRun))
}

// wrongInContainers names a container whose desired state does not follow from the operation about its VM, or returns "". op may be nil.
func (e desiredStateEntry) wrongInContainers(op proto.Message, old, now *logv1.VM) string {
	// The desired state of a snapshot returns with its disks.
	if op == nil && old.Restore != nil && now.Restore == nil {
		saved := &logv1.VM{DesiredContainers: e.before.Snapshot(old.Restore.Name).GetDesiredContainers()}
		if len(saved.DesiredContainers) > 0 && e.wrongInContainers(nil, saved, now) == "" {
			return ""
		}
	}

	for _, desired := range now.DesiredContainers {
		if before := newest.DesiredContainerOf(old, desired.Name); before != nil && !isChangeJustified(op, old, before, desired) {
			return "the desired state of the container " + desired.Name
		}
	}
	return ""
}

func isChangeJustified(op proto.Message, pod *logv1.VM, old, now *logv1.DesiredContainer) bool {
	staysFinished := !newest.IsFinished(old) || newest.IsFinished(now)
	isKept := now.Stopped == old.Stopped && now.RunGeneration == old.RunGeneration && staysFinished
	isNewRun := shouldRun(now) && now.RunGeneration > old.RunGeneration

	switch op := op.(type) {
	case *logv1.RestoreBackupOp: // see checkSaved
		return true
	case *logv1.UpdateVMOp, *logv1.RollbackVMOp, *logv1.RestoreSnapshotOp:
		return isKept || (isNewRun && !old.Stopped)
	case *logv1.PowerOp:
		isForPod := op.Container == ""
		startsAll := isForPod && op.Run && !slices.ContainsFunc(pod.DesiredContainers, shouldRun)
		switch {
		case isForPod && op.KeepContainers:
			return isKept
		case startsAll, op.Restart && isForPod:
			return isNewRun
		case op.Container == now.Name:
			return isNewRun || !op.Restart
		case op.Run && containerIn(pod.Spec, op.Container).GetPidOf() == now.Name:
			return shouldRun(now)
		case !isForPod && op.Run && !pod.Run: // the VM starts for the named container alone
			return !shouldRun(now)
		}
	}
	return isKept
}
