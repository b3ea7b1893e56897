package sim

import (
	"slices"
	"time"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// judgeArtifacts checks the reference counts of artifacts, including references from earlier specs.
// An artifact is collected only after an hour without references.
//
// The judge counts again after every entry that changes an artifact.
type judgeArtifacts struct {
	kept map[string]*logv1.ArtifactRecord // by digest, as last seen
}

// keptFor is how long an unused artifact is kept.
const keptFor = time.Hour

func (j *judgeArtifacts) subscribe(w *env) {
	eachGeneration(w, func() { j.kept = nil })
	on(w, func(e StateFollowed) {
		if n := &w.newest; e.Gap || n.artifactsChanged && n.index == e.State.Revision() {
			j.checkReferences(w, e.State)
		}
	})
}

func (j *judgeArtifacts) checkReferences(w *env, v *cluster.State) {
	kept := map[string]*logv1.ArtifactRecord{}
	v.Artifacts(func(a *logv1.ArtifactRecord) bool {
		kept[a.Digest] = a
		return true
	})
	if len(kept) == 0 && len(j.kept) == 0 {
		return
	}
	w.checks["artifacts"]++
	needed := map[string]uint32{}
	need := func(spec *logv1.VMSpec, pins *logv1.Pins) {
		image := spec.GetImage()
		files := []*logv1.Artifact{image.GetKernel(), image.GetInitrd(), spec.GetFlake().GetPacked(), spec.GetFlake().GetClosure(), pins.GetLock()}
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
		need(p.Spec, nil)
		return true
	})
	need(nil, v.Meta().GetPins())
	for _, k := range v.Kernels() {
		needed[k.Kernel.Digest]++
		needed[k.Initrd.Digest]++
	}
	deletes := slices.ContainsFunc(w.clients.history, func(op *Operation) bool { return op.command.GetDeleteImage() != nil })
	for _, a := range sortedValues(kept) {
		if a.References != needed[a.Digest] {
			w.failRun("what VMs need is known", "index %d: artifact %.8s counts %d needs, and there are %d", v.Revision(), a.Digest, a.References, needed[a.Digest])
		}
	}
	for _, a := range sortedValues(j.kept) {
		idle := time.Duration(v.Meta().LoggedTime - a.UnusedSince)
		wanted := !deletes && (a.Name != "" || len(a.GetContainer().GetReferences()) > 0 || idle < keptFor)
		if kept[a.Digest] == nil && (a.References > 0 || needed[a.Digest] > 0 || wanted) {
			w.failRun("what VMs need is known", "index %d: artifact %.8s is forgotten; it had %d needs, for %v", v.Revision(), a.Digest, a.References, idle)
		}
	}
	j.kept = kept
}

// isCollectable reports whether an artifact has no user, name or tag.
func isCollectable(a *logv1.ArtifactRecord) bool {
	return a.References == 0 && a.Name == "" && len(a.GetContainer().GetReferences()) == 0
}
