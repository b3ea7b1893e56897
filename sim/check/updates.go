package check

import (
	"cmp"
	"reflect"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/bootspec"
)

// updatesChecker checks the spec of a VM after each accepted request:
//   - The spec is valid, and has the written values or the documented defaults.
//   - An update with a mask changes only the named fields.
//   - A rollback restores the previous spec or the named one, with its pins.
//   - A spec gets a new number exactly if it has changed or is rebuilt.
//   - A VM keeps its pins until its build changes, and then gets those of the cluster.
//   - A restart is pending only if the request or the spec asks for one, or an earlier request that has taken a disk or a secret.
//   - A return to the original of an import always asks for a restart.
//   - A running VM loses a disk or a secret only with a restart.
//   - A revert gives the VM the guest of its snapshot, keeps its policies, and changes the spec only if that is needed.
//   - A rollback creates no disk, and gives the VM none that is lost or on another host.
type updatesChecker struct {
	history map[string][]*logv1.Generation // by uid, the newest last
}

const (
	asWritten = "a VM has the spec that was written"
	rollsBack = "a rollback restores the previous spec"
	keptSpecs = 5 // docs/spec/nix.md
)

// The promises about the disks of earlier specs.
const (
	TakesWithRestart = "a running VM loses a disk or a secret only with a restart"
	FindsDisks       = "a rollback finds its disks"
	RevertsGuest     = "a revert restores the guest of its snapshot"
)

func (ck *updatesChecker) subscribe(w *env) {
	on(w, func(e world.EntryApplied) { ck.onEntry(w, &w.Newest, e.Changes) })
	w.onGap(ck.loadState)
}

func (ck *updatesChecker) loadState(state *cluster.State) {
	ck.history = map[string][]*logv1.Generation{}
	state.VMs("", func(vm *logv1.VM) bool {
		ck.history[vm.Uid] = slices.Clone(state.History(vm.Name))
		return true
	})
}

// specRequest is an accepted request that may have changed the spec of a VM.
type specRequest struct {
	w        *env
	op       proto.Message
	old, now *logv1.VM // old is nil for a new VM

	// What the request implies.
	pins     *logv1.Pins
	restarts bool
	rebuilds bool
	restored int // the position in the VM's history of the spec that a rollback restores, or -1
}

// require fails the run unless a rule holds.
func (r *specRequest) require(holds bool, promise, what string) {
	if !holds {
		r.w.FailRun(promise, "index %d: %s after %v\nbefore: %v\nafter: %v", r.w.Newest.Index, what, r.op, r.old, r.now)
	}
}

func (r *specRequest) image() imageChange {
	return imageChange{Old: r.old, New: r.now, Require: r.require}
}

func (ck *updatesChecker) onEntry(w *env, latest *newest.State, entry []cluster.Change) {
	cmd, resp := w.requestOf(entry)
	if op := cmd.GetRestoreBackup(); op != nil && resp.Error == nil {
		ck.checkSavedSpecs(w, op)
	}
	vm := resp.GetVm()
	if cmd == nil || vm == nil || isDryRun(cmd) {
		return
	}

	old := vmBeforeEntry(latest, vm.Name)
	request := &specRequest{w: w, op: oneofValue(cmd, "op"), old: old, now: vm, pins: old.GetPins(), restored: -1}
	switch op := request.op.(type) {
	case *logv1.CreateVMOp:
		request.checkCreation(op)
	case *logv1.UpdateVMOp:
		request.checkUpdate(op)
	case *logv1.BuildVMOp:
		request.checkBuild(op)
	case *logv1.RollbackVMOp:
		request.checkRestoredSpec(op, ck.history[vm.Uid])
		if w.IsOver() { // the history may lack the spec
			return
		}
		request.require(hasEarlierDisks(latest, old, vm), FindsDisks, "a disk is new, lost or elsewhere")
	case *logv1.RestoreSnapshotOp:
		ck.checkRevert(request, latest.Snapshots[op.Name])
		return
	default:
		return
	}

	w.checks["updates"]++
	request.require(vmspec.ValidateVM(vm.Name, vm.WrittenSpec) == nil, asWritten, "the spec is invalid")
	request.require(newest.HasDefaults(vm.WrittenSpec, vm.Spec), asWritten, "a value is neither written nor the default")
	request.require(vm.Spec.GetNixos() == nil || logv1.Equal(vm.Pins, request.pins), asWritten, "the pins are wrong")
	if old != nil {
		ck.checkGeneration(request)
	}
}

