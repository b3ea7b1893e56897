package check

import (
	"cmp"
	"slices"
	"strings"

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
//   - A running VM loses a disk or a secret only with a restart.
//   - A revert gives the VM the guest of its snapshot, keeps its policies, and changes the spec only if that is needed.
//   - A rollback creates no disk, and gives the VM none that is lost or on another host.
type updatesChecker struct {
	history map[string][]*logv1.Generation // by uid, the newest last
}

const (
	asWritten = "a VM has the spec that was written"
	rollsBack = "a rollback restores the previous spec"
	keptSpecs = 5 // docs/nix.md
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

func (ck *updatesChecker) loadState(v *cluster.State) {
	ck.history = map[string][]*logv1.Generation{}
	v.VMs("", func(vm *logv1.VM) bool {
		ck.history[vm.Uid] = slices.Clone(v.History(vm.Name))
		return true
	})
}

func (ck *updatesChecker) onEntry(w *env, n *newest.State, entry []cluster.Change) {
	cmd, resp := w.requestOf(entry)
	is := resp.GetVm()
	if cmd == nil || is == nil || isDryRun(cmd) {
		return
	}
	was := n.VMs[is.Name]
	if i := slices.IndexFunc(n.ChangedVMs, func(c newest.VMChange) bool { return c.Name == is.Name }); i >= 0 {
		was = n.ChangedVMs[i].Old
	}
	require := func(ok bool, promise, what string) {
		if !ok {
			w.FailRun(promise, "index %d: %s after %v\nbefore: %v\nafter: %v", n.Index, what, oneofValue(cmd, "op"), was, is)
		}
	}
	change := imageChange{Old: was, New: is, Require: require}
	pins := was.GetPins()
	restart := false
	rebuilt := false
	restored := -1
	switch op := oneofValue(cmd, "op").(type) {
	case *logv1.CreateVMOp:
		pins = n.Meta.Pins
		require(is.Spec.Copies == op.Spec.Copies || op.Spec.Copies == 0 && is.Spec.Copies <= n.Meta.Settings.DefaultCopies, asWritten, "the copies are wrong")
	case *logv1.UpdateVMOp:
		require(is.Spec.Copies == cmp.Or(is.WrittenSpec.Copies, was.Spec.Copies), asWritten, "the copies are wrong")
		require(was.SpecGeneration == cmp.Or(op.SpecGeneration, was.SpecGeneration), asWritten, "the condition is ignored")
		require(hasUpdate(was.WrittenSpec, is.WrittenSpec, op), asWritten, "the written spec is wrong")
		change.CheckUpdate(op, w.images.resolveTag)
		if restart = op.Restart; world.StorePath("", was.Spec) != world.StorePath("", is.Spec) {
			pins = n.Meta.Pins
		}
	case *logv1.BuildVMOp:
		require(op.Prebuild == nil || is.Spec.Prebuild == *op.Prebuild, asWritten, "prebuild is wrong")
		restart = op.Restart
		rebuilt = op.Refresh
		if rebuilt {
			pins = n.Meta.Pins
		}
	case *logv1.RollbackVMOp:
		list := ck.history[is.Uid]
		if restored = len(list) - 1; op.SpecGeneration != 0 {
			restored = slices.IndexFunc(list, func(g *logv1.Generation) bool { return g.SpecGeneration == op.SpecGeneration })
		}
		isRestored := restored >= 0 && sameSpec(withCopies(change.CheckRollback(list[restored].Spec), was.Spec.Copies), is.Spec)
		require(isRestored, rollsBack, "the spec is wrong")
		if w.IsOver() {
			return
		}
		require(hasEarlierDisks(n, was, is), FindsDisks, "a disk is new, lost or elsewhere")
		pins = list[restored].Pins
		restart = op.Restart
	case *logv1.RestoreSnapshotOp:
		ck.checkRevert(w, change, n.Snapshots[op.Name])
		return
	default:
		return
	}
	w.checks["updates"]++
	require(vmspec.ValidateVM(is.Name, is.WrittenSpec) == nil, asWritten, "the spec is invalid")
	require(newest.HasDefaults(is.WrittenSpec, is.Spec), asWritten, "a value is neither written nor the default")
	require(is.Spec.GetNixos() == nil || logv1.Equal(is.Pins, pins), asWritten, "the pins are wrong")
	if was == nil {
		return
	}
	if !rebuilt && (cmd.GetBuildVm() != nil || logv1.Equal(was.Spec, is.Spec) && logv1.Equal(was.Pins, is.Pins)) {
		require(is.SpecGeneration == was.SpecGeneration, asWritten, "an equal spec has a new number")
		return
	}
	require(is.SpecGeneration == was.SpecGeneration+1, asWritten, "a new spec lacks the next number")

	isAsked := restart || is.Spec.OnUpdate == blixardv1.OnUpdate_ON_UPDATE_RESTART
	takesAway := newest.TakesAway(ck.reportedSpec(was), is.Spec)
	if isAsked || !takesAway || !was.RestartWhenBuilt {
		require(is.RestartWhenBuilt == isAsked, asWritten, "the pending restart is wrong")
	}
	if takesAway && newest.IsStarted(was) && was.Status.Phase == logv1.Phase_PHASE_RUNNING {
		require(is.RestartWhenBuilt, TakesWithRestart, "no restart is pending")
	}

	ck.replaceSpec(was, restored)
	change.CheckKeptWritableLayers(ck.history[was.Uid])
}

// checkRevert checks the spec of a VM after a revert to a snapshot.
func (ck *updatesChecker) checkRevert(w *env, change imageChange, snapshot *logv1.VMSnapshot) {
	w.checks["updates"]++
	was := change.Old
	is := change.New
	require := change.Require
	if was.SpecGeneration == snapshot.SpecGeneration || newest.HasGuestOf(was, snapshot) {
		require(is.SpecGeneration == was.SpecGeneration, RevertsGuest, "the spec has changed without need")
		return
	}

	w.CountEvent("RevertRollsBack")
	require(is.SpecGeneration == was.SpecGeneration+1 && newest.HasGuestOf(is, snapshot), RevertsGuest, "the VM has another guest")
	require(newest.HasDefaults(is.WrittenSpec, is.Spec), asWritten, "a value is neither written nor the default")
	require(hasEarlierDisks(&w.Newest, was, is), FindsDisks, "a disk is new, lost or elsewhere")

	hasSamePolicies := is.Spec.Copies == was.Spec.Copies && is.Spec.RestartPolicy == was.Spec.RestartPolicy && is.Spec.Priority == was.Spec.Priority
	require(hasSamePolicies, RevertsGuest, "a policy has changed")

	// The newest generation with that guest leaves the history, as after a rollback.
	restored := -1
	if !newest.HasSystemOf(was, snapshot) {
		for i, g := range ck.history[is.Uid] {
			if newest.CanRevertTo(g, snapshot) {
				restored = i
			}
		}
	}
	ck.replaceSpec(was, restored)
	change.CheckKeptWritableLayers(ck.history[was.Uid])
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
func hasEarlierDisks(n *newest.State, was, is *logv1.VM) bool {
	for _, hold := range is.Volumes {
		if hold.OwnDisk == "" || hold.Leaving || bootspec.HasOwnDisk(was.Spec, hold.OwnDisk) {
			continue
		}

		v := n.Volumes[hold.Volume]
		isNew := slices.ContainsFunc(n.ChangedVolumes, func(c newest.VolumeChange) bool { return c.Old == nil && c.New.GetUid() == hold.Uid })
		isElsewhere := is.Placement != nil && is.Placement.NodeId != v.NodeId
		if isNew || isElsewhere || v.Status.Phase == logv1.VolumePhase_VOLUME_PHASE_LOST {
			return false
		}
	}
	return true
}

// withCopies returns the spec that the checker of updates expects after a rollback: if the restored spec sets
// no number of copies, the VM keeps its current number.
func withCopies(spec *blixardv1.VMSpec, copies uint32) *blixardv1.VMSpec {
	spec = logv1.Clone(spec)
	spec.Copies = cmp.Or(spec.Copies, copies)
	return spec
}

// replaceSpec adds the replaced spec of a VM to its history, and removes the entry that a rollback has restored. The running one stays.
func (ck *updatesChecker) replaceSpec(was *logv1.VM, restored int) {
	list := ck.history[was.Uid]
	runs := func(g *logv1.Generation) bool {
		return was.Placement != nil && !record.HasEnded(was) && g.SpecGeneration == was.Status.GetSpecGeneration()
	}
	if restored >= 0 && !runs(list[restored]) {
		list = slices.Delete(list, restored, restored+1)
	}
	list = append(list, &logv1.Generation{SpecGeneration: was.SpecGeneration, Spec: was.Spec, Pins: was.Pins, Runner: was.Runner})
	cut := max(0, len(list)-cmp.Or(record.OverriddenLimits().Generations, keptSpecs))
	ck.history[was.Uid] = append(slices.DeleteFunc(slices.Clone(list[:cut]), func(g *logv1.Generation) bool { return !runs(g) }), list[cut:]...)
}

// hasUpdate reports whether an update has changed the fields that it names, and no others. Messages
// and maps that it changes in part are not compared.
func hasUpdate(before, after *blixardv1.VMSpec, op *logv1.UpdateVMOp) bool {
	if !op.Merge {
		return logv1.Equal(after, op.Spec)
	}
	fields := after.ProtoReflect().Descriptor().Fields()
	for i := range fields.Len() {
		f := fields.Get(i)
		from := before
		whole := slices.Contains(op.Fields, string(f.Name()))
		part := slices.ContainsFunc(op.Fields, func(path string) bool { return strings.HasPrefix(path, string(f.Name())+".") })
		if whole || part || len(op.Fields) == 0 && op.Spec.ProtoReflect().Has(f) {
			from = op.Spec
			hasParts := f.Message() != nil && !f.IsList() && f.Message().FullName() != "google.protobuf.Duration"
			if hasParts && !whole {
				continue
			}
		}
		// Without a mask, the source of op may replace another kind of source.
		if (f.ContainingOneof() == nil || len(op.Fields) > 0) && !after.ProtoReflect().Get(f).Equal(from.ProtoReflect().Get(f)) {
			return false
		}
	}
	return true
}
