package check

import (
	"slices"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/bootspec"
)

// kernelsChecker checks which kernel a VM with containers boots (docs/spec/images.md):
//   - Only a user's request about a VM gives it another kernel, and so does the failed boot of a new one.
//   - A start or a restart by a user gives it the current kernel, or that of its pin.
//   - A VM whose new kernel fails to download, to start or to boot returns to the one that it has run with.
//   - So does a VM whose start is cancelled or interrupted before the new kernel has booted.
//   - Saved or migrated memory continues with the files of its own kernel.
//   - The current kernel changes its distribution only by a pin.
type kernelsChecker struct {
	// working has the uids of VMs that were reported as running with the kernel of their spec.
	working map[string]bool
	// booted has the kernels whose agents have responded. It outlasts gaps, because it follows the guests.
	booted map[bootedKernel]bool
	// notFetched has the kernels of the Builds that have failed.
	notFetched map[bootedKernel]bool
	// starts has the newest Start of each VM, by uid.
	starts map[string]vmm.Action
}

type bootedKernel struct{ uid, kernel string }

// The promises.
const (
	KeepsKernel      = "an unattended start boots the kernel that a VM has"
	TakesKernel      = "a user's start takes the current kernel"
	TakesPin         = "a pinned VM gets its pin"
	DropsUntried     = "an interrupted start leaves no untried kernel"
	FallsBack        = "a VM returns from a kernel that does not boot"
	ResumesOwnKernel = "memory continues with its own kernel"
	keepsFamily      = "a kernel of another distribution needs a pin"
)

func (ck *kernelsChecker) subscribe(w *env) {
	ck.booted = map[bootedKernel]bool{}
	ck.notFetched = map[bootedKernel]bool{}
	ck.starts = map[string]vmm.Action{}
	w.eachGeneration(func() { ck.working = map[string]bool{} })
	w.onGap(func(*cluster.State) { ck.working = map[string]bool{} })

	on(w, func(e world.KernelBooted) { ck.booted[bootedKernel{e.Guest.Instance.UID, e.Guest.Dir.KernelID}] = true })
	on(w, func(e world.FetchFailed) {
		ck.notFetched[bootedKernel{e.Action.Instance.UID, e.Action.Assignment.Kernel}] = true
	})
	on(w, func(e world.ActionIssued) {
		if e.Action.Verb == vmm.Start {
			ck.starts[e.Action.Instance.UID] = e.Action
		}
	})
	on(w, func(e world.MemoryLoaded) {
		if has := e.Guest.Dir.KernelID; has != e.Kernel {
			w.FailRun(ResumesOwnKernel, "%s: %s has the files of %s, and the memory of %s", e.Guest.Machine.Name, e.Guest.Instance, has, e.Kernel)
		}
	})
	on(w, func(e world.EntryApplied) { ck.onEntry(w, e.Changes) })
}

func (ck *kernelsChecker) onEntry(w *env, entry []cluster.Change) {
	cmd, resp := w.requestOf(entry)
	if resp.GetError() != nil || cmd == nil || isDryRun(cmd) {
		cmd = nil
	}
	if op := cmd.GetSetKernel(); op.GetKernel().GetKernel() != nil {
		checkDistribution(w, resp.GetKernel())
	}

	for _, change := range w.Newest.ChangedVMs {
		if change.Old == nil && cmd.GetCreateVm() != nil {
			checkFirstKernel(w, change.New)
		}
		if change.Old.GetUid() != change.New.GetUid() || !bootspec.HasPrograms(change.New.GetSpec().GetBoot()) {
			continue
		}

		w.checks["kernels"]++
		ck.checkNotFailedForKernel(w, change.Old, change.New)
		if isInterrupted(w, cmd, change.Old, change.New) {
			checkWithdrawn(w, change.Old, change.New)
			continue
		}

		isRequested := cmd != nil && (resp.GetVm().GetUid() == change.New.Uid || restoreOf(cmd, change.Name) != nil)
		if isRequested {
			checkRequestedKernel(w, cmd, change.Old, change.New)
		} else {
			ck.checkUnattended(w, change.Old, change.New)
		}
	}
}

