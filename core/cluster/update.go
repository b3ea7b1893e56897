package cluster

import (
	"cmp"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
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
		next.Pins = tx.pinsFor(next.Spec)
		next.Runner = nil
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
		validateOnly: op.ValidateOnly, event: vocab.EventVMUpdated, volumes: volumes,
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
		if err := vmspec.ValidateVM(op.Name, grown.Spec); err != nil { // the disks may not suit the earlier spec
			return &logv1.Response{Error: err}
		}
		next = grown
	}
	for _, disk := range vmspec.OwnDisks(next.Spec) {
		if tx.ownVolume(vm, disk.Name) == nil {
			return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.RollbackWithoutDisk, vm.Name, disk.Name)
		}
	}
	if resp := tx.checkEarlierShares(vm, next); resp != nil {
		return resp
	}

	next = record.ImageChange{Old: vm, History: history, Meta: tx.meta}.Rollback(next)
	return tx.replaceSpec(vm, next, change{event: vocab.EventVMRolledBack, restart: op.Restart || next.Spec.OnUpdate == blixardv1.OnUpdate_ON_UPDATE_RESTART})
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
	return tx.replaceSpec(vm, next, change{event: vocab.EventVMRefreshed, fresh: true, restart: op.Restart || vm.Spec.OnUpdate == blixardv1.OnUpdate_ON_UPDATE_RESTART})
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
	event                        vocab.EventType
	validateOnly, fresh, restart bool
	volumes                      []*logv1.ClusterVolume // of the next spec, and not stored yet
	restore                      *logv1.RestoreFrom     // the snapshot from which the next spec starts, or nil
}

// replaceSpec makes next the VM's new generation, and moves the old spec to the history. An
// identical spec creates no generation, unless the VM gets another runner with c.fresh or c.restore.
func (tx *tx) replaceSpec(old *logv1.VM, next *logv1.Generation, c change) *logv1.Response {
	spec := logv1.Shallow(next.Spec)
	spec.Copies = cmp.Or(spec.Copies, old.Spec.Copies)
	if spec.Copies > 1 { // the inherited number may not suit the new spec
		if err := vmspec.ValidateVM(old.Name, spec); err != nil {
			return &logv1.Response{Error: err}
		}
	}
	if err := tx.SecretSite().CheckSpec(spec); err != nil {
		return &logv1.Response{Error: err}
	}

	isIdentical := logv1.Equal(old.Spec, spec) && logv1.Equal(old.Pins, next.Pins)
	if isIdentical && !c.fresh && c.restore == nil {
		return tx.keepSpec(old, next.WrittenSpec, c)
	}

	vm := withGeneration(old, spec, next)
	vm.SpecRevision = tx.index
	vm.Fresh = c.fresh
	vm.RestartWhenBuilt = c.restart
	if c.restore != nil {
		tx.orderRestore(vm, c.restore)
	}
	if resp := tx.checkEarlierDisks(old, spec); resp != nil {
		return resp
	}
	if resp := tx.checkNoImageIsHidden(old, spec); resp != nil {
		return resp
	}
	if resp := tx.checkPlacedUpdate(old, spec); resp != nil {
		return resp
	}

	created := append(c.volumes, tx.newOwnVolumes(vm, old)...)
	if resp := tx.claimResources(vm, created); resp != nil {
		return resp
	}
	edits, resp := tx.planVolumeCopies(vm, old, created)
	if resp != nil {
		return resp
	}
	if resp := tx.requireRestart(vm, old); resp != nil {
		return resp
	}
	if c.validateOnly {
		return vmResponse(vm)
	}

	tx.storeVolumeCopies(vm, edits, created)
	tx.addReferences(record.InputArtifacts(vm.Spec, vm.Pins), +1)
	tx.setHistory(vm.Name, record.NextHistory(tx.History(vm.Name), old, next.SpecGeneration, tx.retention.Generations, tx.wallTime()))
	tx.addReferences(record.InputArtifacts(old.Spec, old.Pins), -1)
	tx.addEvent(c.event, vm.Name, vm.Placement.GetNode(), text.SpecGeneration.With(vm.SpecGeneration))
	tx.storeUpdated(vm)
	return vmResponse(vm)
}

