package cluster

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/mark"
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
	if resp := tx.checkCreateVM(op); resp != nil {
		return resp
	}
	if err := vmspec.CheckBackupHasData(op.Name, op.Spec); err != nil {
		return &logv1.Response{Error: err}
	}
	if resp := tx.checkImageNames(op.Name, op.Spec, nil); resp != nil {
		return resp
	}

	unnamed := unnamedVolumes{tx: tx, vmName: op.Name}
	spec, resp := tx.resolveImages(op.Spec, nil, &unnamed)
	if resp != nil {
		return resp
	}
	mayLackImages := op.ValidateOnly && op.BeforeUpload
	if resp := tx.checkImages(spec); resp != nil && !mayLackImages {
		return resp
	}

	// These steps change only vm, and store nothing. So a refusal leaves the state as it is.
	vm := tx.newVMRecord(op, spec, from)
	vm.WrittenSpec = op.Spec
	if resp := tx.attachInterfaces(vm, tx.projectAfter(vm), tx.cmd.Credential); resp != nil {
		return resp
	}
	vm.SpecRevision = tx.index
	if resp := addReusedOriginals(vm, op.ReuseOriginals); resp != nil {
		return resp
	}
	volumes, resp := tx.planVolumesOfNewVM(vm, unnamed.created, op.TakeOver)
	if resp != nil {
		return resp
	}
	if op.ValidateOnly {
		return vmResponse(vm)
	}

	tx.storeVolumeCopyCounts(vm, volumes.edits, volumes.created)
	if vm.TakeOver != "" {
		tx.bindVolumesTo(vm, vm.ShareNodeId)
	}
	tx.keepVolumes(vm)

	vm.Pins = tx.pinsFor(vm.Spec)
	if from != nil {
		inheritBuild(vm, tx.Snapshot(from.Name))
		vm.DesiredContainers = desiredContainersFor(vm.Spec, tx.Snapshot(from.Name).DesiredContainers, nil)
	}
	tx.storeNewVM(vm)
	return vmResponse(vm)
}