// vmBeforeEntry returns the record of a VM before the newest entry, or nil.
func vmBeforeEntry(latest *newest.State, name string) *logv1.VM {
	for _, change := range latest.ChangedVMs {
		if change.Name == name {
			return change.Old
		}
	}
	return latest.VMs[name]
}

func (r *specRequest) checkCreation(op *logv1.CreateVMOp) {
	meta := r.w.Newest.Meta
	copyCount := r.now.Spec.Copies
	hasDefault := op.Spec.Copies == 0 && copyCount <= meta.Settings.DefaultCopies
	r.require(copyCount == op.Spec.Copies || hasDefault, asWritten, "the copies are wrong")
	r.pins = meta.Pins
}

func (r *specRequest) checkUpdate(op *logv1.UpdateVMOp) {
	wantCopyCount := cmp.Or(r.now.WrittenSpec.Copies, r.old.Spec.Copies)
	r.require(r.now.Spec.Copies == wantCopyCount, asWritten, "the copies are wrong")
	r.require(isAsRequested(r.old.SpecGeneration, op.SpecGeneration), asWritten, "the condition is ignored")
	r.require(hasUpdate(r.old.WrittenSpec, r.writtenSpecBeforeRestart(op), op), asWritten, "the written spec is wrong")
	r.image().CheckUpdate(op, r.w.images.resolveTag)

	r.restarts = op.Restart
	changesBuild := world.StorePath("", r.old.Spec) != world.StorePath("", r.now.Spec)
	if changesBuild {
		r.pins = r.w.Newest.Meta.Pins
	}
}

// writtenSpecBeforeRestart returns the written spec after an update, without the kernel that its restart has taken. Only a
// plain spec names the kernel.
func (r *specRequest) writtenSpecBeforeRestart(op *logv1.UpdateVMOp) *blixardv1.VMSpec {
	if bootspec.KernelIDOf(r.old.Spec) == bootspec.KernelIDOf(r.now.Spec) { // kernelsChecker checks the cause of a change
		return r.now.WrittenSpec
	}
	if op.Merge && !slices.Contains(op.Fields, "*") {
		return withKernelOf(r.now.WrittenSpec, r.old.WrittenSpec)
	}
	return withKernelOf(r.now.WrittenSpec, op.Spec)
}

func (r *specRequest) checkBuild(op *logv1.BuildVMOp) {
	r.require(op.Prebuild == nil || r.now.Spec.Prebuild == *op.Prebuild, asWritten, "prebuild is wrong")
	r.restarts = op.Restart
	r.rebuilds = op.Refresh
	if op.Refresh {
		r.pins = r.w.Newest.Meta.Pins
	}
}

// checkRestoredSpec checks that a rollback has restored the previous spec, or the named one.
func (r *specRequest) checkRestoredSpec(op *logv1.RollbackVMOp, history []*logv1.Generation) {
	r.restored = len(history) - 1
	if op.SpecGeneration != 0 {
		r.restored = slices.IndexFunc(history, func(g *logv1.Generation) bool { return g.SpecGeneration == op.SpecGeneration })
	}
	if r.restored < 0 {
		r.require(false, rollsBack, "the spec is wrong")
		return
	}

	earlier := history[r.restored]
	want := r.image().CheckRollback(earlier.Spec)
	want = withCopyCount(want, r.old.Spec.Copies)

	// docs/spec/vms.md: a rollback "never turns an explicit `on_host_loss: wait` into `replace`".
	const wait = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	if want.OnHostLoss == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE && record.WrittenSpec(r.old).OnHostLoss == wait {
		want.OnHostLoss = wait
	}
	want.OnHostLoss = onHostLossAfterReturn(r.w.before, r.old, want.OnHostLoss)
	r.require(r.now.Spec.Backup == r.old.Spec.Backup, rollsBack, "the backup schedule has changed")
	r.require(reflect.DeepEqual(r.now.Spec.BackupSystem, r.old.Spec.BackupSystem), rollsBack, "backup_system has changed")
	r.require(bootspec.KernelIDOf(want) == bootspec.KernelIDOf(r.now.Spec), rollsBack, "the kernel is wrong")
	r.require(sameSpec(want, r.now.Spec) && want.OnHostLoss == r.now.Spec.OnHostLoss, rollsBack, "the spec is wrong")

	r.pins = earlier.Pins
	r.restarts = op.Restart
}

