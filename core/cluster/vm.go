package cluster

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

func (tx *tx) createVM(op *logv1.CreateVMOp) *logv1.Response {
	return tx.createFrom(op, nil)
}

// createFrom creates a VM, which starts from a snapshot if from is not nil.
func (tx *tx) createFrom(op *logv1.CreateVMOp, from *logv1.RestoreFrom) *logv1.Response {
	if op.Name == "" && op.NamePrefix != "" {
		op = clone(op)
		op.Name = tx.generateName(op.NamePrefix)
	}
	if err := vmspec.ValidateVM(op.Name, op.Spec); err != nil {
		return &logv1.Response{Error: err}
	}
	if old := tx.VM(op.Name); old != nil {
		if old.Deleting {
			return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.VMStillDeleting, op.Name, tx.describeDeletion(old))
		}
		return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.VMExists, op.Name)
	}
	if resp := tx.checkLeaseLength(op.Spec); resp != nil {
		return resp
	}
	if err := tx.SecretSite().CheckSpec(op.Spec); err != nil {
		return &logv1.Response{Error: err}
	}

	spec, resp := tx.resolveContainer(op.Spec, nil)
	if resp != nil {
		return resp
	}
	mayLackImages := op.ValidateOnly && op.BeforeUpload
	if resp := tx.checkImages(spec); resp != nil && !mayLackImages {
		return resp
	}

	vm := &logv1.VM{
		Name: op.Name, Uid: fmt.Sprintf("%d-%d", tx.meta.Generation, tx.index),
		Spec: tx.withDefaults(spec), SpecGeneration: 1, Run: !op.Stopped, RunGeneration: 1, Deallocated: op.Stopped,
		CreateTime: tx.wallTime(), Revision: tx.index, Restore: from, PowerOrder: record.NewPowerOrder(nil, tx.index, nil, op.AwaitClient),
	}
	if tx.cmd.GetRequestId() != "" && tx.cmd.GetCreateVm() == op { // recordUserChange would store the VM again
		vm.ChangeRevision = tx.index
	}
	if resp := tx.attachInterfaces(vm, tx.cmd.Credential); resp != nil {
		return resp
	}

	vm.WrittenSpec = op.Spec
	vm.SpecRevision = tx.index
	imageVolumes, resp := tx.addImageVolumes(vm)
	if resp != nil {
		return resp
	}
	if from == nil && op.TakeOver == nil {
		vm.Spec.Copies = tx.defaultCopies(vm.Spec)
	}

	own := tx.newOwnVolumes(vm, nil)
	cloned, resp := tx.planCloneVolumes(vm, own)
	if resp != nil {
		return resp
	}
	created := slices.Concat(imageVolumes, cloned, own)
	if resp := tx.holdVolumes(vm, created...); resp != nil {
		return resp
	}
	edits, resp := tx.planVolumeCopies(vm, nil, created)
	if resp != nil {
		return resp
	}
	takeOverHost, resp := tx.planTakeOver(vm, own, op.TakeOver)
	if resp != nil {
		return resp
	}
	if op.ValidateOnly {
		return vmResponse(vm)
	}

	tx.storeVolumeCopies(vm, edits, created)
	if takeOverHost != nil {
		tx.bindVolumesTo(vm, takeOverHost.Id)
	}
	tx.subjectVM = vm
	vm.Pins = tx.pinsFor(vm.Spec)
	if from != nil {
		inheritBuild(vm, tx.Snapshot(from.Name))
	}
	tx.addReferences(record.InputArtifacts(vm.Spec, vm.Pins), +1)
	tx.keepVolumes(vm)

	if vm.Run {
		tx.placeVM(vm)
	} else {
		tx.setPhase(vm, logv1.Phase_PHASE_STOPPED, vocab.Created, text.NotStartedYet.With())
		tx.putRecord(vmKey(vm.Name), vm)
	}
	return vmResponse(vm)
}

// checkLeaseLength refuses a spec whose own lease is outside the limits of the settings.
func (s *State) checkLeaseLength(spec *blixardv1.VMSpec) *logv1.Response {
	leaseMs := spec.LeaseMs()
	renewMs := s.meta.Settings.GetRenewMs()
	maxMs := s.meta.Settings.GetMaxVmLeaseMs()
	switch {
	case leaseMs != 0 && leaseMs < 3*renewMs:
		return refuse(logv1.ErrorCode_ERROR_CODE_INVALID, text.LeaseTooShort, leaseMs, renewMs, 3*renewMs)
	case leaseMs > maxMs:
		return refuse(logv1.ErrorCode_ERROR_CODE_INVALID, text.LeaseTooLong, text.Millis(leaseMs), text.Millis(maxMs))
	}
	return nil
}