// checkDistribution checks the current kernel after a server has stored one.
func checkDistribution(w *env, current *logv1.GuestKernel) {
	before := kernelsIn(w.before)
	if len(before) > 0 && before[0].Distribution != "" && current.Distribution != before[0].Distribution {
		w.FailRun(keepsFamily, "index %d: the current kernel was %v, and is %v", w.Newest.Index, before[0], current)
	}
}

// checkFirstKernel checks that a new VM has the current kernel, or that of its pin.
func checkFirstKernel(w *env, vm *logv1.VM) {
	if !vmspec.NamesImages(vm.GetWrittenSpec()) {
		return
	}

	pin := vm.Spec.KernelVersion
	promise := TakesKernel
	if pin != "" {
		promise = TakesPin
	}
	if want := kernelOfVersion(w.before, pin); bootspec.KernelIDOf(vm.Spec) != bootspec.KernelID(want) {
		w.FailRun(promise, "index %d: the new VM %s has %s, and not %v", w.Newest.Index, vm.Name, bootspec.KernelIDOf(vm.Spec), want)
	}
}

// isInterrupted reports whether an entry ends the start with which a VM was to try a new kernel.
func isInterrupted(w *env, cmd *logv1.Command, old, vm *logv1.VM) bool {
	if old.FallbackKernel == nil || !old.Run || vm.Restore != nil {
		return false
	}

	// A stop during a revert leaves the kernel of the snapshot, which has booted before.
	isStopped := cmd.GetPower() != nil && !vm.Run && old.Restore == nil

	awaitedRestart := old.RestartWhenBuilt && old.Status.GetSpecGeneration() != old.SpecGeneration
	isCancelled := cmd.GetUpdateVm() != nil && awaitedRestart && !vm.RestartWhenBuilt && !record.AwaitsRequestedRestart(old)
	if isStopped || isCancelled {
		return true
	}
	if !vm.Run || old.Placement == nil {
		return false
	}

	// The target of a live migration continues the instance, and all other placements begin with a boot.
	isSwitchover := vm.Placement != nil && placedAt(vm) == old.Migration.GetOther().GetIncarnation().GetIndex() && !old.Migration.GetOffline()
	hasLeftHost := placedAt(vm) != placedAt(old) && !isSwitchover
	isHeld := vm.Placement.GetHeld() && !old.Placement.Held

	// The entry of a boot may also place a waiting VM, whose start then begins after that boot.
	host := old.Placement.NodeId
	hasRebooted := w.before.Node(host).GetHost().GetBootId() != w.Newest.Nodes[host].GetHost().GetBootId()
	wasPlacedBefore := placedAt(old) < w.Newest.Index
	return hasLeftHost || isHeld || (hasRebooted && wasPlacedBefore)
}

// checkWithdrawn checks that a VM has its fallback after an interruption.
func checkWithdrawn(w *env, old, vm *logv1.VM) {
	has := bootspec.KernelIDOf(vm.Spec)
	if has != bootspec.KernelID(old.FallbackKernel) {
		w.FailRun(DropsUntried, "index %d: %s has %s, and not its fallback %v", w.Newest.Index, vm.Name, has, old.FallbackKernel)
	}
	w.CountEvent("KernelWithdrawn")
}

