package vmspec

import (
	"fmt"
	"path"
	"slices"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// SameBuild reports whether two specs agree in all fields that affect the build. A host adds
// devices, and all other interfaces and shares, at the start.
func SameBuild(a, b *blixardv1.VMSpec) bool {
	built := func(s *blixardv1.VMSpec) *blixardv1.VMSpec {
		return &blixardv1.VMSpec{
			Hypervisor: s.Hypervisor, Vcpus: s.Vcpus, MemoryBytes: s.MemoryBytes, Source: s.Source,
			Interfaces: s.NixosInterfaces(), Shares: s.NixosShares(),
		}
	}
	return logv1.Equal(built(a), built(b))
}

// SameGuest reports whether two specs differ at most in published ports and aliases, which change without a restart.
func SameGuest(a, b *blixardv1.VMSpec) bool {
	bare := func(s *blixardv1.VMSpec) *blixardv1.VMSpec {
		s = logv1.Clone(s)
		for _, n := range s.NetworkInterfaces() {
			n.Ports = nil
			n.Aliases = nil
		}
		return s
	}
	return logv1.Equal(bare(a), bare(b))
}

// CheckDisksKept rejects an update that changes the kind of VM or the kernel of a program, or removes or replaces a disk. A
// disk is created once, and can only grow. Mounted files can change, and a container image can change with its writable layer.
func CheckDisksKept(old, next *blixardv1.VMSpec) *logv1.Error {
	if fmt.Sprintf("%T", old.Source) != fmt.Sprintf("%T", next.Source) {
		return text.Invalid("spec", text.KindChanged)
	}
	if was := old.GetBoot(); was.GetProgram() != nil && !logv1.Equal(bootspec.KernelOf(was), bootspec.KernelOf(next.GetBoot())) {
		return text.Invalid("spec.boot.kernel", text.KernelChanged)
	}
	for _, d := range old.GetBoot().GetDisks() {
		i := slices.IndexFunc(next.GetBoot().GetDisks(), func(n *blixardv1.Disk) bool { return n.Name == d.Name })
		var same *blixardv1.Disk
		if i >= 0 {
			same = logv1.Clone(next.GetBoot().Disks[i])
			same.SizeBytes = d.SizeBytes
			same.Limit = d.Limit
		}
		was := old.GetBoot().Program
		p := next.GetBoot().GetProgram()
		canChange := followsSource(old, d) && p != nil && (d.Name != bootspec.RootDisk || p.WritableLayer != was.WritableLayer)
		if !logv1.Equal(d, same) && !canChange {
			return text.Invalid("spec.boot.disks", text.DiskChanged, d.Name)
		}
	}
	if err := CheckNoDiskShrinks(old, next); err != nil {
		return err
	}
	return checkNoImageShrinks(old, next)
}

// checkNoImageShrinks rejects an update that makes a disk of a NixOS system smaller. A rollback keeps the larger volume.
func checkNoImageShrinks(old, next *blixardv1.VMSpec) *logv1.Error {
	sizes := map[string]uint64{}
	for _, d := range old.GetNixos().GetDisks() {
		sizes[bootspec.ImageOf(d)] = d.SizeMiB()
	}

	for i, d := range next.GetNixos().GetDisks() {
		field := fmt.Sprintf("spec.nixos.disks[%d].size_bytes", i)
		image := bootspec.ImageOf(d)
		size, existed := sizes[image]
		switch {
		case existed && path.IsAbs(image) && d.SizeMiB() != size:
			return text.Invalid(field, text.HostImageResized, image, size)
		case d.SizeMiB() < size:
			return text.Invalid(field, text.DiskShrinks, image, size, d.SizeMiB())
		}
	}
	return nil
}

// followsSource reports whether a disk of a spec always has the content of its source.
func followsSource(spec *blixardv1.VMSpec, d *blixardv1.Disk) bool {
	return slices.Contains(bootspec.SharedDisks(spec.GetBoot()), d) || bootspec.IsFilesDisk(spec.GetBoot(), d)
}

// WithAddedDisks returns an earlier generation of a VM with the disks that were added to the
// image since: a rollback takes no disk from a VM.
func WithAddedDisks(g *logv1.Generation, vm *logv1.VM) *logv1.Generation {
	had := g
	for _, d := range vm.Spec.GetBoot().GetDisks() {
		if followsSource(vm.Spec, d) || slices.ContainsFunc(had.Spec.GetBoot().GetDisks(), func(o *blixardv1.Disk) bool { return o.Name == d.Name }) {
			continue
		}
		if g == had {
			g = logv1.Clone(had)
		}
		g.Spec.GetBoot().Disks = append(g.Spec.GetBoot().Disks, d)
		if w := g.WrittenSpec.GetBoot(); w != nil { // partial updates start from the written spec
			w.Disks = append(w.Disks, d)
		}
	}
	return g
}

// CheckNoDiskShrinks rejects a spec in which a disk is smaller than in old.
func CheckNoDiskShrinks(old, next *blixardv1.VMSpec) *logv1.Error {
	for i, n := range next.GetBoot().GetDisks() {
		for _, d := range old.GetBoot().GetDisks() {
			if n.Name == d.Name && n.SizeMiB() < d.SizeMiB() && !followsSource(old, d) {
				return text.Invalid(fmt.Sprintf("spec.boot.disks[%d].size_bytes", i), text.DiskShrinks, d.Name, d.SizeMiB(), n.SizeMiB())
			}
		}
	}
	return nil
}

// TakenAway names the first disk, volume or secret of old that next lacks, or returns "". A volume that becomes
// read-only counts too.
func TakenAway(old, next *blixardv1.VMSpec) string {
	for _, disk := range OwnDisks(old) {
		if !bootspec.HasOwnDisk(next, disk.Name) {
			return text.DiskNamed.With(disk.Name)
		}
	}
	for _, path := range bootspec.HostVolumes(old) {
		if !slices.Contains(bootspec.HostVolumes(next), path) {
			return text.DiskNamed.With(path)
		}
	}

	for _, had := range old.GetVolumes() {
		covers := func(m *blixardv1.VolumeMount) bool { return m.Volume == had.Volume && (had.ReadOnly || !m.ReadOnly) }
		if !slices.ContainsFunc(next.GetVolumes(), covers) {
			return text.VolumeNamed.With(had.Volume)
		}
	}

	for _, had := range old.GetSecrets() {
		if !slices.ContainsFunc(next.GetSecrets(), func(m *blixardv1.SecretMount) bool { return m.Secret == had.Secret }) {
			return text.SecretNamed.With(had.Secret)
		}
	}
	return ""
}
