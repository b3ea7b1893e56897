package cluster

import (
	"cmp"
	"fmt"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func (s *State) createVM(e *entry, op *logv1.CreateVMOp) *logv1.Response {
	return s.createFrom(e, op, nil)
}

// createFrom creates a VM, which starts from a snapshot if from is not nil.
func (s *State) createFrom(e *entry, op *logv1.CreateVMOp, from *logv1.RestoreFrom) *logv1.Response {
	if op.Name == "" && op.NamePrefix != "" {
		op = &logv1.CreateVMOp{Name: s.generateName(e, op.NamePrefix), Spec: op.Spec, ValidateOnly: op.ValidateOnly, TakeOver: op.TakeOver}
	}
	if err := vmspec.ValidateVM(op.Name, op.Spec); err != nil {
		return &logv1.Response{Error: err}
	}
	if old := s.VM(op.Name); old != nil {
		if old.Deleting {
			return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.VMStillDeleting, op.Name, s.describeDeletion(old))
		}
		return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.VMExists, op.Name)
	}
	if resp := s.checkLeaseLength(op.Spec); resp != nil {
		return resp
	}
	spec, resp := s.resolveContainer(op.Spec, nil)
	if resp != nil {
		return resp
	}
	if resp := s.checkImages(spec); resp != nil {
		return resp
	}
	vm := &logv1.VM{
		Name: op.Name, Uid: fmt.Sprintf("%d-%d", s.meta.Generation, e.index),
		Spec: s.withDefaults(spec), SpecGeneration: 1, Run: true, RunGeneration: 1,
		CreateTime: e.wallTime(), Revision: e.index, Restore: from,
	}
	if resp := s.attachInterfaces(vm); resp != nil {
		return resp
	}
	if resp := s.holdVolumes(vm); resp != nil {
		return resp
	}
	vm.WrittenSpec, vm.SpecRevision = op.Spec, e.index
	volumes, resp := s.addImageVolumes(e, vm)
	if resp != nil {
		return resp
	}
	syncSpecLabels(e, vm, nil)
	s.recordDisks(e, vm)
	if resp := s.recordTakeOver(vm, op.TakeOver); resp != nil {
		return resp
	}
	if op.ValidateOnly {
		return vmResponse(vm)
	}
	for _, v := range volumes {
		s.putRecord(volumeKey(v.Name), v)
		s.addEvent(e, "VolumeCreated", "", "", text.VolumeCreated.With(v.Name, v.Spec.SizeMib))
	}
	e.subjectVM = vm
	vm.Pins = s.pinsFor(vm.Spec)
	s.addReferences(e, inputArtifacts(vm.Spec, vm.Pins), +1)
	s.keepVolumes(vm)
	s.placeVM(e, vm)
	return vmResponse(vm)
}

// checkLeaseLength refuses a spec whose own lease is outside the limits of the settings.
func (s *State) checkLeaseLength(spec *logv1.VMSpec) *logv1.Response {
	switch l, renew, limit := spec.LeaseMs, s.meta.Settings.GetRenewMs(), s.meta.Settings.GetMaxVmLeaseMs(); {
	case l != 0 && l < 3*renew:
		return refuse(logv1.ErrorCode_ERROR_CODE_INVALID, text.LeaseTooShort, l, renew, 3*renew)
	case l > limit:
		return refuse(logv1.ErrorCode_ERROR_CODE_INVALID, text.LeaseTooLong, msText(l), msText(limit))
	}
	return nil
}

