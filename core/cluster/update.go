package cluster

import (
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
	"github.com/blixard/blixard/vmm/hypervisor"
	"github.com/blixard/blixard/vmm/mark"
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
	if err := vmspec.CheckBackupHasData(op.Name, op.Spec); err != nil {
		return &logv1.Response{Error: err}
	}
	if resp := checkUnchanged(vm, op.Uid, op.SpecGeneration); resp != nil {
		return resp
	}
	if resp := tx.checkLeaseLength(op.Spec); resp != nil {
		return resp
	}
	if resp := checkStoppedContainers(op.Spec, op.StoppedContainers); resp != nil {
		return resp
	}

	if op.Switch && !op.Restart {
		return &logv1.Response{Error: text.Invalid("switch", text.SwitchWithoutRestart)}
	}

	unnamed := unnamedVolumes{tx: tx, vmName: vm.Name, vmUID: vm.Uid}
	next, resp := tx.generationOfUpdate(vm, op, &unnamed)
	if resp != nil {
		return resp
	}

	restarts := op.Restart || restartsOnUpdate(next.Spec)
	return tx.replaceSpec(vm, next, change{
		event:        vocab.EventVMUpdated,
		validateOnly: op.ValidateOnly,
		restart:      restarts,
		takesKernel:  restarts,
		switches:     op.Switch,
		volumes:      unnamed.created,
		stopped:      op.StoppedContainers,
		reuse:        op.ReuseOriginals,
	})
}

// generationOfUpdate returns the generation that an update gives a VM, with its image and defaults, or a refusal.
func (tx *tx) generationOfUpdate(vm *logv1.VM, op *logv1.UpdateVMOp, unnamed *unnamedVolumes) (*logv1.Generation, *logv1.Response) {
	if resp := tx.checkImageNames(op.Name, op.Spec, vm); resp != nil {
		return nil, resp
	}
	spec, resp := tx.resolveImages(op.Spec, op, unnamed)
	if resp != nil {
		return nil, resp
	}
	if resp := tx.checkImages(spec); resp != nil {
		return nil, resp
	}

	// The VM keeps its build unless the inputs change. Otherwise each update would also apply the cluster's newer pins.
	next := &logv1.Generation{Spec: tx.withDefaults(spec), WrittenSpec: op.Spec, Pins: vm.Pins, Runner: vm.Runner}
	if !vmspec.SameBuild(vm.Spec, next.Spec) {
		next.Pins = tx.pinsFor(next.Spec)
		next.Runner = nil
	}

	if err := vmspec.CheckDisksKept(vm.Spec, next.Spec); err != nil {
		return nil, &logv1.Response{Error: err}
	}
	return next, nil
}

func restartsOnUpdate(spec *blixardv1.VMSpec) bool {
	return spec.OnUpdate == blixardv1.OnUpdate_ON_UPDATE_RESTART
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

// rollbackVM makes an earlier spec of a VM the newest one again.
func (tx *tx) rollbackVM(op *logv1.RollbackVMOp) *logv1.Response {
	vm, resp := tx.updatableVM(op.Name)
	if resp != nil {
		return resp
	}
	history := tx.History(op.Name)
	next, resp := rollbackTarget(history, op)
	if resp != nil {
		return resp
	}

	next = vmspec.WithDataPoliciesOf(next, vm)
	next = tx.withoutOutdatedReplace(next, vm)
	if err := vmspec.CheckNoDiskShrinks(vm.Spec, next.Spec); err != nil {
		return &logv1.Response{Error: err}
	}
	if resp := tx.checkLeaseLength(next.Spec); resp != nil { // the settings may have changed since
		return resp
	}

	// The next report of the host would delete the VM with its disks.
	becomesTemporary := next.Spec.DeleteAfterEnd && !vm.Spec.DeleteAfterEnd
	if becomesTemporary && (!vm.Run || record.HasFinished(vm)) {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.RollbackWouldDelete, vm.Name)
	}

	// A rollback takes no disk from a VM, but the disks that were added since may not suit the earlier spec.
	withAddedDisks := vmspec.WithAddedDisks(next, vm)
	if withAddedDisks != next {
		if err := vmspec.ValidateVM(op.Name, withAddedDisks.Spec); err != nil {
			return &logv1.Response{Error: err}
		}
		next = withAddedDisks
	}

	// The earlier spec must get its data back, and no empty disk or directory in its place.
	for _, disk := range vmspec.OwnDisks(next.Spec) {
		if tx.ownVolume(vm, disk.Name) == nil {
			mark.Reach("volumes: a rollback needs a disk that is gone")
			return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.RollbackWithoutDisk, vm.Name, disk.Name)
		}
	}
	if resp := tx.checkEarlierShares(vm, next); resp != nil {
		return resp
	}

	next = tx.imageChange(vm).Rollback(next)
	return tx.replaceSpec(vm, next, change{
		event:   vocab.EventVMRolledBack,
		restart: op.Restart || restartsOnUpdate(next.Spec),
		reuse:   op.ReuseOriginals,
	})
}