// checkNotFailedForKernel checks that a VM with a fallback does not stay failed, or without its restart, because of its new kernel.
func (ck *kernelsChecker) checkNotFailedForKernel(w *env, old, vm *logv1.VM) {
	status := vm.Status
	isNewReport := status.GetSequence() != old.Status.GetSequence() && status.GetAssignmentRevision() >= old.AssignmentRevision
	mayFallBack := vm.FallbackKernel != nil && vm.Restore == nil && !record.HasFinished(old)
	if !isNewReport || !mayFallBack {
		return
	}

	has := bootspec.KernelIDOf(vm.Spec)
	start := ck.starts[vm.Uid]
	isNewestStart := start.Instance.Index == placedAt(vm) && start.Instance.Attempt == status.Attempt
	hasTried := isNewestStart && start.Assignment.GetKernel() == has && start.Assignment.HasFallbackKernel && start.Restore == nil
	isNewFailure := status.Phase == logv1.Phase_PHASE_FAILED && status.Attempt != old.Status.GetLastFailure().GetAttempt()
	hasFailed := isNewFailure && isOneOf(vocab.ReasonOf(status), vocab.StartFailed, vocab.Panicked, vocab.BootTimedOut)
	hasBooted := ck.booted[bootedKernel{vm.Uid, has}]
	hasFailedToBoot := hasTried && hasFailed && !hasBooted

	if lacksFiles(status, has) || hasFailedToBoot {
		w.FailRun(FallsBack, "index %d: %s has a fallback, and keeps %s with the status %v", w.Newest.Index, vm.Name, has, status)
	}
}

// lacksFiles reports whether the host of a VM has failed to fetch a spec with a kernel.
func lacksFiles(status *logv1.VMStatus, kernel string) bool {
	runsOtherKernel := status.GetKernel() != kernel
	return vocab.ReasonOf(status) == vocab.BuildFailed || (runsOtherKernel && status.GetBuildMessage() != "")
}

// checkPinnedKernel checks the kernel of a pinned VM after a user's start.
func checkPinnedKernel(w *env, had string, vm *logv1.VM) {
	pin := vm.Spec.KernelVersion
	stored := kernelOfVersion(w.before, pin)
	canTake := stored != nil && isReachable(w.before, stored) && vm.Restore == nil

	// A VM that has the version keeps its agent too.
	release := releaseOf(w.before, had)
	isClusterKernel := vmspec.NamesImages(vm.WrittenSpec) || release != ""
	lacksPin := isClusterKernel && release != pin

	want := had
	if lacksPin && canTake {
		want = bootspec.KernelID(stored)
	}

	if has := bootspec.KernelIDOf(vm.Spec); has != want {
		w.FailRun(TakesPin, "index %d: %s is pinned to %s, had %s, and has %s instead of %s", w.Newest.Index, vm.Name, pin, had, has, want)
	}
	if want != had {
		w.CountEvent("KernelPinTaken")
	}
}

// kernelOfVersion returns a stored kernel, or nil. The version "" stands for the current one.
func kernelOfVersion(state newest.Records, version string) *logv1.GuestKernel {
	for _, kernel := range kernelsIn(state) {
		if version == "" || kernel.Version == version {
			return kernel
		}
	}
	return nil
}

// releaseOf returns the release of the kernel with an id, or "" if the cluster has no record of it.
func releaseOf(state newest.Records, id string) string {
	if current := kernelOfVersion(state, ""); bootspec.KernelID(current) == id {
		return bootspec.ReleaseOf(current.Version)
	}
	for _, entry := range newest.Named[*logv1.GuestKernels](state, "").GetOutdated() {
		if entry.Id == id {
			return entry.Version
		}
	}
	return ""
}