// withDefaults returns a copy of spec with the defaults filled in, so that a later change of
// defaults does not affect existing VMs.
func (s *State) withDefaults(spec *logv1.VMSpec) *logv1.VMSpec {
	spec = clone(spec)
	spec.Vcpus = cmp.Or(spec.Vcpus, 1)
	spec.MemoryMib = cmp.Or(spec.MemoryMib, 512)
	vmspec.CompleteNixos(spec)
	spec.OnUpdate = cmp.Or(spec.OnUpdate, logv1.OnUpdate_ON_UPDATE_NEXT_START)
	spec.Restart = cmp.Or(spec.Restart, logv1.RestartPolicy_RESTART_POLICY_ALWAYS)
	spec.StopGraceMs = cmp.Or(spec.StopGraceMs, 20_000)
	completeHealth(spec)
	for _, d := range spec.GetImage().GetDisks() {
		if d.SizeMib == 0 && d.Source != nil {
			d.SizeMib = s.sourceDiskMiB(d)
		}
	}
	for _, n := range spec.GetNetworks() {
		for _, p := range n.Ports {
			p.Protocol = vmspec.ProtocolOf(p)
		}
	}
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

func (s *State) deleteVM(e *entry, op *logv1.DeleteVMOp) *logv1.Response {
	vm := s.VM(op.Name)
	if vm == nil || op.Uid != "" && op.Uid != vm.Uid {
		return noVM(op.Name)
	}
	if vm.Deleting {
		if op.Volumes && !vm.DeleteVolumes {
			vm = copyVM(vm)
			vm.DeleteVolumes = true
			s.putRecord(vmKey(vm.Name), vm)
		}
		return vmResponse(vm)
	}
	vm = copyVM(vm)
	vm.Deleting, vm.Run, vm.DeleteVolumes = true, false, op.Volumes
	vm.DeletedBy = e.cmd.GetPrincipal()
	s.setPhase(e, vm, logv1.Phase_PHASE_DELETING, "Deleting", text.DeletedByUser.With())
	if isMovingLive(vm) {
		s.abortMigration(e, vm, nil, text.WasDeleted.With())
	}
	if vm.Placement == nil {
		s.renewRemoval(e, vm, nil)
		if s.putRecord(vmKey(vm.Name), vm); vm.GetMigration().GetOther() == nil {
			s.dropVM(e, vm)
		}
		return vmResponse(vm)
	}
	node := copyNode(s.Node(vm.Placement.NodeId))
	if s.isFencedFor(node, vm.Placement.Lease) {
		s.putRecord(vmKey(vm.Name), vm)
		s.releasePlacement(e, vm, node, text.DeletedHostGone.With())
		s.putRecord(nodeKey(node.Id), node)
		return vmResponse(vm)
	}
	s.putAssignment(e, vm, node)
	return vmResponse(vm)
}

// dropVM deletes the record of a VM that has no placement, and releases its artifacts and volumes.
func (s *State) dropVM(e *entry, vm *logv1.VM) {
	s.addReferences(e, inputArtifacts(vm.Spec, vm.Pins), -1)
	s.setHistory(e, vm.Name, nil)
	s.releasePrebuildHosts(e, vm)
	s.deleteRecord(vmKey(vm.Name))
	s.deleteRecord(hostKeyPrefix + vm.Name)
	s.freeVolumes(e, vm)
	s.addTombstone(e, &logv1.Removed{Kind: logv1.Kind_KIND_VM, Uid: vm.Uid, Name: vm.Name})
	s.eventBy(e, vm.DeletedBy, "VMDeleted", vm.Name, vm.Uid, "", text.VMDeleted.With())
}

// describeDeletion returns what the deletion of a VM is waiting for.
func (s *State) describeDeletion(vm *logv1.VM) string {
	node := s.Node(cmp.Or(vm.GetPlacement().GetNodeId(), vm.GetMigration().GetOther().GetNodeId()))
	if node == nil {
		return text.GoneInAMoment.With()
	}
	if node.Host.GetSuspect() || node.Host.GetEpochState() != logv1.EpochState_EPOCH_STATE_ACTIVE {
		return text.DeletionWaitsForHost.With(node.Name)
	}
	return text.HostIsStoppingIt.With(node.Name)
}

func (s *State) powerVM(e *entry, op *logv1.PowerOp) *logv1.Response {
	vm := s.VM(op.Name)
	if vm == nil {
		return noVM(op.Name)
	}
	if vm.Deleting {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.VMDeleting, op.Name)
	}
	if vm.Run == op.Run && !op.Restart && !(op.Run && (hasEnded(vm) || len(op.NewDisks)+len(missingDisks(vm)) > 0)) {
		return vmResponse(vm)
	}
	vm = copyVM(vm)
	if op.Run {
		if resp := s.renewDisks(e, vm, op.NewDisks); resp != nil {
			return resp
		}
	}
	vm.Run = op.Run
	kind, what := "VMStopOrdered", text.StopOrdered.With()
	switch {
	case op.Restart:
		kind, what = "VMRestartOrdered", text.RestartOrdered.With()
	case op.Run:
		kind, what = "VMStartOrdered", text.StartOrdered.With()
	}
	s.addEvent(e, kind, vm.Name, vm.GetPlacement().GetNode(), what)
	if !op.Run || op.Restart {
		clearPause(vm)
		if !vm.Restore.GetClone() { // a clone has nothing else to start from
			vm.Restore = nil
		}
	}
	if op.Restart {
		vm.RestartMark = &logv1.RestartMark{Incarnation: vm.GetPlacement().GetIncarnation().GetIndex(), Attempt: vm.GetStatus().GetAttempt(), Revision: e.index}
	}
	if op.Restart || op.Run {
		vm.RunGeneration++
		vm.HostLoss, vm.StartFailures = nil, nil
		if hasEnded(vm) && !vm.Placement.GetHeld() { // a client that waits for this start must not see the old exit
			s.setPhase(e, vm, logv1.Phase_PHASE_PENDING, "StartAsked", text.StartRequested.With())
		}
	}
	if isMovingLive(vm) { // a stop or restart ends the guest on both hosts
		s.abortMigration(e, vm, nil, map[bool]string{false: text.WasStopped.With(), true: text.WasRestarted.With()}[op.Run])
	}
	switch {
	case vm.Placement != nil:
		s.putAssignment(e, vm, copyNode(s.Node(vm.Placement.NodeId)))
		s.retryDrains()
	case op.Run:
		s.placeVM(e, vm)
	default:
		if isMovingOffline(vm) {
			s.endOffline(e, vm, nil)
		}
		s.setPhase(e, vm, logv1.Phase_PHASE_STOPPED, "Stopped", text.StoppedBeforePlaced.With())
		s.putRecord(vmKey(vm.Name), vm)
	}
	return vmResponse(vm)
}

// HasFinished reports whether a VM has exited by itself, and its restart policy does not restart it.
func HasFinished(vm *logv1.VM) bool {
	return vm.Run && vm.FinishedRun != 0 && vm.FinishedRun == vm.RunGeneration
}

// hasEnded reports whether a VM's phase is STOPPED or FAILED.
func hasEnded(vm *logv1.VM) bool {
	p := vm.GetStatus().GetPhase()
	return p == logv1.Phase_PHASE_STOPPED || p == logv1.Phase_PHASE_FAILED
}

// setPhase sets the phase, reason and message of vm, which the caller stores.
func (s *State) setPhase(e *entry, vm *logv1.VM, phase logv1.Phase, reason, message string) {
	st := &logv1.VMStatus{}
	if vm.Status != nil {
		st = clone(vm.Status)
	}
	st.Phase, st.Reason, st.Message, st.ChangeTime = phase, reason, message, e.wallTime()
	vm.Status = st
}
