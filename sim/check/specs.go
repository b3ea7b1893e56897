package check

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/bootspec"
)

// specsChecker checks spec generations:
//   - A generation always means the same spec.
//   - The recorded build and the running build of a generation are Nix's output for that spec.
//   - A VM is stopped for a newer spec only on request, and after the build.
//   - After a switch, no guest starts with an older spec.
type specsChecker struct {
	byGeneration map[specOf]*blixardv1.VMSpec
	newest       map[string]uint32 // spec generation, by uid
	// restart is the newest generation, by uid, for which a restart was asked.
	restart map[string]uint32
	// switched is the newest generation, by uid, that a guest has activated.
	switched map[string]uint32
	// offered has the systems that restores have asked for, by the names of their VMs. Nix has built them for another uid.
	offered map[string][]restoredSystem
	// restored has those that a VM has got, by its uid.
	restored map[string][]restoredSystem
}

type restoredSystem struct {
	path   string
	inputs string // the store path of the spec without any uid
}

type specOf struct {
	uid        string
	generation uint32
}

func (ck *specsChecker) subscribe(w *env) {
	ck.offered = map[string][]restoredSystem{}
	ck.restored = map[string][]restoredSystem{}
	on(w, func(e world.SystemChosen) {
		ck.offered[e.VM] = append(ck.offered[e.VM], restoredSystem{e.Path, world.StorePath("", e.Spec)})
	})
	on(w, func(e world.EntryApplied) { ck.onRestore(w, w.access.acceptedCommand(e.Changes).GetRestoreBackup()) })
	w.eachGeneration(ck.reset)
	w.onEntry(ck.onEntry)
	on(w, func(e world.GuestStarted) { ck.onGuestStart(w, e.Guest) })
	on(w, func(e world.GuestSwitched) { ck.onGuestSwitch(w, e.Guest) })
	w.onGap(func(*cluster.State) { ck.loadState(w, &w.Newest) })
}

func (ck *specsChecker) reset() {
	*ck = specsChecker{
		restored:     ck.restored,
		offered:      ck.offered,
		byGeneration: map[specOf]*blixardv1.VMSpec{},
		newest:       map[string]uint32{},
		restart:      map[string]uint32{},
		switched:     map[string]uint32{},
	}
}

func (ck *specsChecker) onEntry(w *env, latest *newest.State) {
	for _, change := range latest.ChangedVMs {
		isReplaced := change.Old != nil && change.Old.Uid != change.New.GetUid()
		if change.New == nil || isReplaced {
			ck.forgetVM(change.Old.GetUid())
		}
		if change.New != nil {
			ck.checkVM(w, latest, change.New)
		}
	}
}

// onRestore notes the systems that an applied restore, which may be nil, has given to its VMs.
func (ck *specsChecker) onRestore(w *env, op *logv1.RestoreBackupOp) {
	for _, restored := range op.GetVms() {
		if vm := w.Newest.VMs[restored.Name]; vm != nil {
			ck.bindRestored(vm, restored.Generation.GetRunner().GetStorePath())
		}
	}
}

func (ck *specsChecker) bindRestored(vm *logv1.VM, path string) {
	for _, system := range ck.offered[vm.Name] {
		if system.path == path && !slices.Contains(ck.restored[vm.Uid], system) {
			ck.restored[vm.Uid] = append(ck.restored[vm.Uid], system)
		}
	}
}

// loadState resets the checker to a whole state.
func (ck *specsChecker) loadState(w *env, latest *newest.State) {
	ck.reset()
	for _, vm := range world.SortedValues(latest.VMs) {
		if vm.Runner != nil { // a missed entry may have restored it
			ck.bindRestored(vm, vm.Runner.StorePath)
		}
		ck.checkVM(w, latest, vm)
		ck.restart[vm.Uid] = vm.SpecGeneration
	}
}

func (ck *specsChecker) forgetVM(uid string) {
	for generation := range ck.newest[uid] {
		delete(ck.byGeneration, specOf{uid, generation + 1})
	}
	delete(ck.newest, uid)
	delete(ck.restart, uid)
	delete(ck.switched, uid)
}

// isRestored reports whether a backup has provided a path as the system of a VM with a spec.
func (ck *specsChecker) isRestored(uid string, spec *blixardv1.VMSpec, path string) bool {
	return slices.Contains(ck.restored[uid], restoredSystem{path, world.StorePath("", spec)})
}

