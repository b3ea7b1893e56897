package cluster

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/mark"
)

// A VM with containers always boots the kernel in its effective spec, so no unattended start needs a rule of its own. Only a
// user's request puts another kernel there. A start or a restart takes the current one, and a rollback, a revert or
// a restore the one of that time. The VM keeps the kernel that it had as its fallback, until the new one has booted:
//
//	spec: A ──► a user restarts ──► spec: B, fallback: A ──► the agent responds ──► spec: B
//	                                         ├─► the download, the start or the boot fails ──► spec: A, and an alert
//	                                         └─► a stop, or the loss of the host ────────────► spec: A
//
// A start changes the kernel in place. A new generation would push the user's specs out of the history, and a rollback
// would undo only the kernel. So hosts report the kernel of an instance beside its generation.

// kernelForContainer returns the kernel that a VM has already, or else the one for a new VM with a spec. The result is nil
// if the cluster has none. old is nil for a new VM.
func (s *State) kernelForContainer(spec *blixardv1.VMSpec, old *logv1.VM) *logv1.GuestKernel {
	if boot := old.GetSpec().GetBoot(); bootspec.HasPrograms(boot) {
		return bootspec.KernelOf(boot)
	}
	return s.storedKernel(spec.KernelVersion)
}

// checkKernelVersion refuses a spec that pins a VM to a version which it can't get. old is nil for a new VM.
func (s *State) checkKernelVersion(spec *blixardv1.VMSpec, old *logv1.VM) *logv1.Response {
	version := spec.KernelVersion
	if version == "" || version == old.GetSpec().GetKernelVersion() {
		return nil
	}

	// A clone has the pin and the files of its snapshot.
	bringsKernel := old == nil && !vmspec.NamesImages(spec)
	hasVersion := old != nil && s.kernelVersion(bootspec.KernelIDOf(old.Spec)) == version
	if bringsKernel || hasVersion || s.storedKernel(version) != nil {
		return nil
	}
	return refuseField("spec.kernel_version", text.GuestKernelNotFound, version)
}

// bootsClusterKernel reports whether the cluster chooses the kernel of a VM. The clone of a container has a plain spec, which names
// the files of such a kernel.
func (s *State) bootsClusterKernel(vm *logv1.VM) bool {
	if !bootspec.HasPrograms(vm.Spec.GetBoot()) {
		return false
	}
	return vmspec.NamesImages(vm.WrittenSpec) || s.kernelVersion(bootspec.KernelIDOf(vm.Spec)) != ""
}

// wantedKernel returns the kernel that a VM should get at a user's start, or nil if it keeps its own.
func (s *State) wantedKernel(vm *logv1.VM) *logv1.GuestKernel {
	if !s.bootsClusterKernel(vm) {
		return nil
	}

	pin := vm.Spec.KernelVersion
	if pin != "" && s.kernelVersion(bootspec.KernelIDOf(vm.Spec)) == pin {
		return nil
	}
	return s.storedKernel(pin)
}

// takeWantedKernel is the part of a user's start that concerns the kernel. The caller must store the modified vm.
func (tx *tx) takeWantedKernel(vm *logv1.VM) {
	// The memory of a snapshot fits only its own kernel.
	if vm.Restore != nil {
		return
	}

	kernel := tx.wantedKernel(vm)
	if kernel == nil || bootspec.KernelID(kernel) == bootspec.KernelIDOf(vm.Spec) {
		return
	}

	// The VM would stay down until a node with the files returns.
	if slices.ContainsFunc(bootspec.KernelFiles(kernel), tx.isUnavailable) {
		mark.Reach("kernels: a VM starts while no responding node has the current kernel")
		return
	}

	vm.KernelFailure = nil
	tx.switchKernel(vm, kernel)
	tx.addEvent(vocab.EventVMKernelChanged, vm.Name, vm.Placement.GetNode(), text.KernelTaken.With(kernel.Version))
}

// isUnavailable reports whether no responding node has a file.
func (s *State) isUnavailable(file *blixardv1.ImageRef) bool {
	responds := func(id uint64) bool { return record.Responds(s.Node(id)) }
	return !slices.ContainsFunc(s.Artifact(file.Digest).GetNodes(), responds)
}