// rollbackTarget returns the generation that a rollback names, or a refusal. The default is the newest one of the history.
func rollbackTarget(history []*logv1.Generation, op *logv1.RollbackVMOp) (*logv1.Generation, *logv1.Response) {
	if len(history) == 0 {
		return nil, refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.NoEarlierSpec, op.Name)
	}
	if op.SpecGeneration == 0 {
		return history[len(history)-1], nil
	}

	target := generationNumbered(history, op.SpecGeneration)
	if target == nil {
		return nil, refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.GenerationNotFound, op.Name, op.SpecGeneration)
	}
	return target, nil
}

// generationNumbered returns the generation of a history that has a number, or nil.
func generationNumbered(history []*logv1.Generation, number uint32) *logv1.Generation {
	for _, generation := range history {
		if generation.SpecGeneration == number {
			return generation
		}
	}
	return nil
}

// buildVM changes on how many other hosts a VM is prebuilt. With op.Refresh, it builds the VM again from the latest inputs.
func (tx *tx) buildVM(op *logv1.BuildVMOp) *logv1.Response {
	vm, resp := tx.updatableVM(op.Name)
	if resp != nil {
		return resp
	}
	if !vmspec.NixBuilt(vm.Spec) {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.NotBuiltByNix, op.Name)
	}

	changesPrebuild := op.Prebuild != nil && vm.Spec.Prebuild != *op.Prebuild
	if changesPrebuild {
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
		vm.PreparedNodes = tx.standbysFor(vm) // for the answer
		tx.putRecord(vmKey(vm.Name), vm)
		return vmResponse(vm)
	}

	if vm.Spec.GetFlake() != nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.FlakeNotRefreshed, op.Name)
	}

	// The next generation has the same spec, but the current pins and no runner.
	next := &logv1.Generation{Spec: vm.Spec, WrittenSpec: vm.WrittenSpec, Pins: tx.pinsFor(vm.Spec)}
	return tx.replaceSpec(vm, next, change{
		event:   vocab.EventVMRefreshed,
		fresh:   true,
		restart: op.Restart || restartsOnUpdate(vm.Spec),
	})
}

// updatableVM returns the VM with a name, and a refusal if its spec can't change now.
func (s *State) updatableVM(name string) (*logv1.VM, *logv1.Response) {
	vm := s.VM(name)
	if vm == nil {
		return nil, noVM(name)
	}
	mark.ReachIf(vm.Restore != nil, "snapshots: a VM is changed while it starts from a snapshot")
	return vm, s.checkNotBusy(vm, toUpdate)
}

// change holds the options of replaceSpec.
type change struct {
	event         vocab.EventType
	validateOnly  bool                   // return the result, and store nothing
	fresh         bool                   // build again, even if the same inputs were built before
	otherRunner   bool                   // the next generation has another runner, even if its spec is the same
	restart       bool                   // restart the VM as soon as the next spec is built
	switches      bool                   // with restart: a running guest activates the next spec instead
	takesKernel   bool                   // with restart: the VM gets the current kernel, and not that of the next spec
	volumes       []*logv1.ClusterVolume // of the next spec, and not stored yet
	restore       *logv1.RestoreFrom     // the snapshot from which the next spec starts, or nil
	stopped       []string               // the added containers that wait for a start
	reuse         []string               // added to VM.reused_originals
	restoresDisks bool                   // the disks have the data of a backup of the next spec
}

