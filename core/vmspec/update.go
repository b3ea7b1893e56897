package vmspec

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/mutants/mutant"
	"github.com/blixard/blixard/vmm/bootspec"
)

// SameBuild reports whether two specs agree in all fields that affect the build. A host adds
// interfaces, devices and shares at the start.
func SameBuild(a, b *logv1.VMSpec) bool {
	built := func(s *logv1.VMSpec) *logv1.VMSpec {
		return &logv1.VMSpec{Hypervisor: s.Hypervisor, Vcpus: s.Vcpus, MemoryMib: s.MemoryMib, Source: s.Source}
	}
	return logv1.Equal(built(a), built(b))
}

// SameGuest reports whether two specs differ at most in published ports and aliases, which change without a restart.
func SameGuest(a, b *logv1.VMSpec) bool {
	bare := func(s *logv1.VMSpec) *logv1.VMSpec {
		s = logv1.Clone(s)
		for _, n := range s.GetNetworks() {
			n.Ports, n.Aliases = nil, nil
		}
		return s
	}
	return logv1.Equal(bare(a), bare(b))
}

// CheckDisksKept rejects an update that changes the kind of VM or the kernel of a program, or removes or replaces a disk. A
// disk is created once, and can only grow. Mounted files can change, and a container image can change with its writable layer.
func CheckDisksKept(old, next *logv1.VMSpec) *logv1.Error {
	if fmt.Sprintf("%T", old.Source) != fmt.Sprintf("%T", next.Source) {
		return invalidField("spec", text.KindChanged)
	}
	if was := old.GetImage(); was.GetProgram() != nil && !logv1.Equal(bootspec.KernelOf(was), bootspec.KernelOf(next.GetImage())) {
		return invalidField("spec.image.kernel", text.KernelChanged)
	}
	for _, d := range old.GetImage().GetDisks() {
		i := slices.IndexFunc(next.GetImage().GetDisks(), func(n *logv1.Disk) bool { return n.Name == d.Name })
		var same *logv1.Disk
		if i >= 0 {
			same = logv1.Clone(next.GetImage().Disks[i])
			same.SizeMib, same.Limit = d.SizeMib, d.Limit
		}
		was, p := old.GetImage().Program, next.GetImage().GetProgram()
		canChange := followsSource(old, d) && p != nil && (d.Name != bootspec.RootDisk || p.WritableLayer != was.WritableLayer)
		if !logv1.Equal(d, same) && !canChange {
			return invalidField("spec.image.disks", text.DiskChanged, d.Name)
		}
	}
	if err := CheckNoDiskShrinks(old, next); err != nil {
		return err
	}
	sizes := map[string]uint64{}
	for _, v := range old.GetNixos().GetVolumes() {
		sizes[ImageOf(v)] = v.GetRoot().GetSizeMib() + v.GetData().GetSizeMib()
	}
	for i, v := range next.GetNixos().GetVolumes() {
		if size, ok := sizes[ImageOf(v)]; ok && size != v.GetRoot().GetSizeMib()+v.GetData().GetSizeMib() {
			return invalidField(fmt.Sprintf("spec.nixos.volumes[%d]", i), text.NixVolumeChanged, ImageOf(v), size)
		}
	}
	return nil
}

// followsSource reports whether a disk of a spec always has the content of its source.
func followsSource(spec *logv1.VMSpec, d *logv1.Disk) bool {
	return slices.Contains(bootspec.SharedDisks(spec.GetImage()), d) || bootspec.IsFilesDisk(spec.GetImage(), d)
}

// WithAddedDisks returns an earlier generation of a VM with the disks that were added to the
// image since: a rollback takes no disk from a VM.
func WithAddedDisks(g *logv1.Generation, vm *logv1.VM) *logv1.Generation {
	had := g
	for _, d := range vm.Spec.GetImage().GetDisks() {
		if followsSource(vm.Spec, d) || slices.ContainsFunc(had.Spec.GetImage().GetDisks(), func(o *logv1.Disk) bool { return o.Name == d.Name }) || mutant.On("RollbackHidesDisk") {
			continue
		}
		if g == had {
			g = logv1.Clone(had)
		}
		g.Spec.GetImage().Disks = append(g.Spec.GetImage().Disks, d)
		if w := g.WrittenSpec.GetImage(); w != nil { // partial updates start from the written spec
			w.Disks = append(w.Disks, d)
		}
	}
	return g
}

// CheckNoDiskShrinks rejects a spec in which a disk is smaller than in old.
func CheckNoDiskShrinks(old, next *logv1.VMSpec) *logv1.Error {
	for i, n := range next.GetImage().GetDisks() {
		for _, d := range old.GetImage().GetDisks() {
			if n.Name == d.Name && n.SizeMib < d.SizeMib && !followsSource(old, d) && !mutant.On("DiskShrinks") {
				return invalidField(fmt.Sprintf("spec.image.disks[%d].size_mib", i), text.DiskShrinks, d.Name, d.SizeMib, n.SizeMib)
			}
		}
	}
	return nil
}