// switchKernel puts a kernel into the newest spec of a VM, without a new generation. The caller must store the modified vm.
func (tx *tx) switchKernel(vm *logv1.VM, kernel *logv1.GuestKernel) {
	old := vm.Spec
	if !bootspec.HasPrograms(old.GetBoot()) || bootspec.KernelID(kernel) == bootspec.KernelIDOf(old) {
		return
	}

	image := vmspec.KernelImage(kernel)
	for _, disk := range image.Disks { // as in withDefaults
		disk.SizeBytes = tx.sourceDiskMiB(disk) * blixardv1.MiB
	}

	// References are added first, so that a file that stays in use never counts as unused.
	tx.addReferences(bootspec.KernelFiles(kernel), +1)
	vm.Spec = vmspec.WithKernelOf(old, image)
	vm.WrittenSpec = vmspec.WithKernelOf(vm.WrittenSpec, image)
	tx.updateFallbackKernel(vm, old)
	tx.addReferences(bootspec.KernelFiles(bootspec.KernelOf(old.GetBoot())), -1)
}

// updateFallbackKernel lets a VM keep the last kernel that has booted, after its spec has replaced old. The caller must
// store the modified vm.
func (tx *tx) updateFallbackKernel(vm *logv1.VM, old *blixardv1.VMSpec) {
	if bootspec.KernelIDOf(vm.Spec) == bootspec.KernelIDOf(old) {
		return
	}

	// A plain spec may gain or lose its program.
	if !bootspec.HasPrograms(old.GetBoot()) || !bootspec.HasPrograms(vm.Spec.GetBoot()) {
		tx.setFallbackKernel(vm, nil)
		return
	}

	mark.ReachIf(vm.FallbackKernel != nil, "kernels: a kernel is replaced before it has booted")
	fallback := cmp.Or(vm.FallbackKernel, bootspec.KernelOf(old.GetBoot()))
	if bootspec.KernelID(fallback) == bootspec.KernelIDOf(vm.Spec) {
		fallback = nil
	}
	tx.setFallbackKernel(vm, fallback)
}

func (tx *tx) setFallbackKernel(vm *logv1.VM, kernel *logv1.GuestKernel) {
	tx.addReferences(bootspec.KernelFiles(kernel), +1)
	tx.addReferences(bootspec.KernelFiles(vm.FallbackKernel), -1)
	vm.FallbackKernel = kernel
}

// withdrawKernel gives a VM its fallback, because the start that was to try the new kernel is cancelled or interrupted. The
// next start may be unattended, and must boot what has worked. The caller must store the modified vm.
func (tx *tx) withdrawKernel(vm *logv1.VM) {
	// The next start of a stopped VM is a user's, and the memory of a snapshot fits only its own kernel.
	if vm.FallbackKernel == nil || !vm.Run || vm.Restore != nil {
		return
	}

	tx.switchKernel(vm, vm.FallbackKernel)
	tx.addEvent(vocab.EventVMKernelChanged, vm.Name, vm.Placement.GetNode(), text.KernelWithdrawn.With())
}

// observeKernel ends the trial of a VM's new kernel if the observation has its result, and reports whether the VM returns to
// its fallback. status is the VM's next one. The caller must store the modified vm.
func (tx *tx) observeKernel(node *logv1.Node, vm *logv1.VM, observed *logv1.Observation, status *logv1.VMStatus) (fallsBack bool) {
	if isEndedByWithdrawnKernel(vm, observed, status) {
		vm.Placement.Starts++
		return true
	}
	if vm.FallbackKernel == nil && vm.KernelFailure == nil {
		return false
	}

	id := bootspec.KernelIDOf(vm.Spec)
	if observed.Kernel == id && observed.KernelBooted {
		tx.setFallbackKernel(vm, nil)
		if vm.KernelFailure.GetKernel() == id { // a rollback has brought it back
			vm.KernelFailure = nil
		}
		return false
	}

	// The host has not begun the start that the user has asked for, so it does that with the fallback.
	if why := whyKernelIsNotFetched(vm, observed); why != "" {
		tx.returnToFallback(node, vm, why, status)
		return true
	}

	// Each observation repeats the last failure, which may be from an earlier try of the same kernel.
	failure := status.LastFailure
	isNew := !logv1.Equal(failure, vm.Status.GetLastFailure())
	if !isNew || failure.GetUnbootedKernel() != id || vm.Restore != nil {
		return false
	}

	// The fallback fails too, so the new kernel was not the cause.
	if vm.FallbackKernel == nil {
		vm.KernelFailure = nil
		return false
	}

	// The start that the user has asked for is repeated, whatever the restart policy is.
	tx.returnToFallback(node, vm, failure.Message, status)
	vm.Placement.Starts++
	return true
}