// replaceSpec makes next the VM's new generation, and moves the old spec to the history. An
// identical spec creates no generation, unless the VM gets another runner.
func (tx *tx) replaceSpec(old *logv1.VM, next *logv1.Generation, options change) *logv1.Response {
	// A spec without a number of copies inherits the VM's, but that number may not suit the new spec.
	spec := logv1.Shallow(next.Spec)
	if spec.Copies == 0 {
		spec.Copies = old.Spec.Copies
	}
	if spec.Copies > 1 {
		if err := vmspec.ValidateVM(old.Name, spec); err != nil {
			return &logv1.Response{Error: err}
		}
	}
	if err := tx.SecretView().CheckSpec(spec); err != nil {
		return &logv1.Response{Error: err}
	}

	isIdentical := vmspec.SameGeneration(old.Spec, spec) && logv1.Equal(old.Pins, next.Pins)
	getsOtherRunner := options.fresh || options.otherRunner || options.restore != nil
	if isIdentical && !getsOtherRunner {
		return tx.keepSpec(old, next, options)
	}

	vm := withGeneration(old, spec, next)
	vm.SpecRevision = tx.index
	vm.Fresh = options.fresh
	vm.RestartWhenBuilt = options.restart
	if options.restart || vmspec.ChangedContainer(old.Spec, spec) != "" {
		tx.rerunFinished(vm)
	}
	vm.DesiredContainers = desiredContainersFor(spec, vm.DesiredContainers, options.stopped)
	if options.restore != nil {
		tx.requestRestore(vm, options.restore)
	}

	// The user has given up the writes to the imported disk, so the guest must not continue with it.
	if returnsToOriginal(old, spec) {
		vm.RestartWhenBuilt = true
	}

	// These steps change only vm, and store nothing. So a refusal leaves the state as it is.
	if resp := tx.checkSpecSuitsVM(old, spec); resp != nil {
		return resp
	}
	created := append(options.volumes, tx.newOwnVolumes(vm, old)...)
	if resp := tx.claimResources(vm, created); resp != nil {
		return resp
	}
	edits, resp := tx.planVolumeCopyCounts(vm, old, created)
	if resp != nil {
		return resp
	}
	if resp := tx.planOriginals(vm, old, created, options); resp != nil {
		return resp
	}
	if resp := tx.requireRestart(vm, old); resp != nil {
		return resp
	}
	if resp := tx.chooseSwitch(vm, old, options); resp != nil {
		return resp
	}
	if options.validateOnly {
		return vmResponse(vm)
	}

	tx.storeVolumeCopyCounts(vm, edits, created)
	tx.settleDiskKinds(vm)
	tx.outdateRestoredOriginals(vm, old)
	tx.updateFallbackKernel(vm, old.Spec)
	tx.moveSpecToHistory(old, vm, next.SpecGeneration)
	tx.addEvent(options.event, vm.Name, vm.Placement.GetNode(), text.SpecGeneration.With(vm.SpecGeneration))
	if options.takesKernel {
		tx.takeWantedKernel(vm)
	}

	// An update for the next start cancels the restart that an earlier update still awaits.
	cancelsRestart := awaitsNewestSpec(old, old.Status.GetSpecGeneration()) && !vm.RestartWhenBuilt
	if cancelsRestart && options.event == vocab.EventVMUpdated && !record.AwaitsRequestedRestart(old) {
		tx.withdrawKernel(vm)
	}
	tx.storeUpdated(vm)
	tx.deleteAbandonedImports(vm, old)
	return vmResponse(vm)
}

// planOriginals sets the imports that an updated VM begins and the outdated paths that it may use, or returns a refusal.
func (s *State) planOriginals(vm, old *logv1.VM, created []*logv1.ClusterVolume, options change) *logv1.Response {
	vm.ReusedOriginals = s.reusedOriginalsInUse(old)
	if resp := addReusedOriginals(vm, options.reuse); resp != nil {
		return resp
	}

	restoresDisks := options.restoresDisks || options.restore != nil
	if resp := s.planImports(vm, old, created, restoresDisks); resp != nil {
		return resp
	}
	if resp := s.checkOriginals(vm, old); resp != nil {
		return resp
	}
	if restoresDisks { // the user has asked for other data
		return nil
	}
	return s.checkDataNotReplaced(vm, old)
}