// withDefaults returns a copy of spec with the defaults filled in, so that a later change of
// defaults does not affect existing VMs.
func (s *State) withDefaults(spec *blixardv1.VMSpec) *blixardv1.VMSpec {
	spec = clone(spec)
	spec.Vcpus = cmp.Or(spec.Vcpus, 1)
	spec.MemoryBytes = cmp.Or(spec.MemoryBytes, 512*blixardv1.MiB)
	vmspec.CompleteNixos(spec)
	spec.OnUpdate = cmp.Or(spec.OnUpdate, blixardv1.OnUpdate_ON_UPDATE_NEXT_START)
	spec.RestartPolicy = cmp.Or(spec.RestartPolicy, blixardv1.RestartPolicy_RESTART_POLICY_ALWAYS)
	spec.StopGrace = cmp.Or(spec.StopGrace, blixardv1.Milliseconds(20_000))
	vmspec.CompleteHealth(spec)

	for _, d := range spec.GetBoot().GetDisks() {
		if d.SizeMiB() == 0 && d.Source != nil {
			d.SizeBytes = s.sourceDiskMiB(d) * blixardv1.MiB
		}
	}
	vmspec.CompleteInterfaces(spec, s.mayHaveRoot)
	for _, m := range spec.GetVolumes() {
		m.Disk = vmspec.DiskOf(m)
	}
	// on_host_loss stays unset, because its default depends on the VM's disks at the time of the loss
	// (vmspec.WaitsForHost).
	return spec
}

func noVM(name string) *logv1.Response {
	return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.VMNotFound, name)
}

func (tx *tx) deleteVM(op *logv1.DeleteVMOp) *logv1.Response {
	vm := tx.VM(op.Name)
	if vm == nil || (op.Uid != "" && op.Uid != vm.Uid) {
		return noVM(op.Name)
	}
	if vm.Deleting {
		if op.Volumes && !vm.DeleteVolumes {
			vm = copyVM(vm)
			vm.DeleteVolumes = true
			tx.putRecord(vmKey(vm.Name), vm)
		}
		return vmResponse(vm)
	}

	vm = copyVM(vm)
	vm.Deleting = true
	vm.Run = false
	vm.DeleteVolumes = op.Volumes
	vm.PowerOrder = record.NewPowerOrder(vm, tx.index, op.StopGraceMs, false)
	vm.DeletedBy = tx.cmd.GetPrincipal()
	tx.setPhase(vm, logv1.Phase_PHASE_DELETING, vocab.Deleting, text.DeletedByUser.With())
	vm.KeepDisks = op.KeepDisks
	if record.IsMigrating(vm) {
		tx.abortMigration(vm, nil, text.WasDeleted.With())
	}

	if vm.Placement == nil {
		tx.putRecord(vmKey(vm.Name), vm)
		if vm.GetMigration().GetOther() == nil {
			tx.dropVM(vm)
		}
		return vmResponse(vm)
	}

	// Without a fence the VM may still run, so it keeps its placement until the host reports the removal.
	node := copyNode(tx.Node(vm.Placement.NodeId))
	if tx.isFencedFor(node, vm) {
		tx.putRecord(vmKey(vm.Name), vm)
		tx.releasePlacement(vm, node, text.DeletedHostGone.With())
		tx.putRecord(nodeKey(node.Id), node)
		return vmResponse(vm)
	}
	tx.putAssignment(vm, node)
	return vmResponse(vm)
}

// dropVM deletes the record of a VM that has no placement, and releases its artifacts and volumes.
func (tx *tx) dropVM(vm *logv1.VM) {
	tx.addReferences(record.InputArtifacts(vm.Spec, vm.Pins), -1)
	tx.setHistory(vm.Name, nil)
	tx.notifyPrebuildHosts(vm.PreparedNodes)
	tx.deleteRecord(vmKey(vm.Name))
	tx.deleteRecord(hostKeyPrefix + vm.Name)
	tx.freeVolumes(vm)
	tx.addTombstone(&logv1.Removed{Kind: logv1.Kind_KIND_VM, Uid: vm.Uid, Name: vm.Name, ExitCode: record.FinalExitCode(vm)})

	message := text.VMDeleted.With()
	if vm.KeepDisks {
		message = text.VMDeletedDisksKept.With()
	}
	tx.eventBy(vm.DeletedBy, vocab.EventVMDeleted, vm.Name, vm.Uid, "", message)
}