// isEndedByWithdrawnKernel reports whether a VM would stay down because of a kernel that it no longer has. Its host may have
// begun the start before the assignment with the fallback arrived.
func isEndedByWithdrawnKernel(vm *logv1.VM, observed *logv1.Observation, status *logv1.VMStatus) bool {
	staysDown := vm.Run && observed.Finished
	awaitsOtherStart := vm.Restore != nil || vm.FallbackKernel != nil
	if !staysDown || awaitsOtherStart {
		return false
	}

	unbooted := status.LastFailure.GetUnbootedKernel()
	isNew := !logv1.Equal(status.LastFailure, vm.Status.GetLastFailure())
	return isNew && unbooted != "" && unbooted != bootspec.KernelIDOf(vm.Spec)
}

// whyKernelIsNotFetched returns the error of a host that can't get the files of a VM with a new kernel, or "".
func whyKernelIsNotFetched(vm *logv1.VM, observed *logv1.Observation) string {
	// The error names no kernel, so only a report about the newest assignment counts.
	isCurrent := observed.AssignmentRevision >= vm.AssignmentRevision
	if !isCurrent || vm.FallbackKernel == nil || vm.Restore != nil {
		return ""
	}

	switch {
	case vocab.ReasonOf(observed) == vocab.BuildFailed:
		return cmp.Or(observed.Message, observed.Reason)
	case observed.Kernel != bootspec.KernelIDOf(vm.Spec): // the old guest still runs
		return observed.BuildMessage
	}
	return ""
}

// returnToFallback records why the new kernel of a VM has failed, and gives the VM its fallback. The caller must store the
// modified vm and status.
func (tx *tx) returnToFallback(node *logv1.Node, vm *logv1.VM, why string, status *logv1.VMStatus) {
	vm.KernelFailure = &logv1.KernelFailure{Kernel: bootspec.KernelIDOf(vm.Spec), Message: record.FirstLine(why)}
	message := tx.describeKernelFailure(vm.KernelFailure)
	tx.addEvent(vocab.EventVMKernelFailed, vm.Name, node.Name, message)
	tx.switchKernel(vm, vm.FallbackKernel)

	if vm.Run && status.Phase == logv1.Phase_PHASE_FAILED {
		status.Phase = logv1.Phase_PHASE_PENDING
		status.Reason = string(vocab.KernelFailed)
		status.Message = message
	}
}

func (s *State) describeKernelFailure(failure *logv1.KernelFailure) string {
	return text.KernelDidNotBoot.With(cmp.Or(s.kernelVersion(failure.Kernel), failure.Kernel), failure.Message)
}

// isChangingKernel reports whether the guest of a VM is not known to have booted the kernel of a spec. Its memory must
// then not be saved or moved, because the cluster would resume it with the modules of another kernel.
func isChangingKernel(vm *logv1.VM, spec *blixardv1.VMSpec) bool {
	reported := vm.Status.GetKernel()
	if reported == "" { // the host has not reported on this instance yet
		return vm.FallbackKernel != nil
	}
	return reported != bootspec.KernelIDOf(spec) || record.IsTryingKernel(vm)
}

// KernelStatus returns the kernel of a VM as the API shows it, or nil if the cluster does not choose that kernel.
func (s *State) KernelStatus(vm *logv1.VM) *blixardv1.VMKernel {
	if !s.bootsClusterKernel(vm) {
		return nil
	}

	// Any other VM gets the current kernel before it runs again.
	id := bootspec.KernelIDOf(vm.Spec)
	isStarted := vm.Run && !record.HasFinished(vm)
	if isStarted && !record.HasEnded(vm) {
		id = cmp.Or(vm.Status.GetKernel(), id)
	}

	status := &blixardv1.VMKernel{Version: s.kernelVersion(id)}
	if isStarted {
		status.OutdatedTime = s.outdatedSince(vm, id)
	}

	// A failure is solved once the VM is to get another kernel, or none.
	if failure := vm.KernelFailure; failure != nil && failure.Kernel == bootspec.KernelID(s.wantedKernel(vm)) {
		status.Failure = text.Sentence(s.describeKernelFailure(failure))
	}
	return status
}

// outdatedSince returns since when the kernel of a VM is not the current one, or nil.
func (s *State) outdatedSince(vm *logv1.VM, id string) *timestamppb.Timestamp {
	current := s.storedKernel("")
	if current == nil || bootspec.KernelID(current) == id {
		return nil
	}

	// A kernel without an entry is older than all entries, or has come with the backup of another cluster.
	since := current.CreateTime
	if entry := s.outdatedKernel(id); entry != nil {
		since = entry.Time
	} else if entries := s.kernelsRecord().Outdated; len(entries) > 0 {
		since = entries[0].Time
	}

	if vm.CreateTime.AsTime().After(since.AsTime()) {
		return vm.CreateTime
	}
	return since
}