// checkRequestedKernel checks the kernel of a VM after a user's request about it.
func checkRequestedKernel(w *env, cmd *logv1.Command, old, vm *logv1.VM) {
	had := bootspec.KernelIDOf(old.Spec)
	has := bootspec.KernelIDOf(vm.Spec)

	// The checker of updates compares the whole spec after these requests.
	if cmd.GetRollbackVm() != nil || cmd.GetRestoreSnapshot() != nil || cmd.GetRestoreBackup() != nil {
		return
	}

	isStart := cmd.GetPower() != nil && vm.RunGeneration > old.RunGeneration && !cmd.GetPower().KeepKernel
	isNewRestart := vm.RestartWhenBuilt && (vm.SpecGeneration > old.SpecGeneration || !old.RestartWhenBuilt)
	asksForRestart := cmd.GetUpdateVm().GetRestart() || vm.Spec.OnUpdate == blixardv1.OnUpdate_ON_UPDATE_RESTART
	isRecreation := cmd.GetUpdateVm() != nil && isNewRestart && asksForRestart
	if !isStart && !isRecreation {
		if has != had {
			w.FailRun(KeepsKernel, "index %d: %s changes from %s to %s after %v", w.Newest.Index, vm.Name, had, has, cmd)
		}
		return
	}

	if vm.Spec.KernelVersion != "" {
		checkPinnedKernel(w, had, vm)
		return
	}

	stored := kernelsIn(w.before)
	mustTake := vmspec.NamesImages(vm.WrittenSpec) && vm.Restore == nil && len(stored) > 0 && isReachable(w.before, stored[0])
	if mustTake && has != bootspec.KernelID(stored[0]) {
		w.FailRun(TakesKernel, "index %d: %s has %s after %v, and the current kernel is %v", w.Newest.Index, vm.Name, has, cmd, stored[0])
	}
	if has == had {
		return
	}

	mayTake := vm.Restore == nil && len(stored) > 0 && isReachable(w.before, stored[0])
	if !mayTake || has != bootspec.KernelID(stored[0]) {
		w.FailRun(KeepsKernel, "index %d: %s changes from %s to %s, which it may not take after %v", w.Newest.Index, vm.Name, had, has, cmd)
	}
	w.CountEvent("KernelTaken")
}

func kernelsIn(state newest.Records) []*logv1.GuestKernel {
	return newest.Named[*logv1.GuestKernels](state, "").GetKernels()
}

// isReachable reports whether responding nodes have all files of a kernel.
func isReachable(state newest.Records, kernel *logv1.GuestKernel) bool {
	responds := func(id uint64) bool { return record.Responds(state.Node(id)) }
	return !slices.ContainsFunc(bootspec.KernelFiles(kernel), func(file *blixardv1.ImageRef) bool {
		return !slices.ContainsFunc(newest.Named[*logv1.ArtifactRecord](state, file.Digest).GetNodes(), responds)
	})
}

// checkUnattended checks the kernel of a VM after an entry that is not a user's request about it.
func (ck *kernelsChecker) checkUnattended(w *env, old, vm *logv1.VM) {
	had := bootspec.KernelIDOf(old.Spec)
	has := bootspec.KernelIDOf(vm.Spec)
	failure := vm.Status.GetLastFailure()
	hasFailed := failure.GetUnbootedKernel() == had && !logv1.Equal(failure, old.Status.GetLastFailure())

	isReport := vm.Status.GetSequence() != old.Status.GetSequence()
	isNotFetched := isReport && ck.notFetched[bootedKernel{vm.Uid, had}] && vm.KernelFailure.GetKernel() == had

	switch {
	case has != had && !hasFailed && !isNotFetched:
		w.FailRun(KeepsKernel, "index %d: %s changes from %s to %s without a request", w.Newest.Index, vm.Name, had, has)
	case has != had && has != bootspec.KernelID(old.FallbackKernel):
		w.FailRun(KeepsKernel, "index %d: %s falls back from %s to %s, which is not its fallback", w.Newest.Index, vm.Name, had, has)
	case has != had:
		delete(ck.notFetched, bootedKernel{vm.Uid, had}) // a failed download justifies one fallback
		w.CountEvent("KernelFallback")
	case hasFailed && ck.working[vm.Uid] && !ck.booted[bootedKernel{vm.Uid, had}] && vm.Restore == nil && old.Restore == nil:
		w.FailRun(FallsBack, "index %d: %s has run before, and keeps %s, which has never booted", w.Newest.Index, vm.Name, had)
	}

	isRunning := vm.Status.GetPhase() == logv1.Phase_PHASE_RUNNING && vm.Status.Kernel == has && vm.FallbackKernel == nil
	if isRunning && ck.booted[bootedKernel{vm.Uid, has}] {
		ck.working[vm.Uid] = true
	}
}