// checkGeneration checks the number and the pending restart of an existing VM's spec, and updates the history.
func (ck *updatesChecker) checkGeneration(request *specRequest) {
	old := request.old
	vm := request.now

	// A build changes at most Prebuild, which needs no new generation. Nor do the fields outside generationPart.
	_, isBuild := request.op.(*logv1.BuildVMOp)
	oldSpec := old.Spec
	if _, isUpdate := request.op.(*logv1.UpdateVMOp); isUpdate { // its restart may take another kernel
		oldSpec = withKernelOf(oldSpec, vm.Spec)
	}
	isEqual := isBuild || (logv1.Equal(generationPart(oldSpec), generationPart(vm.Spec)) && logv1.Equal(old.Pins, vm.Pins))
	if isEqual && !request.rebuilds {
		request.require(vm.SpecGeneration == old.SpecGeneration, asWritten, "an equal spec has a new number")
		return
	}
	request.require(vm.SpecGeneration == old.SpecGeneration+1, asWritten, "a new spec lacks the next number")

	// The restart of an earlier request may stay pending, if the new spec also lacks a disk or a secret of the running one.
	isAsked := request.restarts || vm.Spec.OnUpdate == blixardv1.OnUpdate_ON_UPDATE_RESTART || returnsToNamedOriginal(old, vm)
	takesAway := newest.TakesAway(ck.reportedSpec(old), vm.Spec)
	mayStayPending := old.RestartWhenBuilt && (takesAway || bootspec.IsPod(vm.Spec)) // the jobs of a pod await that restart
	if isAsked || !mayStayPending {
		request.require(vm.RestartWhenBuilt == isAsked, asWritten, "the pending restart is wrong")
	}
	if takesAway && newest.IsStarted(old) && old.Status.Phase == logv1.Phase_PHASE_RUNNING {
		request.require(vm.RestartWhenBuilt, TakesWithRestart, "no restart is pending")
	}

	ck.replaceSpec(request.w, old, request.restored)
	request.image().CheckKeptWritableLayers(ck.history[old.Uid])
}

// returnsToNamedOriginal reports whether vm uses a path that a user has named, in place of a disk that old has imported
// from it. docs/spec/nixos-existing.md: "If that VM has imported the path, it restarts with the share".
func returnsToNamedOriginal(old, vm *logv1.VM) bool {
	uses := bootspec.DataUses(vm.Spec, nil)
	return slices.ContainsFunc(bootspec.Imports(old.Spec), func(volume *blixardv1.MicrovmVolume) bool {
		original := volume.Origin.Source
		isImported := !slices.Contains(old.Importing, original)
		return isImported && slices.Contains(vm.ReusedOriginals, original) && bootspec.HasPath(uses, original)
	})
}

