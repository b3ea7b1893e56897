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

// createFrom makes a VM that starts from a snapshot; nil: from nothing.
func (s *State) createFrom(e *entry, op *logv1.CreateVMOp, from *logv1.RestoreFrom) *logv1.Response {
	if op.Name == "" && op.NamePrefix != "" {
		op = &logv1.CreateVMOp{Name: s.nameFrom(e, op.NamePrefix), Spec: op.Spec, ValidateOnly: op.ValidateOnly, TakeOver: op.TakeOver}
	}
	if err := vmspec.ValidateVM(op.Name, op.Spec); err != nil {
		return &logv1.Response{Error: err}
	}
	if old := s.VM(op.Name); old != nil {
		if old.Deleting {
			return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.VMStillDeleting, op.Name, s.deletionWaits(old))
		}
		return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.VMExists, op.Name)
	}
	if resp := s.leaseTooShort(op.Spec); resp != nil {
		return resp
	}
	spec, resp := s.effective(op.Spec, nil)
	if resp != nil {
		return resp
	}
	if resp := s.missingImage(spec); resp != nil {
		return resp
	}
	vm := &logv1.VM{
		Name: op.Name, Uid: fmt.Sprintf("%d-%d", s.meta.Generation, e.index),
		Spec: s.complete(spec), SpecGeneration: 1, Run: true, RunGeneration: 1,
		CreateTime: e.time(), Revision: e.index, Restore: from,
	}
	if resp := s.attach(vm); resp != nil {
		return resp
	}
	if resp := s.mount(vm); resp != nil {
		return resp
	}
	vm.WrittenSpec, vm.SpecRevision = op.Spec, e.index
	volumes, resp := s.addImageVolumes(e, vm)
	if resp != nil {
		return resp
	}
	relabel(e, vm, nil)
	s.recordDisks(e, vm)
	if resp := s.recordTakeOver(vm, op.TakeOver); resp != nil {
		return resp
	}
	if op.ValidateOnly {
		return vmResponse(vm)
	}
	for _, v := range volumes {
		s.put(volumeKey(v.Name), v)
		s.event(e, "VolumeCreated", "", "", text.VolumeCreated.With(v.Name, v.Spec.SizeMib))
	}
	e.about = vm
	vm.Pins = s.pinsFor(vm.Spec)
	s.refer(e, inputs(vm.Spec, vm.Pins), +1)
	s.keepVolumes(vm)
	s.place(e, vm)
	return vmResponse(vm)
}

func (s *State) leaseTooShort(spec *logv1.VMSpec) *logv1.Response {
	l, renew := spec.LeaseMs, s.meta.Settings.GetRenewMs()
	if l == 0 || l >= 3*renew {
		return nil
	}
	return refuse(logv1.ErrorCode_ERROR_CODE_INVALID, text.LeaseTooShort, l, renew, 3*renew)
}

// complete fills in what the user left out, so that a later default changes
// nothing that exists.
func (s *State) complete(spec *logv1.VMSpec) *logv1.VMSpec {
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
			d.SizeMib = s.diskMib(d)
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
	// on_host_loss stays open: what it means follows the disks that the VM has by then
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
			s.put(vmKey(vm.Name), vm)
		}
		return vmResponse(vm)
	}
	vm = copyVM(vm)
	vm.Deleting, vm.Run, vm.DeleteVolumes = true, false, op.Volumes
	vm.DeletedBy = e.cmd.GetPrincipal()
	s.setPhase(e, vm, logv1.Phase_PHASE_DELETING, "Deleting", text.DeletedByUser.With())
	if moving(vm) {
		s.abandon(e, vm, nil, text.WasDeleted.With())
	}
	if vm.Placement == nil {
		s.renewRemoval(e, vm, nil)
		if s.put(vmKey(vm.Name), vm); vm.GetMigration().GetOther() == nil {
			s.drop(e, vm)
		}
		return vmResponse(vm)
	}
	node := copyNode(s.Node(vm.Placement.NodeId))
	if s.gone(node, vm.Placement.Lease) {
		s.put(vmKey(vm.Name), vm)
		s.release(e, vm, node, text.DeletedHostGone.With())
		s.put(nodeKey(node.Id), node)
		return vmResponse(vm)
	}
	s.assign(e, vm, node)
	return vmResponse(vm)
}

