package check

import (
	"cmp"
	"slices"
	"time"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
)

// artifactsChecker checks the reference counts of artifacts, including references from earlier specs.
// An artifact is collected only after an hour without references.
//
// The checker counts again after every entry that changes an artifact.
type artifactsChecker struct {
	kept map[string]*logv1.ArtifactRecord // by digest, as last seen
}

// ArtifactRetention returns how long an unused artifact is kept.
func ArtifactRetention() time.Duration {
	return cmp.Or(time.Duration(record.OverriddenLimits().ArtifactAge), time.Hour)
}

func (ck *artifactsChecker) subscribe(w *env) {
	w.eachGeneration(func() { ck.kept = nil })
	on(w, func(e world.StateFollowed) {
		if n := &w.Newest; e.Gap || n.ArtifactsChanged && n.Index == e.State.Revision() {
			ck.checkReferences(w, e.State)
		}
	})
}

func (ck *artifactsChecker) checkReferences(w *env, v *cluster.State) {
	kept := map[string]*logv1.ArtifactRecord{}
	v.Artifacts(func(a *logv1.ArtifactRecord) bool {
		kept[a.Digest] = a
		return true
	})
	if len(kept) == 0 && len(ck.kept) == 0 {
		return
	}
	w.checks["artifacts"]++
	needed := map[string]uint32{}
	need := func(spec *blixardv1.VMSpec, pins *logv1.Pins) {
		image := spec.GetBoot()
		files := []*blixardv1.ImageRef{image.GetKernel(), image.GetInitrd(), spec.GetFlake().GetPacked(), spec.GetFlake().GetClosure(), pins.GetLock()}
		for _, d := range image.GetDisks() {
			files = append(files, d.Source)
		}
		for _, m := range spec.GetNixos().GetModules() {
			files = append(files, m.GetFile())
		}
		for _, f := range files {
			if f != nil {
				needed[f.Digest]++
			}
		}
	}
	v.VMs("", func(vm *logv1.VM) bool {
		need(vm.Spec, vm.Pins)
		for _, g := range v.History(vm.Name) {
			need(g.Spec, g.Pins)
		}
		return true
	})
	v.Snapshots(func(p *logv1.VMSnapshot) bool {
		need(p.Spec, p.Pins)
		return true
	})
	need(nil, v.Meta().GetPins())
	for _, k := range v.Kernels() {
		needed[k.Kernel.Digest]++
		needed[k.Initrd.Digest]++
		if k.Modules != nil {
			needed[k.Modules.Digest]++
		}
	}
	deletes := slices.ContainsFunc(w.clients.History, func(op *client.Operation) bool { return op.Command.GetDeleteImage() != nil })
	for _, a := range world.SortedValues(kept) {
		if a.References != needed[a.Digest] {
			w.FailRun("what VMs need is known", "index %d: artifact %.8s counts %d needs, and there are %d",
				v.Revision(), a.Digest, a.References, needed[a.Digest])
		}
	}
	for _, a := range world.SortedValues(ck.kept) {
		idle := time.Duration(v.Meta().LoggedTime - a.UnusedSince)
		wanted := !deletes && (!IsCollectable(a) || idle < ArtifactRetention()) // one step may remove the last user, and delete the image
		if kept[a.Digest] == nil && (needed[a.Digest] > 0 || wanted) {
			w.FailRun("what VMs need is known", "index %d: artifact %.8s is forgotten; it had %d needs, for %v", v.Revision(), a.Digest, a.References, idle)
		}
	}
	ck.kept = kept
}

// IsCollectable reports whether an artifact has no user, name or tag.
func IsCollectable(a *logv1.ArtifactRecord) bool {
	return a.References == 0 && a.Name == "" && len(a.GetContainer().GetReferences()) == 0
}
