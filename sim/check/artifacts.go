package check

import (
	"cmp"
	"time"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/vmm/bootspec"
)

// artifactsChecker checks the reference counts of artifacts, including references from earlier specs.
// An artifact is collected only after an hour without references, and the image of a deploy after its retention.
//
// The checker counts again after every entry that changes an artifact.
type artifactsChecker struct {
	kept map[string]*logv1.ArtifactRecord // by digest, as last seen
	// mayHaveDeletion is set if an entry since then has deleted an image on request, or was missed.
	mayHaveDeletion bool
}

// ArtifactRetention returns how long an unused artifact is kept.
func ArtifactRetention() time.Duration {
	return cmp.Or(time.Duration(record.OverriddenLimits().ArtifactAge), time.Hour)
}

func (ck *artifactsChecker) subscribe(w *env) {
	w.eachGeneration(func() { ck.kept = nil })
	on(w, func(e world.EntryApplied) {
		if w.access.acceptedCommand(e.Changes).GetDeleteImage() != nil {
			ck.mayHaveDeletion = true
		}
	})
	on(w, func(e world.StateFollowed) {
		if e.Gap {
			ck.mayHaveDeletion = true
		}
		hasChanged := w.Newest.ArtifactsChanged && w.Newest.Index == e.State.Revision()
		if e.Gap || hasChanged {
			ck.checkReferences(w, e.State)
		}
	})
}

func (ck *artifactsChecker) checkReferences(w *env, state *cluster.State) {
	kept := map[string]*logv1.ArtifactRecord{}
	state.Artifacts(func(artifact *logv1.ArtifactRecord) bool {
		kept[artifact.Digest] = artifact
		return true
	})
	if len(kept) == 0 && len(ck.kept) == 0 {
		return
	}
	w.checks["artifacts"]++

	needed := countReferences(state)
	for _, artifact := range world.SortedValues(kept) {
		if artifact.References != needed[artifact.Digest] {
			w.FailRun("what VMs need is known", "index %d: artifact %.8s counts %d needs, and there are %d",
				state.Revision(), artifact.Digest, artifact.References, needed[artifact.Digest])
		}
	}

	for _, a := range world.SortedValues(ck.kept) {
		if kept[a.Digest] != nil {
			continue
		}

		idle := time.Duration(state.Meta().LoggedTime - a.UnusedSince)
		hasExpired := IsCollectable(a) && idle >= ArtifactRetention()
		imageRetention := time.Duration(state.Meta().Settings.ImageRetentionMs) * time.Millisecond
		isOldDeploy := a.References == 0 && IsOfDeploys(a) && idle >= imageRetention
		mayGo := hasExpired || isOldDeploy || ck.mayHaveDeletion
		if needed[a.Digest] > 0 || !mayGo {
			w.FailRun("what VMs need is known", "index %d: artifact %.8s is forgotten; it had %d needs, for %v",
				state.Revision(), a.Digest, a.References, idle)
		}
	}
	ck.kept = kept
	ck.mayHaveDeletion = false
}

// referenceCounts has the number of references to each artifact, by digest.
type referenceCounts map[string]uint32

func countReferences(state *cluster.State) referenceCounts {
	counts := referenceCounts{}
	state.VMs("", func(vm *logv1.VM) bool {
		counts.add(vm.Spec, vm.Pins)
		for _, file := range bootspec.KernelFiles(vm.FallbackKernel) {
			counts[file.Digest]++
		}
		for _, earlier := range state.History(vm.Name) {
			counts.add(earlier.Spec, earlier.Pins)
		}
		return true
	})
	for snapshot := range state.Snapshots {
		counts.add(snapshot.Spec, snapshot.Pins)
	}
	counts.add(nil, state.Meta().GetPins())

	for _, k := range state.Kernels() {
		counts[k.Kernel.Digest]++
		counts[k.Initrd.Digest]++
		if k.Modules != nil {
			counts[k.Modules.Digest]++
		}
	}
	return counts
}

// add counts the files of a spec and its pins. Both may be nil.
func (counts referenceCounts) add(spec *blixardv1.VMSpec, pins *logv1.Pins) {
	boot := spec.GetBoot()
	files := []*blixardv1.ImageRef{boot.GetKernel(), boot.GetInitrd(), pins.GetLock()}
	for _, disk := range boot.GetDisks() {
		files = append(files, disk.Source)
	}
	for _, module := range spec.GetNixos().GetModules() {
		files = append(files, module.GetFile())
	}

	for _, file := range files {
		if file != nil {
			counts[file.Digest]++
		}
	}
}

// IsCollectable reports whether an artifact has no user, name or tag.
func IsCollectable(a *logv1.ArtifactRecord) bool {
	return a.References == 0 && a.Name == "" && len(a.GetContainer().GetReferences()) == 0
}