// drop forgets a VM of which nothing is alive.
func (s *State) drop(e *entry, vm *logv1.VM) {
	e.about = vm
	s.refer(e, inputs(vm.Spec, vm.Pins), -1)
	s.setHistory(e, vm.Name, nil)
	s.unprepare(e, vm)
	s.del(vmKey(vm.Name))
	s.del(hostKeyPrefix + vm.Name)
	s.freeVolumes(e, vm)
	s.bury(e, &logv1.Removed{Kind: logv1.Kind_KIND_VM, Uid: vm.Uid, Name: vm.Name})
	s.eventBy(e, vm.DeletedBy, "VMDeleted", vm.Name, "", text.VMDeleted.With())
}

// deletionWaits says what a deletion waits for.
func (s *State) deletionWaits(vm *logv1.VM) string {
	node := s.Node(cmp.Or(vm.GetPlacement().GetNodeId(), vm.GetMigration().GetOther().GetNodeId()))
	if node == nil {
		return text.GoneInAMoment.With()
	}
	if node.Host.GetSuspect() || node.Host.GetEpochState() != logv1.EpochState_EPOCH_STATE_ACTIVE {
		return text.DeletionWaitsForHost.With(node.Name)
	}
	return text.HostIsStoppingIt.With(node.Name)
}

func (s *State) power(e *entry, op *logv1.PowerOp) *logv1.Response {
	vm := s.VM(op.Name)
	if vm == nil {
		return noVM(op.Name)
	}
	if vm.Deleting {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.VMDeleting, op.Name)
	}
	if vm.Run == op.Run && !op.Restart && !(op.Run && (ended(vm) || len(op.NewDisks)+len(missingDisks(vm)) > 0)) {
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
	s.event(e, kind, vm.Name, vm.GetPlacement().GetNode(), what)
	if !op.Run || op.Restart {
		unpause(vm)
		if !vm.Restore.GetClone() { // which has nothing else to start from
			vm.Restore = nil
		}
	}
	if op.Restart {
		vm.RestartMark = &logv1.RestartMark{Incarnation: vm.GetPlacement().GetIncarnation().GetIndex(), Attempt: vm.GetStatus().GetAttempt(), Revision: e.index}
	}
	if op.Restart || op.Run {
		vm.RunGeneration++
		vm.HostLoss, vm.StartFailures = nil, nil
		if ended(vm) && !vm.Placement.GetHeld() { // how it ended is no answer to whoever waits for the start
			s.setPhase(e, vm, logv1.Phase_PHASE_PENDING, "StartAsked", text.StartRequested.With())
		}
	}
	if moving(vm) { // its user wants it ended, here and there
		s.abandon(e, vm, nil, map[bool]string{false: text.WasStopped.With(), true: text.WasRestarted.With()}[op.Run])
	}
	switch {
	case vm.Placement != nil:
		s.assign(e, vm, copyNode(s.Node(vm.Placement.NodeId)))
		s.redrain()
	case op.Run:
		s.place(e, vm)
	default:
		if leavesOffline(vm) {
			s.endOffline(e, vm, nil)
		}
		s.setPhase(e, vm, logv1.Phase_PHASE_STOPPED, "Stopped", text.StoppedBeforePlaced.With())
		s.put(vmKey(vm.Name), vm)
	}
	return vmResponse(vm)
}

// ended VMs were meant to run, and by their restart policy do so no more, or not yet.
func ended(vm *logv1.VM) bool {
	p := vm.GetStatus().GetPhase()
	return p == logv1.Phase_PHASE_STOPPED || p == logv1.Phase_PHASE_FAILED
}

// setPhase changes the status of the caller's own copy.
func (s *State) setPhase(e *entry, vm *logv1.VM, phase logv1.Phase, reason, message string) {
	st := &logv1.VMStatus{}
	if vm.Status != nil {
		st = clone(vm.Status)
	}
	st.Phase, st.Reason, st.Message, st.ChangeTime = phase, reason, message, e.time()
	vm.Status = st
}