// checkCreateVM refuses a request whose name is taken, or whose spec is invalid as its user wrote it.
func (s *State) checkCreateVM(op *logv1.CreateVMOp) *logv1.Response {
	if err := vmspec.ValidateVM(op.Name, op.Spec); err != nil {
		return &logv1.Response{Error: err}
	}
	if resp := cmp.Or(checkStoppedContainers(op.Spec, op.StoppedContainers), checkAwaitClient(op.Spec, op.AwaitClient)); resp != nil {
		return resp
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
	if err := s.SecretView().CheckSpec(op.Spec); err != nil {
		return &logv1.Response{Error: err}
	}
	return nil
}

// newVMRecord returns the VM of a request, still without addresses and volumes. spec is op.Spec with its container image resolved.
func (tx *tx) newVMRecord(op *logv1.CreateVMOp, spec *blixardv1.VMSpec, from *logv1.RestoreFrom) *logv1.VM {
	vm := &logv1.VM{
		Name:           op.Name,
		Uid:            tx.uidOfEntry(),
		Project:        tx.projectOfNewVM(from),
		Spec:           tx.withDefaults(spec),
		SpecGeneration: 1,
		Run:            !op.Stopped,
		RunGeneration:  1,
		Deallocated:    op.Stopped,
		CreateTime:     tx.wallTime(),
		Revision:       tx.index,
		Restore:        from,
		ShareNodeId:    op.ShareNodeId,
		PowerRequest:   record.NewPowerRequest(nil, tx.index, nil, op.AwaitClient),

		DesiredContainers: desiredContainersFor(spec, nil, op.StoppedContainers),
	}

	// Without this revision, recordUserChange would store the VM a second time only to set it.
	isUsersOwnRequest := tx.cmd.GetRequestId() != "" && tx.cmd.GetCreateVm() == op
	if isUsersOwnRequest {
		vm.ChangeRevision = tx.index
	}
	return vm
}

// volumesOfNewVM is what the creation of a VM must store besides the VM.
type volumesOfNewVM struct {
	created []*logv1.ClusterVolume
	edits   []*copies.Edit
}

// planVolumesOfNewVM lets vm hold its volumes, and returns the new ones and their copies, or a refusal. ofImage
// has its new unnamed volumes, and takeOver may be nil.
func (tx *tx) planVolumesOfNewVM(vm *logv1.VM, ofImage []*logv1.ClusterVolume, takeOver *logv1.TakeOver) (volumesOfNewVM, *logv1.Response) {
	startsFromExistingData := vm.Restore != nil || takeOver != nil
	if !startsFromExistingData && !tx.allowsEphemeralDisks(vm) {
		vm.Spec.Copies = tx.defaultCopyCount(vm.Spec)
	}

	own := tx.newOwnVolumes(vm, nil)
	cloned, resp := tx.planCloneVolumes(vm, own)
	if resp != nil {
		return volumesOfNewVM{}, resp
	}
	created := slices.Concat(ofImage, cloned, own)
	if resp := tx.holdVolumes(vm, created...); resp != nil {
		return volumesOfNewVM{}, resp
	}

	edits, resp := tx.planVolumeCopyCounts(vm, nil, created)
	if resp != nil {
		return volumesOfNewVM{}, resp
	}
	if resp := tx.planTakeOver(vm, own, takeOver); resp != nil {
		return volumesOfNewVM{}, resp
	}
	if resp := cmp.Or(tx.planImportsOfNewVM(vm, own), tx.checkOriginals(vm, nil)); resp != nil {
		return volumesOfNewVM{}, resp
	}
	return volumesOfNewVM{created: created, edits: edits}, nil
}

// storeNewVM stores a VM whose volumes are stored already, and places it if it is to run.
func (tx *tx) storeNewVM(vm *logv1.VM) {
	tx.subjectVM = vm
	record.DedupeSource(vm)
	tx.addReferences(record.InputArtifacts(vm.Spec, vm.Pins), +1)

	if vm.Run {
		tx.placeVM(vm)
		return
	}
	tx.setPhase(vm, logv1.Phase_PHASE_STOPPED, vocab.Created, text.NotStartedYet.With())
	tx.putRecord(vmKey(vm.Name), vm)
}

// minRenewalsPerLease is how many intervals between renewals a lease must last at least.
const minRenewalsPerLease = 3

// checkLeaseLength refuses a spec whose own lease is outside the limits of the settings.
func (s *State) checkLeaseLength(spec *blixardv1.VMSpec) *logv1.Response {
	leaseMs := spec.LeaseMs()
	if leaseMs == 0 { // the spec has no lease of its own
		return nil
	}

	renewMs := s.meta.Settings.GetRenewMs()
	minMs := minRenewalsPerLease * renewMs
	maxMs := s.meta.Settings.GetMaxVmLeaseMs()
	switch {
	case leaseMs < minMs:
		return refuse(logv1.ErrorCode_ERROR_CODE_INVALID, text.LeaseTooShort, leaseMs, renewMs, minMs)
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
	if bootspec.IsPod(spec) {
		spec.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_ALWAYS
		spec.StopGrace = cmp.Or(spec.StopGrace, blixardv1.Milliseconds(vmspec.DefaultStopGraceMs))
	}
	vmspec.EditContainers(spec, s.completeContainer)
	vmspec.CompleteMachine(spec)

	// on_host_loss stays unset, because its default depends on the VM's disks at the time of the loss
	// (vmspec.WaitsForHost).
	return spec
}

// completeContainer fills in the defaults that each container of a VM has for itself.
func (s *State) completeContainer(container bootspec.Container) {
	spec := container.Spec
	spec.RestartPolicy = cmp.Or(spec.RestartPolicy, blixardv1.RestartPolicy_RESTART_POLICY_ALWAYS)
	spec.StopGrace = cmp.Or(spec.StopGrace, blixardv1.Milliseconds(vmspec.DefaultStopGraceMs))
	vmspec.SetHealthDefaults(spec)

	for _, disk := range spec.GetBoot().GetDisks() {
		if disk.SizeMiB() == 0 && disk.Source != nil {
			disk.SizeBytes = s.sourceDiskMiB(disk) * blixardv1.MiB
		}
	}
	for _, mount := range spec.GetVolumes() {
		mount.Disk = vmspec.DiskOf(mount)
	}

	// vmspec.Resolve has given a container its default interface, if it gets one.
	if container.PodEntry == nil || len(spec.Interfaces) > 0 {
		vmspec.CompleteInterfaces(spec, s.mayHaveRoot)
	}
}

func noVM(name string) *logv1.Response {
	return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.VMNotFound, name)
}

// deleteVM requests the removal of a VM. The record stays as long as an instance may run.
func (tx *tx) deleteVM(op *logv1.DeleteVMOp) *logv1.Response {
	return tx.deleteVMAs(tx.cmd.GetPrincipal(), record.RequestedCause(op.Purge), op)
}

// deleteVMAs is deleteVM for a principal that need not be that of the entry.
func (tx *tx) deleteVMAs(principal string, cause logv1.DeletionCause, op *logv1.DeleteVMOp) *logv1.Response {
	vm := tx.VM(op.Name)
	if vm == nil {
		return noVM(op.Name)
	}
	if op.Uid != "" && op.Uid != vm.Uid {
		mark.Reach("vms: a deletion names an earlier VM with the same name")
		return noVM(op.Name)
	}

	// A repeated request can only add the volumes to the deletion, or skip the trash. If it adds them, its own cause counts,
	// because an earlier purge did not mean them.
	if vm.Deleting {
		addsVolumes := op.Volumes && !vm.DeleteVolumes
		purgesAll := op.Purge && (op.Volumes || !vm.DeleteVolumes)
		if addsVolumes || purgesAll {
			vm = copyVM(vm)
			vm.DeleteVolumes = op.Volumes
			vm.DeletionCause = cause
			tx.putRecord(vmKey(vm.Name), vm)
		}
		return vmResponse(vm)
	}

	vm = copyVM(vm)
	vm.DeletedBy = principal
	vm.DeletionCause = cause
	tx.markVMDeleting(vm, op)
	if record.IsMigrating(vm) {
		mark.Reach("migrations: a VM is deleted while it moves")
		tx.abortMigration(vm, text.WasDeleted.With())
	}

	if vm.Placement == nil {
		tx.putRecord(vmKey(vm.Name), vm)

		// The other host of a migration must report its removal too, and then the record is dropped.
		if vm.GetMigration().GetOther() == nil {
			tx.dropVM(vm)
		}
		return vmResponse(vm)
	}

	// A fence has ended the instance, so there is no report to wait for.
	node := copyNode(tx.Node(vm.Placement.NodeId))
	if tx.isFencedFor(node, vm) {
		mark.Reach("vms: a VM is deleted on a fenced host")
		tx.putRecord(vmKey(vm.Name), vm)
		tx.releasePlacement(vm, node, text.DeletedHostGone.With())
		tx.putRecord(nodeKey(node.Id), node)
		return vmResponse(vm)
	}

	// Without a fence the VM may still run, so it keeps its placement until the host reports the removal.
	tx.putRecord(vmKey(vm.Name), vm)
	return vmResponse(vm)
}

// markVMDeleting records a request for deletion in vm. The VM keeps its volumes and addresses, because it may still run.
func (tx *tx) markVMDeleting(vm *logv1.VM, op *logv1.DeleteVMOp) {
	const awaitClient = false

	vm.Deleting = true
	vm.Run = false
	vm.DeleteVolumes = op.Volumes
	vm.KeepDisks = op.KeepDisks
	vm.PowerRequest = record.NewPowerRequest(vm, tx.index, op.StopGraceMs, awaitClient)
	tx.setPhase(vm, logv1.Phase_PHASE_DELETING, vocab.Deleting, text.DeletedByUser.With())
}

// dropVM deletes the record of a VM that has no placement, and releases its artifacts and volumes.
func (tx *tx) dropVM(vm *logv1.VM) {
	tx.addReferences(record.InputArtifacts(vm.Spec, vm.Pins), -1)
	tx.addReferences(bootspec.KernelFiles(vm.FallbackKernel), -1)
	tx.setHistory(vm.Name, nil)

	// The record goes first, because a volume is deleted only if no VM holds it.
	tx.deleteRecord(vmKey(vm.Name))
	tx.deleteRecord(hostKeyPrefix + vm.Name)
	tx.freeVolumes(vm)

	tx.addTombstone(&logv1.Removed{
		Kind:     logv1.Kind_KIND_VM,
		Uid:      vm.Uid,
		Name:     vm.Name,
		ExitCode: record.FinalExitCode(vm),
	})

	message := text.VMDeleted.With()
	if vm.KeepDisks {
		message = text.VMDeletedDisksKept.With()
	}
	tx.eventBy(vm.DeletedBy, vocab.EventVMDeleted, vm.Name, vm.Uid, "", message)
}

// describeDeletion returns what the deletion of a VM is waiting for.
func (s *State) describeDeletion(vm *logv1.VM) string {
	awaitedHost := vm.GetPlacement().GetNodeId()
	if awaitedHost == 0 {
		awaitedHost = vm.GetMigration().GetOther().GetNodeId()
	}

	node := s.Node(awaitedHost)
	if node == nil {
		return text.GoneInAMoment.With()
	}
	if isUnresponsive(node) {
		return text.DeletionWaitsForHost.With(node.Name)
	}
	return text.HostIsStoppingIt.With(node.Name)
}

// powerVM starts, stops or restarts a VM, or one container of a pod.
func (tx *tx) powerVM(op *logv1.PowerOp) *logv1.Response {
	vm := tx.VM(op.Name)
	if vm == nil {
		return noVM(op.Name)
	}
	if op.Restart && !op.Run {
		return &logv1.Response{Error: text.Invalid("restart", text.RestartWithoutRun)}
	}
	if err := record.CheckContainer(vm, op.Container); err != nil {
		return &logv1.Response{Error: err}
	}
	if resp := checkAwaitClient(vm.Spec, op.AwaitClient); resp != nil {
		return resp
	}

	var requests vmRequests
	if op.Run {
		requests |= toStart
	}
	if op.Container != "" {
		requests |= toPowerContainer
	}
	if refusal := tx.checkNotBusy(vm, requests); refusal != nil {
		return refusal
	}
	if vm.Deleting { // the deletion stops it
		return vmResponse(vm)
	}

	desiredContainers, ofVM := tx.splitPower(vm, op)
	if ofVM == nil || !tx.isPowerChange(vm, ofVM) {
		return tx.setDesiredContainers(vm, desiredContainers, op)
	}

	vm = copyVM(vm)
	vm.DesiredContainers = desiredContainers
	return tx.changePower(vm, ofVM)
}

// changePower stores a copy of a VM with the request to start, stop or restart, or returns a refusal.
func (tx *tx) changePower(vm *logv1.VM, op *logv1.PowerOp) *logv1.Response {
	if op.Run {
		if resp := tx.admitStart(vm, tx.cmd.Credential); resp != nil {
			return resp
		}
		if resp := tx.renewDisks(vm, op.NewDisks); resp != nil {
			return resp
		}
		tx.giveUpLostShare(vm)
	}
	if !op.Run {
		tx.withdrawKernel(vm)
	}
	tx.recordPowerRequest(vm, op)
	if op.Run && !op.KeepKernel {
		tx.takeWantedKernel(vm)
	}

	// A stop or restart ends the guest on both hosts of a migration.
	if record.IsMigrating(vm) {
		mark.Reach("migrations: a VM is stopped or restarted while it moves")
		why := text.WasStopped
		if op.Run {
			why = text.WasRestarted
		}
		tx.abortMigration(vm, why.With())
	}

	switch {
	case vm.Placement != nil:
		tx.putVMAndHost(vm, tx.reaccount(vm))
	case op.Run:
		tx.placeVM(vm)
	default:
		tx.stopUnplacedVM(vm)
	}
	return vmResponse(vm)
}

// isPowerChange reports whether a request asks for anything that is not requested already.
func (s *State) isPowerChange(vm *logv1.VM, op *logv1.PowerOp) bool {
	if vm.Run != op.Run || op.Restart {
		return true
	}

	// A second stop may change the grace period of the first.
	if !op.Run {
		return op.StopGraceMs != nil
	}

	// Run stays set when a guest exits or can't start, so a second start may be a new attempt.
	concernsDisks := len(op.NewDisks) > 0 || len(s.MissingDisks(vm)) > 0
	return record.HasEnded(vm) || concernsDisks
}

// recordPowerRequest records a start, a stop or a restart in vm, and adds its event. The caller must store the modified vm.
func (tx *tx) recordPowerRequest(vm *logv1.VM, op *logv1.PowerOp) {
	vm.PowerRequest = record.NewPowerRequest(vm, tx.index, op.StopGraceMs, op.AwaitClient)
	vm.Run = op.Run
	tx.addPowerEvent(vm, op)

	// The pause and the pending revert belong to the run that ends. A clone has nothing but its snapshot to start from.
	endsRun := !op.Run || op.Restart
	if endsRun {
		vm.Paused = false
		if !vm.Restore.GetClone() {
			mark.ReachIf(vm.Restore != nil, "snapshots: a VM is stopped or restarted during a revert")
			vm.Restore = nil
		}
	}

	// The mark tells the present start from the one that results from this restart.
	if op.Restart {
		vm.RestartMark = &logv1.RestartMark{
			Incarnation: vm.GetPlacement().GetIncarnation().GetIndex(),
			Attempt:     vm.GetStatus().GetAttempt(),
			Revision:    tx.index,
		}
	}

	if !op.Run {
		return
	}
	vm.RunGeneration++
	vm.HostLoss = nil
	vm.StartFailures = nil

	// A client that waits for this start must not see the old exit.
	if record.HasEnded(vm) && !vm.Placement.GetHeld() {
		tx.setPhase(vm, logv1.Phase_PHASE_PENDING, vocab.StartAsked, text.StartRequested.With())
	}
}

// stopUnplacedVM stores a VM as stopped at once, because it has no host that could report the stop.
func (tx *tx) stopUnplacedVM(vm *logv1.VM) {
	if record.IsMigratingOffline(vm) {
		tx.endOffline(vm, nil)
	}

	vm.Deallocated = true
	tx.setPhase(vm, logv1.Phase_PHASE_STOPPED, vocab.Stopped, text.StoppedBeforePlaced.With())
	tx.putRecord(vmKey(vm.Name), vm)
}

func (tx *tx) addPowerEvent(vm *logv1.VM, op *logv1.PowerOp) {
	add := func(kind vocab.EventType, ofVM, ofContainer *text.Template) {
		message := ofVM.With()
		if op.Container != "" {
			message = ofContainer.With(op.Container)
		}
		tx.addEvent(kind, vm.Name, vm.GetPlacement().GetNode(), message)
	}

	switch {
	case op.Restart:
		add(vocab.EventVMRestartRequested, text.VMRestartRequested, text.ContainerRestartRequested)
	case op.Run:
		add(vocab.EventVMStartRequested, text.VMStartRequested, text.ContainerStartRequested)
	default:
		add(vocab.EventVMStopRequested, text.VMStopRequested, text.ContainerStopRequested)
	}
}

// setPhase sets the phase, reason and message of vm, which the caller stores.
func (tx *tx) setPhase(vm *logv1.VM, phase logv1.Phase, reason vocab.VMReason, message string) {
	// copyVM shares the status with the stored record.
	status := &logv1.VMStatus{}
	if vm.Status != nil {
		status = clone(vm.Status)
	}

	status.Phase = phase
	status.Reason = string(reason)
	status.Message = message
	status.ChangeTime = tx.wallTime()
	vm.Status = status
}