// checkRevert checks the spec of a VM after a revert to a snapshot.
func (ck *updatesChecker) checkRevert(request *specRequest, snapshot *logv1.VMSnapshot) {
	w := request.w
	old := request.old
	vm := request.now

	w.checks["updates"]++
	request.require(bootspec.KernelIDOf(vm.Spec) == bootspec.KernelIDOf(snapshot.Spec), RevertsGuest, "the VM has another kernel")
	if old.SpecGeneration == snapshot.SpecGeneration || newest.HasGuestOf(old, snapshot) {
		request.require(vm.SpecGeneration == old.SpecGeneration, RevertsGuest, "the spec has changed without need")
		return
	}

	w.CountEvent("RevertRollsBack")
	isRolledBack := vm.SpecGeneration == old.SpecGeneration+1 && newest.HasGuestOf(vm, snapshot)
	request.require(isRolledBack, RevertsGuest, "the VM has another guest")
	request.require(newest.HasDefaults(vm.WrittenSpec, vm.Spec), asWritten, "a value is neither written nor the default")
	request.require(hasEarlierDisks(&w.Newest, old, vm), FindsDisks, "a disk is new, lost or elsewhere")

	hasSamePolicies := vm.Spec.Copies == old.Spec.Copies &&
		vm.Spec.RestartPolicy == old.Spec.RestartPolicy &&
		vm.Spec.Priority == old.Spec.Priority
	request.require(hasSamePolicies, RevertsGuest, "a policy has changed")

	hostLoss := cmp.Or(old.WrittenSpec, old.Spec).OnHostLoss
	endsReplace := hostLoss == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE && len(vm.Spec.Volumes) > 0
	hostLoss = onHostLossAfterReturn(w.before, old, hostLoss)
	request.require(vm.Spec.OnHostLoss == hostLoss || endsReplace, RevertsGuest, "on_host_loss has changed")

	// The newest generation with that guest leaves the history, as after a rollback.
	if !newest.HasSystemOf(old, snapshot) {
		for i, earlier := range ck.history[vm.Uid] {
			if newest.CanRevertTo(earlier, snapshot) {
				request.restored = i
			}
		}
	}
	ck.replaceSpec(request.w, old, request.restored)
	request.image().CheckKeptWritableLayers(ck.history[old.Uid])
}

// checkSavedSpecs checks that a restore has given each VM the specs and the pins of its backup.
func (ck *updatesChecker) checkSavedSpecs(w *env, op *logv1.RestoreBackupOp) {
	for _, restored := range op.Vms {
		w.checks["updates"]++
		old := w.before.VM(restored.Name)
		saved := generationAfterRestore(w.before, old, restored.Generation)
		vm := w.Newest.VMs[restored.Name]

		request := &specRequest{w: w, op: op, old: old, now: vm}
		hasSpecs := logv1.Equal(vm.Spec, withCopyCount(saved.Spec, old.GetSpec().GetCopies())) && logv1.Equal(vm.WrittenSpec, saved.WrittenSpec)
		request.require(hasSpecs && logv1.Equal(vm.Pins, saved.Pins), RestoresData, "the VM has another spec")
		request.require(isAsRequested(vm.Uid, restored.Uid), RestoresData, "the VM has another uid")
		if old != nil && vm.SpecGeneration != old.SpecGeneration {
			ck.replaceSpec(w, old, -1)
		}

		// No rollback may put the restored writable layer over another image.
		isLayer := func(disk *logv1.RestoredVolume) bool { return disk.Name == bootspec.WritableLayerDisk }
		if !slices.ContainsFunc(restored.Disks, isLayer) {
			continue
		}
		ck.history[vm.Uid] = slices.DeleteFunc(ck.history[vm.Uid], func(earlier *logv1.Generation) bool {
			return slices.ContainsFunc(record.Containers(vm), func(container *logv1.VM) bool {
				other := vmspec.ContainerSpec(earlier.Spec, record.ContainerName(container))
				hasSameLayer := other.GetBoot().GetProgram() != nil && layerOf(other) == layerOf(container.Spec)
				return hasSameLayer && imageOf(other) != imageOf(container.Spec)
			})
		})
	}
}

// reportedSpec returns the spec that the host of a VM has started last, or nil.
func (ck *updatesChecker) reportedSpec(vm *logv1.VM) *blixardv1.VMSpec {
	if vm.Status.GetSpecGeneration() == vm.SpecGeneration {
		return vm.Spec
	}
	for _, earlier := range ck.history[vm.Uid] {
		if earlier.SpecGeneration == vm.Status.GetSpecGeneration() {
			return earlier.Spec
		}
	}
	return nil
}