// keepSpec answers an update that leaves the spec as it is. The update may still order a pending restart.
func (tx *tx) keepSpec(old *logv1.VM, written *blixardv1.VMSpec, c change) *logv1.Response {
	if c.validateOnly {
		return vmResponse(old)
	}

	vm := clone(old)
	vm.WrittenSpec = written
	isPending := old.Status.GetSpecGeneration() != old.SpecGeneration
	switch {
	case c.restart && isPending:
		vm.RestartWhenBuilt = true
		tx.putAssignment(vm, clone(tx.Node(vm.Placement.GetNodeId())))
	case !logv1.Equal(record.WrittenSpec(old), record.WrittenSpec(vm)): // as with an explicit default
		tx.putRecord(vmKey(vm.Name), vm)
	default:
		return vmResponse(old)
	}
	return vmResponse(vm)
}

// withGeneration returns a copy of a VM that has next as its newest generation, with the completed spec.
func withGeneration(old *logv1.VM, spec *blixardv1.VMSpec, next *logv1.Generation) *logv1.VM {
	vm := clone(old)
	vm.Spec = spec
	vm.WrittenSpec = next.WrittenSpec
	vm.Pins = next.Pins
	vm.Runner = next.Runner
	vm.SpecGeneration++

	policy := spec.RestartPolicy
	isNewPolicy := policy != old.Spec.RestartPolicy || spec.MaxRestarts != old.Spec.MaxRestarts
	restartsFailure := policy == blixardv1.RestartPolicy_RESTART_POLICY_ON_FAILURE && vm.Status.GetPhase() == logv1.Phase_PHASE_FAILED
	if isNewPolicy && (policy == blixardv1.RestartPolicy_RESTART_POLICY_ALWAYS || restartsFailure) {
		vm.FinishedRun = 0
	}
	return vm
}

// checkEarlierDisks refuses a spec that names the disk of an earlier spec again, unless that disk is where the VM is.
func (s *State) checkEarlierDisks(vm *logv1.VM, spec *blixardv1.VMSpec) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION

	host := vm.Placement.GetNodeId()
	for _, v := range s.HeldVolumes(vm) {
		host = cmp.Or(host, v.NodeId)
	}
	if record.IsTiedByShare(vm) {
		host = vm.ShareNodeId
	}

	for _, disk := range vmspec.OwnDisks(spec) {
		v := s.ownVolume(vm, disk.Name)
		if v == nil || bootspec.HasOwnDisk(vm.Spec, disk.Name) {
			continue
		}

		host = cmp.Or(host, v.NodeId)
		switch {
		case v.Deleting:
			return refuse(code, text.VolumeDeleting, v.Name)
		case v.Status.Phase == logv1.VolumePhase_VOLUME_PHASE_LOST, v.Search != nil:
			return refuse(code, text.EarlierDiskLost, disk.Name, v.Status.Message, v.Name)
		case v.NodeId != 0 && v.NodeId != host:
			return refuse(code, text.EarlierDiskElsewhere, vm.Name, disk.Name, v.Node, v.Name)
		}
	}
	return nil
}

// checkPlacedUpdate refuses a spec that a VM can't get on its present host.
func (s *State) checkPlacedUpdate(vm *logv1.VM, spec *blixardv1.VMSpec) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	node := s.Node(vm.Placement.GetNodeId())
	if node == nil {
		return nil
	}

	if vm.Migration.GetOther() != nil && (len(spec.Volumes) > 0 || spec.Copies > 1) {
		return refuse(code, text.VolumesWhileMoving, vm.Name)
	}

	getsTied := unsharedPath(vmspec.DataPaths(spec, nil), node) != ""
	if vm.Placement.Leaving && (vmspec.WaitsForHost(spec) || getsTied) {
		return refuse(code, text.WaitWhileLeaving, vm.Name, node.Name)
	}
	return s.checkUpdateFits(vm, node, spec)
}

// claimResources gives an updated VM the addresses and the volumes of its spec, or returns a refusal.
func (tx *tx) claimResources(vm *logv1.VM, created []*logv1.ClusterVolume) *logv1.Response {
	if resp := tx.attachInterfaces(vm, tx.cmd.Credential); resp != nil {
		return resp
	}
	if resp := tx.holdVolumes(vm, created...); resp != nil {
		return resp
	}
	if resp := tx.checkRestoreAllows(vm); resp != nil {
		return resp
	}
	if vm.Run && !record.HasFinished(vm) { // the new policy may restart a VM that has finished
		return tx.admitStart(vm, tx.cmd.Credential)
	}
	return nil
}