func (ck *specsChecker) checkVM(w *env, latest *newest.State, vm *logv1.VM) {
	for _, container := range bootspec.Containers(vm.Spec) {
		boot := container.Spec.GetBoot()
		for _, disk := range boot.GetDisks() {
			hasImage := disk.Source != nil && disk != bootspec.RootOf(boot) // the root of a container is not a disk image
			if hasImage && disk.SizeMiB() < client.ImageMiB {
				w.FailRun("a disk is as large as its image", "index %d: %s of %s has %d MiB, and its image holds %d",
					latest.Index, disk.Name, vm.Name, disk.SizeMiB(), client.ImageMiB)
			}
		}
	}

	at := specOf{vm.Uid, vm.SpecGeneration}
	old := ck.byGeneration[at]
	if old != nil && old != vm.Spec && !sameSpec(old, vm.Spec) {
		w.FailRun("a spec generation is one spec", "index %d: spec %d of %s was another", latest.Index, vm.SpecGeneration, vm.Name)
	}
	ck.byGeneration[at] = vm.Spec
	ck.newest[vm.Uid] = vm.SpecGeneration
	if vm.RestartWhenBuilt {
		ck.restart[vm.Uid] = vm.SpecGeneration
	}

	if vm.Runner == nil || !vmspec.NixBuilt(vm.Spec) {
		return
	}
	w.checks["specs"]++
	if want := world.StorePath(vm.Uid, vm.Spec); vm.Runner.StorePath != want && !ck.isRestored(vm.Uid, vm.Spec, vm.Runner.StorePath) {
		w.FailRun("a build matches its spec", "index %d: spec %d of %s is recorded as %s, and Nix makes %s of it",
			latest.Index, vm.SpecGeneration, vm.Name, vm.Runner.StorePath, want)
	}
}

// sameSpec compares specs without Prebuild and the others that change without a new generation, and
// without disks: a rollback keeps those that were added. The kernel of containers has kernelsChecker.
func sameSpec(a, b *blixardv1.VMSpec) bool {
	a = withKernelOf(a, b)
	if a.GetBoot() != nil && b.GetBoot() != nil {
		a = proto.CloneOf(a)
		b = proto.CloneOf(b)
		a.GetBoot().Disks = nil
		b.GetBoot().Disks = nil
	}
	if a.GetPrebuild() != b.GetPrebuild() {
		a = proto.CloneOf(a)
		b = proto.CloneOf(b)
		a.Prebuild = 0
		b.Prebuild = 0
	}
	return logv1.Equal(generationPart(a), generationPart(b))
}

// withKernelOf returns a spec with the kernel of another one, if both have containers.
func withKernelOf(spec, other *blixardv1.VMSpec) *blixardv1.VMSpec {
	if !bootspec.HasPrograms(other.GetBoot()) {
		return spec
	}
	return vmspec.WithKernelOf(spec, other.GetBoot())
}

// generationPart returns a spec without the fields whose update creates no generation (docs/spec/vms.md).
func generationPart(spec *blixardv1.VMSpec) *blixardv1.VMSpec {
	spec = logv1.Shallow(spec)
	spec.Backup = ""
	spec.BackupSystem = nil
	spec.BackupExclude = nil
	spec.OnHostLoss = 0
	spec.StartAfter = nil
	return spec
}

func (ck *specsChecker) onGuestStart(w *env, guest *world.Guest) {
	spec := ck.byGeneration[specOf{guest.Instance.UID, guest.Dir.SpecGeneration}]
	if guest.Runner == "" || !vmspec.NixBuilt(spec) {
		return
	}

	w.checks["specs"]++
	if switched := ck.switched[guest.Instance.UID]; guest.Dir.SpecGeneration < switched {
		w.FailRun("no older system follows a switch", "%s: %s runs spec %d after a switch to %d",
			guest.Machine.Name, guest.Instance, guest.Dir.SpecGeneration, switched)
	}
	if want := world.StorePath(guest.Instance.UID, spec); guest.System() != want && !ck.isRestored(guest.Instance.UID, spec, guest.System()) {
		w.FailRun("a build matches its spec", "%s: %s runs %s as spec %d, and Nix makes %s of that",
			guest.Machine.Name, guest.Instance, guest.System(), guest.Dir.SpecGeneration, want)
	}
}

// onGuestSwitch checks that a guest has activated the system of its spec, and that this system suits the booted machine.
func (ck *specsChecker) onGuestSwitch(w *env, guest *world.Guest) {
	ck.onGuestStart(w, guest)
	w.checkRoots(guest.Machine)
	if guest.Instance.Generation == w.Generation { // a restored cluster may have an older spec
		ck.switched[guest.Instance.UID] = guest.Dir.SpecGeneration
	}

	booted := guest.Dir.SizedBy.GetFlake()
	now := guest.Spec.GetFlake()
	hasSameKernel := booted.Config.GetActivation() != nil && booted.Config.Activation.Kernel == now.Config.GetActivation().GetKernel()
	hasSameDevices := booted.Config.GetMemoryBytes() == now.Config.GetMemoryBytes() && len(booted.Imports) == len(now.Imports)
	if !hasSameKernel || !hasSameDevices {
		w.FailRun("a switch changes only the system", "%s: %s has booted %v, and has switched to %v", guest.Machine.Name, guest.Instance, booted, now)
	}
}

// mayRestartForSpec reports whether a guest may be stopped for a newer spec. A restart must have
// been requested, and any Nix build must be complete on this host.
func (ck *specsChecker) mayRestartForSpec(vm *logv1.VM, d *world.Dir) bool {
	// docs/spec/nix.md: "If the guest answers that it does not run the new system, the VM restarts with it."
	if d.SwitchError != "" {
		return true
	}
	if vm.SpecGeneration == d.SpecGeneration || ck.restart[vm.Uid] <= d.SpecGeneration {
		return false
	}
	return !vmspec.NixBuilt(vm.Spec) || d.Nix.Generation > d.SpecGeneration
}
