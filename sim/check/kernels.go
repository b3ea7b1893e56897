package check

import (
	"slices"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/bootspec"
)

// kernelsChecker checks which kernel a VM with containers boots (docs/spec/images.md):
//   - Only a user's request about a VM gives it another kernel, and so does the failed boot of a new one.
//   - A start or a restart by a user gives it the current kernel, unless it is pinned.
//   - A VM whose new kernel fails returns to the one that it has run with.
//   - Saved or migrated memory continues with the files of its own kernel.
//   - The current kernel changes its distribution only by a pin.
type kernelsChecker struct {
	// working has the uids of VMs that were reported as running with the kernel of their spec.
	working map[string]bool
	// booted has the kernels whose agents have responded. It outlasts gaps, because it follows the guests.
	booted map[bootedKernel]bool
}

type bootedKernel struct{ uid, kernel string }

// The promises.
const (
	KeepsKernel      = "an unattended start boots the kernel that a VM has"
	TakesKernel      = "a user's start takes the current kernel"
	FallsBack        = "a VM returns from a kernel that does not boot"
	ResumesOwnKernel = "memory continues with its own kernel"
	keepsFamily      = "a kernel of another distribution needs a pin"
)

func (ck *kernelsChecker) subscribe(w *env) {
	ck.booted = map[bootedKernel]bool{}
	w.eachGeneration(func() { ck.working = map[string]bool{} })
	w.onGap(func(*cluster.State) { ck.working = map[string]bool{} })

	on(w, func(e world.KernelBooted) { ck.booted[bootedKernel{e.Guest.Instance.UID, e.Guest.Dir.Kernel}] = true })
	on(w, func(e world.MemoryLoaded) {
		if has := e.Guest.Dir.Kernel; has != e.Kernel {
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
		if change.Old.GetUid() != change.New.GetUid() || !bootspec.HasPrograms(change.New.GetSpec().GetBoot()) {
			continue
		}

		w.checks["kernels"]++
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

	stored := kernelsIn(w.before)
	if pin := vm.Spec.KernelVersion; pin != "" {
		isPinned := func(k *logv1.GuestKernel) bool { return k.Version == pin && bootspec.KernelID(k) == has }
		if has != had && !slices.ContainsFunc(stored, isPinned) {
			w.FailRun(KeepsKernel, "index %d: %s is pinned to %s, and changes from %s to %s", w.Newest.Index, vm.Name, pin, had, has)
		}
		return
	}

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

	switch {
	case has != had && !hasFailed:
		w.FailRun(KeepsKernel, "index %d: %s changes from %s to %s without a request", w.Newest.Index, vm.Name, had, has)
	case has != had && has != bootspec.KernelID(old.FallbackKernel):
		w.FailRun(KeepsKernel, "index %d: %s falls back from %s to %s, which is not its fallback", w.Newest.Index, vm.Name, had, has)
	case has != had:
		w.CountEvent("KernelFallback")
	case hasFailed && ck.working[vm.Uid] && !ck.booted[bootedKernel{vm.Uid, had}] && vm.Restore == nil && old.Restore == nil:
		w.FailRun(FallsBack, "index %d: %s has run before, and keeps %s, which has never booted", w.Newest.Index, vm.Name, had)
	}

	isRunning := vm.Status.GetPhase() == logv1.Phase_PHASE_RUNNING && vm.Status.Kernel == has && vm.FallbackKernel == nil
	if isRunning && ck.booted[bootedKernel{vm.Uid, has}] {
		ck.working[vm.Uid] = true
	}
}
