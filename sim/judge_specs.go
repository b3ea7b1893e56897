package sim

import (
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// judgeSpecs checks spec generations:
//   - A generation always means the same spec.
//   - The recorded build and the running build of a generation are Nix's output for that spec.
//   - A VM is stopped for a newer spec only on request, and after the build.
type judgeSpecs struct {
	byGeneration map[specOf]*logv1.VMSpec
	newest       map[string]uint32 // spec generation, by uid
	// restart is the newest generation, by uid, for which a restart was asked.
	restart map[string]uint32
}

type specOf struct {
	uid        string
	generation uint32
}

func (j *judgeSpecs) subscribe(w *env) {
	eachGeneration(w, func() { *j = newJudgeSpecs() })
	onEntry(w, j.onEntry)
	on(w, func(e GuestStarted) { j.onGuestStart(w, e.Guest) })
	onGap(w, func(*cluster.State) { j.loadState(w, &w.newest) })
}

func newJudgeSpecs() judgeSpecs {
	return judgeSpecs{map[specOf]*logv1.VMSpec{}, map[string]uint32{}, map[string]uint32{}}
}

func (j *judgeSpecs) onEntry(w *env, n *newest) {
	for _, c := range n.changed {
		if c.is == nil || c.was != nil && c.was.Uid != c.is.Uid {
			j.forgetVM(c.was.GetUid())
		}
		if c.is != nil {
			j.checkVM(w, n, c.is)
		}
	}
}

// loadState resets the judge to a whole state.
func (j *judgeSpecs) loadState(w *env, n *newest) {
	*j = newJudgeSpecs()
	for _, vm := range sortedValues(n.vms) {
		j.checkVM(w, n, vm)
		j.restart[vm.Uid] = vm.SpecGeneration
	}
}

func (j *judgeSpecs) forgetVM(uid string) {
	for generation := range j.newest[uid] {
		delete(j.byGeneration, specOf{uid, generation + 1})
	}
	delete(j.newest, uid)
	delete(j.restart, uid)
}

func (j *judgeSpecs) checkVM(w *env, n *newest, vm *logv1.VM) {
	for _, d := range vm.Spec.GetImage().GetDisks() {
		if d.Source != nil && d.SizeMib < imageMib && d != bootspec.RootOf(vm.Spec.GetImage()) { // the root of a container is not a disk image
			w.failRun("a disk is as large as its image", "index %d: %s of %s has %d MiB, and its image holds %d", n.index, d.Name, vm.Name, d.SizeMib, imageMib)
		}
	}
	at := specOf{vm.Uid, vm.SpecGeneration}
	if old := j.byGeneration[at]; old != nil && old != vm.Spec && !sameSpec(old, vm.Spec) {
		w.failRun("a spec generation is one spec", "index %d: spec %d of %s was another", n.index, vm.SpecGeneration, vm.Name)
	}
	j.byGeneration[at], j.newest[vm.Uid] = vm.Spec, vm.SpecGeneration
	if vm.RestartWhenBuilt {
		j.restart[vm.Uid] = vm.SpecGeneration
	}
	if vm.Runner == nil || !vmspec.NixBuilt(vm.Spec) {
		return
	}
	w.checks["specs"]++
	if want := nixPath(vm.Uid, vm.Spec); vm.Runner.StorePath != want {
		w.failRun("a build matches its spec", "index %d: spec %d of %s is recorded as %s, and Nix makes %s of it",
			n.index, vm.SpecGeneration, vm.Name, vm.Runner.StorePath, want)
	}
}

// sameSpec compares specs without Prebuild, which changes without a new generation, and
// without disks: a rollback keeps those that were added.
func sameSpec(a, b *logv1.VMSpec) bool {
	if a.GetImage() != nil && b.GetImage() != nil {
		a, b = proto.CloneOf(a), proto.CloneOf(b)
		a.GetImage().Disks, b.GetImage().Disks = nil, nil
	}
	if a.GetPrebuild() != b.GetPrebuild() {
		a, b = proto.CloneOf(a), proto.CloneOf(b)
		a.Prebuild, b.Prebuild = 0, 0
	}
	return proto.Equal(a, b)
}

func (j *judgeSpecs) onGuestStart(w *env, g *guest) {
	spec := j.byGeneration[specOf{g.instance.UID, g.dir.specGeneration}]
	if g.runner == "" || !vmspec.NixBuilt(spec) {
		return
	}
	w.checks["specs"]++
	if want := nixPath(g.instance.UID, spec); g.runner != want {
		w.failRun("a build matches its spec", "%s: %s runs %s as spec %d, and Nix makes %s of that",
			g.m.Name, g.instance, g.runner, g.dir.specGeneration, want)
	}
}

// mayRestartForSpec reports whether a guest may be stopped for a newer spec. A restart must have
// been requested, and any Nix build must be complete on this host.
func (j *judgeSpecs) mayRestartForSpec(vm *logv1.VM, d *vmDir) bool {
	if vm.SpecGeneration == d.specGeneration || j.restart[vm.Uid] <= d.specGeneration {
		return false
	}
	return !vmspec.NixBuilt(vm.Spec) || d.nix.Generation > d.specGeneration
}
