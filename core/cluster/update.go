package cluster

import (
	"cmp"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// An update replaces a VM's whole spec, and keeps the old one in the history. The host builds the
// new spec while the VM keeps running. Only the host's report shows which spec is running.

func (tx *tx) updateVM(op *logv1.UpdateVMOp) *logv1.Response {
	if op.Merge {
		whole, resp := tx.mergeUpdate(op, tx.cmd.IfRevision)
		if resp != nil {
			return resp
		}
		op = whole
	}
	vm, resp := tx.updatableVM(op.Name)
	if resp != nil {
		return resp
	}
	if err := vmspec.ValidateVM(op.Name, op.Spec); err != nil {
		return &logv1.Response{Error: err}
	}
	if resp := checkUnchanged(vm, op.Uid, op.SpecGeneration); resp != nil {
		return resp
	}
	if resp := tx.checkLeaseLength(op.Spec); resp != nil {
		return resp
	}
	spec, resp := tx.resolveContainer(op.Spec, op)
	if resp != nil {
		return resp
	}
	if resp := tx.checkImages(spec); resp != nil {
		return resp
	}
	next := &logv1.Generation{Spec: tx.withDefaults(spec), Pins: vm.Pins, Runner: vm.Runner}
	if !vmspec.SameBuild(vm.Spec, next.Spec) {
		next.Pins, next.Runner = tx.pinsFor(next.Spec), nil
	}
	if err := vmspec.CheckDisksKept(vm.Spec, next.Spec); err != nil {
		return &logv1.Response{Error: err}
	}
	next.WrittenSpec = op.Spec
	volumes, resp := tx.addImageVolumes(&logv1.VM{Name: vm.Name, Uid: vm.Uid, Spec: next.Spec, WrittenSpec: op.Spec})
	if resp != nil {
		return resp
	}
	return tx.replaceSpec(vm, next, change{
		validateOnly: op.ValidateOnly, event: "VMUpdated", volumes: volumes,
		restart: op.Restart || next.Spec.OnUpdate == blixardv1.OnUpdate_ON_UPDATE_RESTART,
	})
}

// checkUnchanged returns a refusal if the VM no longer has the uid or spec generation that the
// client read. Zero values are not checked.
func checkUnchanged(vm *logv1.VM, uid string, generation uint32) *logv1.Response {
	switch {
	case uid != "" && uid != vm.Uid:
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.VMRecreated, vm.Name)
	case generation != 0 && generation != vm.SpecGeneration:
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.VMSpecChanged, vm.Name, vm.SpecGeneration, generation)
	}
	return nil
}

func (tx *tx) rollbackVM(op *logv1.RollbackVMOp) *logv1.Response {
	vm, resp := tx.updatableVM(op.Name)
	if resp != nil {
		return resp
	}
	history := tx.History(op.Name)
	if len(history) == 0 {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.NoEarlierSpec, op.Name)
	}
	next := history[len(history)-1]
	if op.SpecGeneration != 0 {
		i := slices.IndexFunc(history, func(g *logv1.Generation) bool {
			return g.SpecGeneration == op.SpecGeneration
		})
		if i < 0 {
			return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.GenerationNotFound, op.Name, op.SpecGeneration)
		}
		next = history[i]
	}
	if err := vmspec.CheckNoDiskShrinks(vm.Spec, next.Spec); err != nil {
		return &logv1.Response{Error: err}
	}
	if resp := tx.checkLeaseLength(next.Spec); resp != nil { // the settings may have changed since
		return resp
	}
	if grown := vmspec.WithAddedDisks(next, vm); grown != next {
		if err := vmspec.ValidateVM(op.Name, vmspec.WithoutOwnMounts(grown.Spec)); err != nil { // the disks may not suit the earlier spec
			return &logv1.Response{Error: err}
		}
		next = grown
	}
	next = record.ImageChange{Old: vm, History: history, Meta: tx.meta}.Rollback(next)
	return tx.replaceSpec(vm, next, change{event: "VMRolledBack", restart: op.Restart || next.Spec.OnUpdate == blixardv1.OnUpdate_ON_UPDATE_RESTART})
}

func (tx *tx) buildVM(op *logv1.BuildVMOp) *logv1.Response {
	vm, resp := tx.updatableVM(op.Name)
	if resp != nil {
		return resp
	}
	if !vmspec.NixBuilt(vm.Spec) {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.NotBuiltByNix, op.Name)
	}
	if op.Prebuild != nil && vm.Spec.Prebuild != *op.Prebuild {
		if err := vmspec.CheckPrebuild(*op.Prebuild); err != nil {
			return &logv1.Response{Error: err}
		}
		vm = clone(vm)
		vm.Spec.Prebuild = *op.Prebuild
		if vm.WrittenSpec != nil {
			vm.WrittenSpec.Prebuild = *op.Prebuild
		}
	}
	if !op.Refresh {
		vm = clone(vm)
		tx.choosePrebuildHosts(vm)
		tx.putRecord(vmKey(vm.Name), vm)
		return vmResponse(vm)
	}
	if vm.Spec.GetFlake().GetClosure() != nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.ClosureNotRebuilt, op.Name)
	}
	next := &logv1.Generation{Spec: vm.Spec, WrittenSpec: vm.WrittenSpec, Pins: tx.pinsFor(vm.Spec)}
	return tx.replaceSpec(vm, next, change{event: "VMRefreshed", fresh: true, restart: op.Restart || vm.Spec.OnUpdate == blixardv1.OnUpdate_ON_UPDATE_RESTART})
}