// checkSpecSuitsVM refuses a spec that conflicts with the existing disks of a VM, or with its host.
func (s *State) checkSpecSuitsVM(vm *logv1.VM, spec *blixardv1.VMSpec) *logv1.Response {
	if resp := s.checkReplaceSuitsDisks(vm, spec); resp != nil {
		return resp
	}
	if resp := s.checkEarlierDisks(vm, spec); resp != nil {
		return resp
	}
	if resp := s.checkScratchIsNew(vm, spec); resp != nil {
		return resp
	}
	if resp := s.checkNoImageIsHidden(vm, spec); resp != nil {
		return resp
	}
	return s.checkPlacedUpdate(vm, spec)
}

// moveSpecToHistory stores the spec of old as an earlier one of vm. restored is the generation that a rollback takes from
// the history, or 0.
func (tx *tx) moveSpecToHistory(old, vm *logv1.VM, restored uint32) {
	// Add references before removing any, so that an artifact that stays in use never counts as unused.
	tx.addReferences(record.InputArtifacts(vm.Spec, vm.Pins), +1)
	history := record.NextHistory(tx.History(vm.Name), old, restored, tx.retention.Generations, tx.wallTime())
	tx.setHistory(vm.Name, history)
	tx.addReferences(record.InputArtifacts(old.Spec, old.Pins), -1)
}

// keepSpec answers an update that needs no generation: see vmspec.SameGeneration. The update may still request a
// pending restart.
func (tx *tx) keepSpec(old *logv1.VM, next *logv1.Generation, options change) *logv1.Response {
	vm := clone(old)
	vm.Spec.OnHostLoss = next.Spec.OnHostLoss
	vm.Spec.StartAfter = next.Spec.StartAfter
	concernsHost := !logv1.Equal(vm.Spec, old.Spec) // these two decide about the lease, and about the next start
	vm.Spec.Backup = next.Spec.Backup
	vm.Spec.BackupSystem = next.Spec.BackupSystem
	vm.Spec.BackupExclude = next.Spec.BackupExclude
	vm.WrittenSpec = next.WrittenSpec

	if resp := addReusedOriginals(vm, options.reuse); resp != nil {
		return resp
	}
	concernsHost = concernsHost || len(vm.ReusedOriginals) > len(old.ReusedOriginals)

	if vm.Spec.OnHostLoss != old.Spec.OnHostLoss {
		if resp := tx.checkSpecSuitsVM(old, vm.Spec); resp != nil {
			return resp
		}
		if resp := tx.checkRestoreAllows(vm); resp != nil {
			return resp
		}
	}

	requestsRestart := options.restart && old.Status.GetSpecGeneration() != old.SpecGeneration
	if requestsRestart {
		if resp := tx.chooseSwitch(vm, old, options); resp != nil {
			return resp
		}
	}
	if options.validateOnly {
		return vmResponse(vm)
	}

	if requestsRestart && !old.RestartWhenBuilt {
		vm.RestartWhenBuilt = true
		tx.rerunFinished(vm)
		if options.takesKernel {
			tx.takeWantedKernel(vm)
		}
	}
	if concernsHost {
		tx.settleDiskKinds(vm)
		tx.addEvent(options.event, vm.Name, vm.Placement.GetNode(), text.SpecGeneration.With(vm.SpecGeneration))
		tx.storeUpdated(vm)
		return vmResponse(vm)
	}
	if requestsRestart {
		tx.putRecord(vmKey(vm.Name), vm)
		return vmResponse(vm)
	}

	// The same spec may be written in another way, for example with an explicit default.
	if logv1.Equal(record.WrittenSpec(old), record.WrittenSpec(vm)) {
		return vmResponse(old)
	}
	tx.putRecord(vmKey(vm.Name), vm)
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

	// A run that has finished under the old restart policy continues, if the new policy would have restarted it.
	isNewPolicy := spec.RestartPolicy != old.Spec.RestartPolicy || spec.MaxRestarts != old.Spec.MaxRestarts
	if isNewPolicy && policyRestartsAfter(spec.RestartPolicy, vm.Status.GetPhase()) {
		vm.FinishedRun = 0
	}
	return vm
}