// hasEarlierDisks reports whether the disks that a rollback gives back to a VM have existed before, and are usable on its host.
func hasEarlierDisks(latest *newest.State, old, vm *logv1.VM) bool {
	for _, hold := range vm.Volumes {
		isGivenBack := hold.OwnDisk != "" && !hold.Leaving && !bootspec.HasOwnDisk(old.Spec, hold.OwnDisk)
		if !isGivenBack {
			continue
		}

		volume := latest.Volumes[hold.Volume]
		isNew := slices.ContainsFunc(latest.ChangedVolumes, func(c newest.VolumeChange) bool { return c.Old == nil && c.New.GetUid() == hold.Uid })
		isElsewhere := vm.Placement != nil && vm.Placement.NodeId != volume.NodeId
		if isNew || isElsewhere || volume.Status.Phase == logv1.VolumePhase_VOLUME_PHASE_LOST {
			return false
		}
	}
	return true
}

// withCopyCount returns the spec that the checker of updates expects after a rollback: if the restored spec sets
// no number of copies, the VM keeps its current number.
func withCopyCount(spec *blixardv1.VMSpec, copyCount uint32) *blixardv1.VMSpec {
	spec = proto.CloneOf(spec)
	spec.Copies = cmp.Or(spec.Copies, copyCount)
	return spec
}

// replaceSpec adds the replaced spec of a VM to its history, and removes the entry that a rollback has restored.
// The running one and the newest built one stay.
func (ck *updatesChecker) replaceSpec(w *env, old *logv1.VM, restored int) {
	isRunning := func(g *logv1.Generation) bool {
		return old.Placement != nil && !record.HasEnded(old) && g.SpecGeneration == old.Status.GetSpecGeneration()
	}

	history := ck.history[old.Uid]
	if restored >= 0 && !isRunning(history[restored]) {
		history = slices.Delete(history, restored, restored+1)
	}
	history = append(history, &logv1.Generation{SpecGeneration: old.SpecGeneration, Spec: old.Spec, Pins: old.Pins, Runner: old.Runner})

	// Only the records show whether a build was lost with its host.
	var lastBuilt uint32
	for _, generation := range history {
		isStillBuilt := func(g *logv1.Generation) bool {
			return g.SpecGeneration == generation.SpecGeneration && g.Runner != nil
		}
		if old.Runner == nil && slices.ContainsFunc(w.before.History(old.Name), isStillBuilt) {
			lastBuilt = generation.SpecGeneration
		}
	}

	limit := cmp.Or(record.OverriddenLimits().Generations, keptSpecs)
	var kept []*logv1.Generation
	for i, generation := range history {
		isRecent := i >= len(history)-limit
		if isRecent || isRunning(generation) || generation.SpecGeneration == lastBuilt {
			kept = append(kept, generation)
		}
	}
	ck.history[old.Uid] = kept
}

// hasUpdate reports whether an update has changed the fields that it names, and no others. Messages
// and maps that it changes in part are not compared.
func hasUpdate(before, after *blixardv1.VMSpec, op *logv1.UpdateVMOp) bool {
	if !op.Merge || slices.Contains(op.Fields, "*") {
		return logv1.Equal(after, op.Spec)
	}

	fields := after.ProtoReflect().Descriptor().Fields()
	for i := range fields.Len() {
		field := fields.Get(i)
		source := sourceOfField(field, before, op)
		if source == nil {
			continue
		}
		if !after.ProtoReflect().Get(field).Equal(source.Get(field)) {
			return false
		}
	}
	return true
}

// sourceOfField returns the spec from which a merging update takes a whole field, or nil if there is no single one.
func sourceOfField(field protoreflect.FieldDescriptor, before *blixardv1.VMSpec, op *logv1.UpdateVMOp) protoreflect.Message {
	// Without a mask, the source of op may replace another kind of source.
	hasMask := len(op.Fields) > 0
	if !hasMask && field.ContainingOneof() != nil {
		return nil
	}

	name := string(field.Name())
	if slices.Contains(op.Fields, name) {
		return op.Spec.ProtoReflect()
	}

	namesPart := slices.ContainsFunc(op.Fields, func(path string) bool { return strings.HasPrefix(path, name+".") })
	isImplied := !hasMask && op.Spec.ProtoReflect().Has(field)
	if !namesPart && !isImplied {
		return before.ProtoReflect()
	}

	hasParts := field.Message() != nil && !field.IsList() && field.Message().FullName() != "google.protobuf.Duration"
	if hasParts {
		return nil
	}
	return op.Spec.ProtoReflect()
}