// requireRestart refuses an update without a restart that takes a disk or a secret from a running VM. Otherwise the VM
// would keep those of two specs for a long time. For that reason, vm keeps such a restart that old is still waiting for.
func (s *State) requireRestart(vm, old *logv1.VM) *logv1.Response {
	isStarted := old.Run && !record.HasFinished(old) && old.Placement != nil && !old.Placement.Held
	if !isStarted || vm.RestartWhenBuilt {
		return nil
	}

	taken := vmspec.TakenAway(s.runningSpec(old), vm.Spec)
	if taken != "" && old.RestartWhenBuilt && old.Status.SpecGeneration != old.SpecGeneration {
		vm.RestartWhenBuilt = true
		return nil
	}

	// The host may start the newest spec at any time, unless that is not built.
	if !vmspec.NixBuilt(old.Spec) || old.Runner != nil {
		taken = cmp.Or(taken, vmspec.TakenAway(old.Spec, vm.Spec))
	}
	if taken != "" {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.ChangeNeedsRestart, vm.Name, taken)
	}
	return nil
}

// runningSpec returns the spec of the guest that the host of a VM has reported, or nil if no guest runs.
func (s *State) runningSpec(vm *logv1.VM) *blixardv1.VMSpec {
	if record.HasEnded(vm) || vm.Status.GetPhase() == logv1.Phase_PHASE_PENDING {
		return nil
	}

	running := vm.Status.GetSpecGeneration()
	if running == vm.SpecGeneration {
		return vm.Spec
	}
	for _, earlier := range s.History(vm.Name) {
		if earlier.SpecGeneration == running {
			return earlier.Spec
		}
	}
	return nil
}

// storeUpdated stores a VM with a new spec, and places it or adjusts its placement.
func (tx *tx) storeUpdated(vm *logv1.VM) {
	tx.recordShares(vm)
	if vm.Placement == nil {
		tx.choosePrebuildHosts(vm) // the VM may stay unplaced for long, and prebuilt runners are outdated now
		if record.NeedsHost(vm) {
			tx.placeVM(vm)
		} else {
			tx.putRecord(vmKey(vm.Name), vm)
		}
		return
	}

	tx.resizePlacement(vm, clone(vm.Placement))
	node := tx.reaccount(vm)
	tx.bindVolumes(vm, node)
	tx.setTargetLease(vm, vm.Placement, node)
	tx.choosePrebuildHosts(vm)
	tx.putAssignment(vm, node)
}

// resizePlacement sets the resources of the VM's placement to those of its spec. While an older spec
// may be running, atLeast is the placement to cover too.
func (s *State) resizePlacement(vm *logv1.VM, atLeast *logv1.Placement) {
	n := s.specNeed(vm.Spec)
	p := vm.Placement
	p.Vcpus = max(vm.Spec.Vcpus, atLeast.GetVcpus())
	p.MemoryMib = max(n.MemoryMiB, atLeast.GetMemoryMib())
	p.DiskMib = max(n.DiskMiB, atLeast.GetDiskMib())
	p.Devices = record.DevicesForSpec(vm)
	if atLeast != nil {
		p.Devices = s.allocateDevices(vm.Spec, s.Node(p.NodeId), atLeast.Devices)
	}

	p.Ports = record.UnionPorts(record.HostPorts(vm.Spec), atLeast.GetPorts())
	if vm.Deallocated {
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
	ignoreAvailability(h)

	n := s.specNeed(spec)
	if vm.Deallocated {
		n.DiskMiB = record.KeptDiskMiB(spec, n.DiskMiB)
	}
	updated := logv1.Shallow(vm)
	updated.Spec = spec
	s.addVolumeNeeds(&n, updated, false)
	s.fillPortsAndDevices(h, n, vm.Uid)
	if vm.Deallocated { // admitStart decides about these
		h.Used.MilliCPU = 0
		h.Used.MemoryMiB = 0
		h.Taken = nil
	}
	h.CutOff = slices.DeleteFunc(h.CutOff, func(name string) bool { return slices.Contains(s.specNeed(vm.Spec).Networks, name) })

	var why []string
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
	if vm.Runner != nil || !vmspec.NixBuilt(vm.Spec) {
		return nil
	}
	hasRunOnHost := vm.Placement != nil && vm.GetStatus().GetSpecGeneration() == vm.SpecGeneration
	if hasRunOnHost {
		return nil
	}

	for _, g := range slices.Backward(s.History(vm.Name)) {
		if g.Runner != nil && s.hasVolumesOf(vm, g.Spec) && s.checkNoImageIsHidden(vm, g.Spec) == nil {
			return g
		}
	}
	return nil
}