// policyRestartsAfter reports whether a restart policy restarts a VM that has ended in a phase.
func policyRestartsAfter(policy blixardv1.RestartPolicy, phase logv1.Phase) bool {
	if policy == blixardv1.RestartPolicy_RESTART_POLICY_ON_FAILURE {
		return phase == logv1.Phase_PHASE_FAILED
	}
	return policy == blixardv1.RestartPolicy_RESTART_POLICY_ALWAYS
}

// checkEarlierDisks refuses a spec that names the disk of an earlier spec again, unless that disk is where the VM is.
func (s *State) checkEarlierDisks(vm *logv1.VM, spec *blixardv1.VMSpec) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION

	host := s.hostOfVMOrItsData(vm)
	for _, disk := range vmspec.OwnDisks(spec) {
		volume := s.ownVolume(vm, disk.Name)
		isOfEarlierSpec := volume != nil && !bootspec.HasOwnDisk(vm.Spec, disk.Name)
		if !isOfEarlierSpec {
			continue
		}

		// If nothing else ties the VM to a host, the first such disk does.
		if host == 0 {
			host = volume.NodeId
		}

		switch {
		case volume.IsDeleting():
			return refuse(code, text.VolumeDeleting, volume.Name)
		case isLost(volume), volume.GetLocating() != nil:
			return refuse(code, text.EarlierDiskLost, disk.Name, volume.Status.Message, volume.Name)
		case volume.NodeId != 0 && volume.NodeId != host:
			return refuse(code, text.EarlierDiskElsewhere, vm.Name, disk.Name, volume.Node, volume.Name)
		}
	}
	return nil
}

// hostOfVMOrItsData returns the host to which a VM is tied by a share, by its placement or by a volume, or 0.
func (s *State) hostOfVMOrItsData(vm *logv1.VM) uint64 {
	if record.IsTiedByShare(vm) {
		return vm.ShareNodeId
	}
	if host := vm.Placement.GetNodeId(); host != 0 {
		return host
	}

	for _, volume := range s.HeldVolumes(vm) {
		if volume.NodeId != 0 {
			return volume.NodeId
		}
	}
	return 0
}

// checkPlacedUpdate refuses a spec that a VM can't get on its present host.
func (s *State) checkPlacedUpdate(vm *logv1.VM, spec *blixardv1.VMSpec) *logv1.Response {
	node := s.Node(vm.Placement.GetNodeId())
	if node == nil {
		return nil
	}

	var requests vmRequests
	if len(spec.Volumes) > 0 || spec.Copies > 1 {
		requests |= toUseVolumes
	}
	hasLocalPath := placement.UnsharedPath(node, vmspec.DataPaths(spec, nil)) != ""
	if vmspec.WaitsForHost(spec) || hasLocalPath {
		mark.ReachIf(vm.Placement.Leaving, "drains: a leaving VM gets a spec that ties it to its host")
		requests |= toStayOnHost
	}
	if refusal := s.checkNotBusy(vm, requests); refusal != nil {
		return refusal
	}
	if refusal := s.checkUpdateFits(vm, node, spec); refusal != nil {
		return refusal
	}
	return checkHypervisorKept(vm, spec)
}

// checkHypervisorKept refuses a spec that needs another hypervisor than that of the VM's placement, which an update
// does not change. A VM that Nix builds brings its own.
func checkHypervisorKept(vm *logv1.VM, spec *blixardv1.VMSpec) *logv1.Response {
	placed := hypervisor.Get(vm.Placement.Hypervisor)
	if vmspec.NixBuilt(spec) || placed == nil {
		return nil
	}
	if slices.Contains(vmspec.Kinds(spec, vmspec.Wanted(spec)), placed) {
		return nil
	}
	return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.HypervisorChanged, vm.Name, placed.Name)
}

