package sim

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A spec generation is one spec for ever. What is recorded as built for it, and
// what of Nix's runs as it, is what Nix makes of that spec; a rollback gives back
// the spec before. And a VM is stopped for a newer spec only when that was asked
// for and is built.
//
// The judge keeps the specs that it saw: no two that people write are equal.
type judgeSpecs struct {
	had map[specOf]*logv1.VMSpec
	// history is, by uid, what the VM can go back to, the newest last.
	history map[string][]*logv1.VMSpec
	newest  map[string]uint32 // spec generation, by uid
	// restart is the newest generation, by uid, for which a restart was asked.
	restart map[string]uint32
}

type specOf struct {
	uid        string
	generation uint32
}

// mostHistory is how many specs a VM can go back.
const mostHistory = 5

func newJudgeSpecs() judgeSpecs {
	return judgeSpecs{map[specOf]*logv1.VMSpec{}, map[string][]*logv1.VMSpec{}, map[string]uint32{}, map[string]uint32{}}
}

// entry looks at what one entry has changed.
func (j *judgeSpecs) entry(w *World, n *newest) {
	for _, c := range n.changed {
		if c.is == nil || c.was != nil && c.was.Uid != c.is.Uid {
			j.forget(c.was.GetUid())
		}
		if c.is != nil {
			j.take(w, n, c.is)
		}
	}
}

// anew takes over a state of which not every entry was seen.
func (j *judgeSpecs) anew(w *World, n *newest) {
	*j = newJudgeSpecs()
	for _, vm := range sorted(n.vms) {
		j.take(w, n, vm)
		j.restart[vm.Uid] = vm.SpecGeneration
	}
}

func (j *judgeSpecs) forget(uid string) {
	for generation := range j.newest[uid] {
		delete(j.had, specOf{uid, generation + 1})
	}
	delete(j.history, uid)
	delete(j.newest, uid)
	delete(j.restart, uid)
}

func (j *judgeSpecs) take(w *World, n *newest, vm *logv1.VM) {
	for _, d := range vm.Spec.GetImage().GetDisks() {
		if d.Source != nil && d.SizeMib < imageMib && d != vmspec.RootOf(vm.Spec.GetImage()) { // that holds no disk image
			w.fail("a disk is as large as its image", "index %d: %s of %s has %d MiB, and its image holds %d", n.index, d.Name, vm.Name, d.SizeMib, imageMib)
		}
	}
	at, before := specOf{vm.Uid, vm.SpecGeneration}, specOf{vm.Uid, vm.SpecGeneration - 1}
	switch old := j.had[at]; {
	case old != nil:
		if !sameSpec(old, vm.Spec) {
			w.fail("a spec generation is one spec", "index %d: spec %d of %s was another", n.index, vm.SpecGeneration, vm.Name)
		}
	case j.had[before] != nil:
		j.follow(w, n, vm, j.had[before])
	case len(j.history[vm.Uid]) > 0:
		delete(j.history, vm.Uid) // one is missing, and what can be gone back to is not known
	}
	j.had[at], j.newest[vm.Uid] = vm.Spec, vm.SpecGeneration
	if vm.RestartWhenBuilt {
		j.restart[vm.Uid] = vm.SpecGeneration
	}
	if vm.Runner == nil || !vmspec.NixBuilt(vm.Spec) {
		return
	}
	w.judges.judged["specs"]++
	if want := nixPath(vm.Uid, vm.Spec); vm.Runner.StorePath != want {
		w.fail("what is built is what the spec says", "index %d: spec %d of %s is recorded as %s, and Nix makes %s of it",
			n.index, vm.SpecGeneration, vm.Name, vm.Runner.StorePath, want)
	}
}

// follow takes over a spec that comes after another: one of those before it is
// what a rollback gives back, and is no longer what can be gone back to.
func (j *judgeSpecs) follow(w *World, n *newest, vm *logv1.VM, last *logv1.VMSpec) {
	list := j.history[vm.Uid]
	i := len(list) - 1
	for i >= 0 && !sameSpec(list[i], vm.Spec) {
		i--
	}
	if sameSpec(last, vm.Spec) { // it is built again with newer inputs, and goes back to nothing
		i = -1
	}
	if i >= 0 {
		w.judges.judged["specs"]++
		if i != len(list)-1 && !j.chosen(w, vm) {
			w.fail("a rollback gives back the spec before", "index %d: spec %d of %s is the one %d before the last", n.index, vm.SpecGeneration, vm.Name, len(list)-1-i)
		}
		list = slices.Delete(list, i, i+1)
	}
	list = append(list, last)
	j.history[vm.Uid] = list[max(0, len(list)-mostHistory):]
}

// chosen reports whether a client has named the generation that had the VM's spec first, or has
// changed single fields. Such a change can lead back to an earlier spec.
func (j *judgeSpecs) chosen(w *World, vm *logv1.VM) bool {
	return slices.ContainsFunc(w.history, func(op *Operation) bool {
		if u := op.command.GetUpdateVm(); u.GetName() == vm.Name && len(u.Fields) > 0 {
			return true
		}
		r := op.command.GetRollbackVm()
		return r.GetName() == vm.Name && r.SpecGeneration != 0 && sameSpec(j.had[specOf{vm.Uid, r.SpecGeneration}], vm.Spec)
	})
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

func (j *judgeSpecs) forked(w *World, g *guest) {
	spec := j.had[specOf{g.instance.UID, g.dir.spec}]
	if g.runner == "" || !vmspec.NixBuilt(spec) {
		return
	}
	w.judges.judged["specs"]++
	if want := nixPath(g.instance.UID, spec); g.runner != want {
		w.fail("what is built is what the spec says", "%s: %s runs %s as spec %d, and Nix makes %s of that",
			g.m.Name, g.instance, g.runner, g.dir.spec, want)
	}
}

// mayRenew says that what runs may be stopped for a newer spec: one was asked
// for, and, where Nix has to build it, is built here.
func (j *judgeSpecs) mayRenew(vm *logv1.VM, d *vmDir) bool {
	if vm.SpecGeneration == d.spec || j.restart[vm.Uid] <= d.spec {
		return false
	}
	return !vmspec.NixBuilt(vm.Spec) || d.nix.Generation > d.spec
}