func (s *State) updatableVM(name string) (*logv1.VM, *logv1.Response) {
	vm := s.VM(name)
	if vm == nil {
		return nil, noVM(name)
	}
	if vm.Restore != nil {
		return nil, refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.VMRestoring, name, vm.Restore.Name)
	}
	if vm.Deleting {
		return nil, refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.VMDeleting, name)
	}
	return vm, s.refuseIfMigrating(vm, "changed")
}

// change holds the options of replaceSpec.
type change struct {
	event                        string
	validateOnly, fresh, restart bool
	volumes                      []*logv1.ClusterVolume // of the next spec, and not stored yet
}

// replaceSpec makes next the VM's new generation, and moves the old spec to the history. An
// identical spec creates no generation, unless c.fresh is set.
func (tx *tx) replaceSpec(old *logv1.VM, next *logv1.Generation, c change) *logv1.Response {
	spec, err := vmspec.WithOwnMounts(next.Spec, old, tx.Volume)
	if err = cmp.Or(err, tx.SecretSite().CheckSpec(next.Spec)); err != nil {
		return &logv1.Response{Error: err}
	}
	next = &logv1.Generation{SpecGeneration: next.SpecGeneration, Spec: spec, WrittenSpec: next.WrittenSpec, Pins: next.Pins, Runner: next.Runner}
	vm := clone(old)
	vm.WrittenSpec = next.WrittenSpec
	if !c.fresh && logv1.Equal(old.Spec, next.Spec) && logv1.Equal(old.Pins, next.Pins) {
		if !c.validateOnly && !logv1.Equal(record.WrittenSpec(old), record.WrittenSpec(vm)) { // only the written form differs, as with an explicit default
			old = copyVM(vm)
			tx.putRecord(vmKey(old.Name), old)
		}
		if pending := old.GetStatus().GetSpecGeneration() != old.SpecGeneration; c.validateOnly || !c.restart || !pending {
			return vmResponse(old)
		}
		vm.RestartWhenBuilt = true
		tx.putAssignment(vm, clone(tx.Node(vm.GetPlacement().GetNodeId())))
		return vmResponse(vm)
	}
	node := tx.Node(old.GetPlacement().GetNodeId())
	if node != nil {
		if old.GetMigration().GetOther() != nil && len(next.Spec.GetVolumes()) > 0 {
			return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.VolumesWhileMoving, old.Name)
		}
		if old.Placement.Leaving && vmspec.WaitsForHost(next.Spec) {
			return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.WaitWhileLeaving, old.Name, node.Name)
		}
		if resp := tx.checkUpdateFits(old, node, next.Spec); resp != nil {
			return resp
		}
	}
	vm.Spec, vm.Pins, vm.Runner, vm.Fresh, vm.RestartWhenBuilt = next.Spec, next.Pins, next.Runner, c.fresh, c.restart
	vm.SpecGeneration = old.SpecGeneration + 1
	vm.SpecRevision = tx.index

	policy := vm.Spec.RestartPolicy
	isNewPolicy := policy != old.Spec.RestartPolicy || vm.Spec.MaxRestarts != old.Spec.MaxRestarts
	restartsFailure := policy == blixardv1.RestartPolicy_RESTART_POLICY_ON_FAILURE && vm.Status.GetPhase() == logv1.Phase_PHASE_FAILED
	if isNewPolicy && (policy == blixardv1.RestartPolicy_RESTART_POLICY_ALWAYS || restartsFailure) {
		vm.FinishedRun = 0
	}
	if resp := tx.attachInterfaces(vm, tx.cmd.Credential); resp != nil {
		return resp
	}
	if node != nil && tx.Unsettled(vm) && !tx.Unsettled(old) {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.NetworkBeforeSettled, old.Name)
	}
	if resp := tx.holdVolumes(vm, c.volumes...); resp != nil {
		return resp
	}
	copies.DateHolds(vm.Volumes, old)
	if vm.Run && !record.HasFinished(vm) { // the new policy may restart a VM that has finished
		if resp := tx.admitStart(vm, tx.cmd.Credential); resp != nil {
			return resp
		}
	}
	edits, own, resp := tx.planVolumeCopies(vm, old)
	if resp != nil {
		return resp
	}
	if tx.recordDisks(vm); c.validateOnly {
		return vmResponse(vm)
	}
	tx.storeVolumeCopies(vm, edits, append(c.volumes, own...))
	tx.addReferences(record.InputArtifacts(vm.Spec, vm.Pins), +1)
	tx.setHistory(vm.Name, record.NextHistory(tx.History(vm.Name), old, next.SpecGeneration, tx.retention.Generations, tx.wallTime()))
	tx.addReferences(record.InputArtifacts(old.Spec, old.Pins), -1)
	tx.addEvent(c.event, vm.Name, node.GetName(), text.SpecGeneration.With(vm.SpecGeneration))
	if node == nil {
		tx.choosePrebuildHosts(vm) // the VM may stay unplaced for long, and prebuilt runners are outdated now
		if record.NeedsHost(vm) {
			tx.placeVM(vm)
		} else {
			tx.putRecord(vmKey(vm.Name), vm)
		}
		return vmResponse(vm)
	}
	vm.Placement.DiskMib -= min(tx.convertedMiB(old, vm.Spec), vm.Placement.DiskMib)
	tx.resizePlacement(vm, clone(vm.Placement))
	n := tx.reaccount(vm)
	tx.bindVolumes(vm, n)
	tx.setTargetLease(vm, vm.Placement, n)
	tx.choosePrebuildHosts(vm)
	tx.putAssignment(vm, n)
	return vmResponse(vm)
}