// claimResources gives an updated VM the addresses and the volumes of its spec, or returns a refusal.
func (tx *tx) claimResources(vm *logv1.VM, created []*logv1.ClusterVolume) *logv1.Response {
	if resp := tx.attachInterfaces(vm, tx.projectAfter(vm), tx.cmd.Credential); resp != nil {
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
// would keep those of two specs for a long time. The function may set vm.RestartWhenBuilt.
func (s *State) requireRestart(vm, old *logv1.VM) *logv1.Response {
	shouldRun := old.Run && !record.HasFinished(old)
	mayRunOnHost := old.Placement != nil && !old.Placement.Held
	if !shouldRun || !mayRunOnHost {
		return nil
	}
	if vm.RestartWhenBuilt {
		return nil
	}

	// An earlier update may have requested a restart that has not happened yet. This update must not cancel it.
	taken := vmspec.FirstRemovedResource(s.runningSpec(old), vm.Spec)
	awaitsRestart := awaitsNewestSpec(old, old.Status.GetSpecGeneration())
	hasNewRuns := bootspec.IsPod(old.Spec) // see rerunFinished
	if awaitsRestart && (taken != "" || hasNewRuns) {
		mark.Reach("vms: an update follows one whose restart is pending")
		vm.RestartWhenBuilt = true
		return nil
	}

	// The desired states of a pod are for its newest containers, so the old ones can't run for long.
	if changed := vmspec.ChangedContainer(old.Spec, vm.Spec); changed != "" {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.ContainerNeedsRestart, vm.Name, changed)
	}

	// The host may start the newest spec at any time, unless that is not built or is importing.
	if taken == "" && !awaitsNixBuild(old) && len(old.Importing) == 0 {
		taken = vmspec.FirstRemovedResource(old.Spec, vm.Spec)
	}
	if taken != "" {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.ChangeNeedsRestart, vm.Name, taken)
	}
	return nil
}

// chooseSwitch sets vm.SwitchFrom for an update, or refuses a switch that the running guest can't make. The host
// knows only the number of the spec that runs, so the specs are compared here.
func (s *State) chooseSwitch(vm, old *logv1.VM, options change) *logv1.Response {
	vm.SwitchFrom = 0
	running := s.runningSpec(old)
	if !options.switches || running == nil {
		return nil
	}

	if why := vmspec.WhyNoSwitch(running, vm.Spec); why != "" {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.CannotSwitch, vm.Name, why)
	}
	vm.SwitchFrom = old.Status.SpecGeneration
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
	return generationNumbered(s.History(vm.Name), running).GetSpec()
}

// storeUpdated stores a VM with a new spec, and places it or adjusts its placement.
func (tx *tx) storeUpdated(vm *logv1.VM) {
	tx.recordShares(vm)

	if vm.Placement == nil {
		if record.NeedsHost(vm) {
			tx.placeVM(vm)
		} else {
			tx.putRecord(vmKey(vm.Name), vm)
		}
		return
	}

	// The guest may still run with the old spec, so the placement must cover both.
	oldPlacement := clone(vm.Placement)
	tx.resizePlacement(vm, oldPlacement)
	node := tx.reaccount(vm)

	tx.bindVolumes(vm, node)
	tx.setTargetLease(vm, vm.Placement, node)
	tx.putVMAndHost(vm, node)
}

// resizePlacement sets the resources of the VM's placement to those of its spec. While an older spec
// may be running, atLeast is the placement to cover too.
func (s *State) resizePlacement(vm *logv1.VM, atLeast *logv1.Placement) {
	need := s.specNeed(vm.Spec)
	placed := vm.Placement
	record.SetResources(placed, need.Max(record.ResourcesOf(atLeast)))

	placed.Devices = record.DevicesForSpec(vm)
	if atLeast != nil {
		placed.Devices = s.allocateDevices(vm.Spec, s.Node(placed.NodeId), atLeast.Devices)
	}
	placed.Ports = record.UnionPorts(record.HostPorts(vm.Spec), atLeast.GetPorts())

	if vm.Deallocated {
		record.TrimReservation(vm)
	}
}

// checkUpdateFits returns a refusal if spec would not fit on the VM's host in place of the old one.
func (s *State) checkUpdateFits(vm *logv1.VM, node *logv1.Node, spec *blixardv1.VMSpec) *logv1.Response {
	need := s.needAfterUpdate(vm, spec)
	host := s.hostAsSeenByUpdate(vm, node, need)

	var reasons []string
	for _, obstacle := range schedule.Obstacles(nil, host, need) {
		reasons = append(reasons, obstacle.Text())
	}
	if len(reasons) == 0 {
		return nil
	}

	why := strings.Join(reasons, ", ")
	return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.UpdateDoesNotFit, node.Name, vm.Name, why)
}