// describeDeletion returns what the deletion of a VM is waiting for.
func (s *State) describeDeletion(vm *logv1.VM) string {
	node := s.Node(cmp.Or(vm.GetPlacement().GetNodeId(), vm.GetMigration().GetOther().GetNodeId()))
	if node == nil {
		return text.GoneInAMoment.With()
	}
	if isUnresponsive(node) {
		return text.DeletionWaitsForHost.With(node.Name)
	}
	return text.HostIsStoppingIt.With(node.Name)
}

func (tx *tx) powerVM(op *logv1.PowerOp) *logv1.Response {
	vm := tx.VM(op.Name)
	if vm == nil {
		return noVM(op.Name)
	}
	if vm.Deleting {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.VMDeleting, op.Name)
	}

	startsAgain := op.Run && (record.HasEnded(vm) || len(op.NewDisks) > 0 || len(tx.MissingDisks(vm)) > 0)
	changesGrace := !op.Run && op.StopGraceMs != nil
	isChange := vm.Run != op.Run || op.Restart || startsAgain || changesGrace
	if !isChange {
		return vmResponse(vm)
	}

	vm = copyVM(vm)
	if op.Run {
		if resp := tx.admitStart(vm, tx.cmd.Credential); resp != nil {
			return resp
		}
		if resp := tx.renewDisks(vm, op.NewDisks); resp != nil {
			return resp
		}
		tx.giveUpLostShare(vm)
	}

	vm.PowerOrder = record.NewPowerOrder(vm, tx.index, op.StopGraceMs, op.AwaitClient)
	vm.Run = op.Run
	tx.addPowerEvent(vm, op)

	if !op.Run || op.Restart {
		clearPause(vm)
		if !vm.Restore.GetClone() { // a clone has nothing else to start from
			vm.Restore = nil
		}
	}
	if op.Restart {
		vm.RestartMark = &logv1.RestartMark{
			Incarnation: vm.GetPlacement().GetIncarnation().GetIndex(), Attempt: vm.GetStatus().GetAttempt(), Revision: tx.index,
		}
	}
	if op.Restart || op.Run {
		vm.RunGeneration++
		vm.HostLoss = nil
		vm.StartFailures = nil
		if record.HasEnded(vm) && !vm.Placement.GetHeld() { // a client that waits for this start must not see the old exit
			tx.setPhase(vm, logv1.Phase_PHASE_PENDING, vocab.StartAsked, text.StartRequested.With())
		}
	}
	if record.IsMigrating(vm) { // a stop or restart ends the guest on both hosts
		why := text.WasStopped
		if op.Run {
			why = text.WasRestarted
		}
		tx.abortMigration(vm, nil, why.With())
	}

	switch {
	case vm.Placement != nil:
		tx.putAssignment(vm, tx.reaccount(vm))
	case op.Run:
		tx.placeVM(vm)
	default:
		if record.IsMigratingOffline(vm) {
			tx.endOffline(vm, nil)
		}
		vm.Deallocated = true
		tx.setPhase(vm, logv1.Phase_PHASE_STOPPED, vocab.Stopped, text.StoppedBeforePlaced.With())
		tx.putRecord(vmKey(vm.Name), vm)
	}
	return vmResponse(vm)
}

func (tx *tx) addPowerEvent(vm *logv1.VM, op *logv1.PowerOp) {
	host := vm.GetPlacement().GetNode()
	switch {
	case op.Restart:
		tx.addEvent(vocab.EventVMRestartOrdered, vm.Name, host, text.RestartOrdered.With())
	case op.Run:
		tx.addEvent(vocab.EventVMStartOrdered, vm.Name, host, text.StartOrdered.With())
	default:
		tx.addEvent(vocab.EventVMStopOrdered, vm.Name, host, text.StopOrdered.With())
	}
}

// setPhase sets the phase, reason and message of vm, which the caller stores.
func (tx *tx) setPhase(vm *logv1.VM, phase logv1.Phase, reason vocab.VMReason, message string) {
	st := &logv1.VMStatus{}
	if vm.Status != nil {
		st = clone(vm.Status)
	}
	st.Phase = phase
	st.Reason = string(reason)
	st.Message = message
	st.ChangeTime = tx.wallTime()
	vm.Status = st
}