// resizePlacement sets the resources of the VM's placement to those of its spec. While an older spec
// may be running, atLeast is the placement to cover too.
func (s *State) resizePlacement(vm *logv1.VM, atLeast *logv1.Placement) {
	n, p := s.specNeed(vm.Spec), vm.Placement
	p.Vcpus, p.MemoryMib = max(vm.Spec.Vcpus, atLeast.GetVcpus()), max(n.MemoryMiB, atLeast.GetMemoryMib())
	if atLeast == nil {
		n.DiskMiB = min(n.DiskMiB, p.DiskMib) // the overcommit of writable layers may have been lowered since
	}
	p.DiskMib = max(n.DiskMiB, atLeast.GetDiskMib())
	if p.Devices = record.DevicesForSpec(vm); atLeast != nil {
		p.Devices = s.allocateDevices(vm.Spec, s.Node(p.NodeId), atLeast.Devices)
	}
	if p.Ports = record.UnionPorts(record.HostPorts(vm.Spec), atLeast.GetPorts()); vm.Deallocated {
		record.TrimReservation(vm)
	}
}

// checkUpdateFits returns a refusal if spec would not fit on the VM's host in place of the old one.
func (s *State) checkUpdateFits(vm *logv1.VM, node *logv1.Node, spec *blixardv1.VMSpec) *logv1.Response {
	h := placement.HostOf(node, s.vcpuOvercommit())
	p := vm.Placement
	h.Used.MilliCPU -= uint64(p.Vcpus) * 1000
	h.Used.MemoryMiB -= p.MemoryMib
	h.Used.DiskMiB -= p.DiskMib
	h.Away, h.Cordoned, h.Suspect, h.ShuttingDown = false, false, false, false // these only prevent new placements
	h.Hung = false
	var why []string
	n := s.specNeed(spec)
	if vm.Deallocated {
		n.DiskMiB = record.KeptDiskMiB(spec, n.DiskMiB)
	}
	s.addVolumeNeeds(&n, spec, nil)
	if s.fillPortsAndDevices(h, n, vm.Uid); vm.Deallocated { // admitStart decides about these
		h.Used.MilliCPU, h.Used.MemoryMiB, h.Taken = 0, 0, nil
	}
	h.CutOff = slices.DeleteFunc(h.CutOff, func(name string) bool { return slices.Contains(s.specNeed(vm.Spec).Networks, name) })
	for _, o := range schedule.Obstacles(nil, h, n) {
		why = append(why, o.Text())
	}
	if len(why) == 0 {
		return nil
	}
	return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.UpdateDoesNotFit, node.Name, vm.Name, strings.Join(why, ", "))
}

// History returns the specs that a VM had before, the newest last.
func (s *State) History(name string) []*logv1.Generation {
	return getRecord[*logv1.History](s, historyKey(name)).GetGenerations()
}

func (tx *tx) setHistory(name string, list []*logv1.Generation) {
	before := tx.History(name)
	for _, g := range list {
		tx.addReferences(record.InputArtifacts(g.Spec, g.Pins), +1)
	}
	if len(list) > 0 {
		tx.putRecord(historyKey(name), &logv1.History{Vm: name, Generations: list})
	} else {
		tx.deleteRecord(historyKey(name))
	}
	for _, g := range before {
		tx.addReferences(record.InputArtifacts(g.Spec, g.Pins), -1)
	}
}

// fallbackGeneration returns the newest earlier generation with a runner while the current Nix spec
// is not built, and otherwise nil. A spec that has run on the VM's host counts as built, even before
// its runner is recorded.
func (s *State) fallbackGeneration(vm *logv1.VM) *logv1.Generation {
	if vm.Runner != nil || !vmspec.NixBuilt(vm.Spec) || vm.Placement != nil && vm.GetStatus().GetSpecGeneration() == vm.SpecGeneration {
		return nil
	}
	for _, g := range slices.Backward(s.History(vm.Name)) {
		if g.Runner != nil && vmspec.SameMounts(g.Spec, vm.Spec) {
			return g
		}
	}
	return nil
}