// needAfterUpdate returns what a placed VM needs of its present host with another spec.
func (s *State) needAfterUpdate(vm *logv1.VM, spec *blixardv1.VMSpec) schedule.Requirements {
	need := s.specNeed(spec)
	if vm.Deallocated {
		need.DiskMiB = record.KeptDiskMiB(spec, need.DiskMiB)
	}

	const mayMove = false
	updated := logv1.Shallow(vm)
	updated.Spec = spec
	s.addVolumeNeeds(&need, updated, mayMove)
	return need
}

// hostAsSeenByUpdate returns the host of a VM for the scheduler, without the obstacles that don't concern an update.
func (s *State) hostAsSeenByUpdate(vm *logv1.VM, node *logv1.Node, need schedule.Requirements) *schedule.Host {
	host := placement.HostOf(node, s.vcpuOvercommit())
	ignoreAvailability(host)
	s.fillPortsAndDevices(host, need, vm.Uid)

	// The new spec takes the place of the old one, so the VM's own reservation counts as free.
	host.Used = host.Used.Sub(record.ResourcesOf(vm.Placement))

	// A deallocated VM has no vCPUs, memory or ports until admitStart checks them. So other VMs may use them now,
	// and the spec only has to fit the empty host.
	if vm.Deallocated {
		host.Used = host.Used.OnlyDisk()
		host.Taken = nil
	}

	// If the host is cut off from a network that the VM has already, the update makes nothing worse. So only
	// the networks that the update adds can be obstacles.
	isPresentNetwork := func(network string) bool { return slices.Contains(s.specNeed(vm.Spec).Networks, network) }
	host.CutOff = slices.DeleteFunc(host.CutOff, isPresentNetwork)
	return host
}

// History returns the specs that a VM had before, the newest last.
func (s *State) History(name string) []*logv1.Generation {
	return getRecord[*logv1.History](s, historyKey(name)).GetGenerations()
}

// setHistory replaces the earlier specs of a VM, and their references to artifacts.
func (tx *tx) setHistory(name string, history []*logv1.Generation) {
	before := tx.History(name)
	for _, generation := range history {
		tx.addReferences(record.InputArtifacts(generation.Spec, generation.Pins), +1)
	}

	if len(history) > 0 {
		tx.putRecord(historyKey(name), &logv1.History{Vm: name, Generations: history})
	} else {
		tx.deleteRecord(historyKey(name))
	}

	// This comes last, so that an artifact of both lists never counts as unused.
	for _, generation := range before {
		tx.addReferences(record.InputArtifacts(generation.Spec, generation.Pins), -1)
	}
}

// fallbackGeneration returns the generation that starts in place of a Nix spec that is not built, or nil. That is the
// newest earlier one that has a runner, and can start with the VM's volumes.
func (s *State) fallbackGeneration(vm *logv1.VM) *logv1.Generation {
	if !awaitsNixBuild(vm) {
		return nil
	}

	// A spec that has run on the VM's host is built, even before its runner is recorded.
	hasRunOnHost := vm.Placement != nil && vm.GetStatus().GetSpecGeneration() == vm.SpecGeneration
	if hasRunOnHost {
		return nil
	}
	return s.fallbackAmong(vm, s.History(vm.Name))
}

// fallbackAmong returns the newest generation of a history that is built and can start in place of the VM's spec, or nil.
func (s *State) fallbackAmong(vm *logv1.VM, history []*logv1.Generation) *logv1.Generation {
	tracked := pathsOfLastBuild(vm, history)
	for _, earlier := range slices.Backward(history) {
		if earlier.Runner == nil || !s.hasVolumesOf(vm, earlier.Spec) || !hasImportsOf(vm, earlier.Spec) {
			mark.ReachIf(earlier.Runner != nil, "nix: an earlier build can't start with the present volumes")
			continue
		}

		// Other paths don't keep the VM on their host, so a start might create them empty.
		if !containsPaths(tracked, vmspec.DataPaths(earlier.Spec, earlier.Runner)) {
			continue
		}
		if s.checkScratchIsNew(vm, earlier.Spec) != nil {
			continue
		}
		if s.checkNoImageIsHidden(vm, earlier.Spec) == nil && s.mayFallBackTo(vm, earlier) {
			return earlier
		}
	}
	return nil
}
