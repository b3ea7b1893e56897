package vmspec

import (
	"cmp"
	"fmt"
	"path"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// SameBuild reports whether two specs agree in all fields that affect the build. A host adds
// devices, and all other interfaces and shares, at the start.
func SameBuild(a, b *blixardv1.VMSpec) bool {
	built := func(s *blixardv1.VMSpec) *blixardv1.VMSpec {
		source := s.Source
		if flake := s.GetFlake(); flake != nil {
			source = &blixardv1.VMSpec_Flake{Flake: withoutOrigin(flake)}
		}
		return &blixardv1.VMSpec{
			Hypervisor:  s.Hypervisor,
			Vcpus:       s.Vcpus,
			MemoryBytes: s.MemoryBytes,
			Source:      source,
			Interfaces:  s.NixosInterfaces(),
			Shares:      s.NixosShares(),
		}
	}
	return logv1.Equal(built(a), built(b))
}

// SameGuest reports whether two specs differ at most in published ports, domains, aliases and the fields of [SameGeneration],
// which change without a restart.
func SameGuest(a, b *blixardv1.VMSpec) bool {
	bare := func(s *blixardv1.VMSpec) *blixardv1.VMSpec {
		s = proto.CloneOf(s)
		EditContainers(s, func(container bootspec.Container) {
			clearPortsAndAliases(container.Spec.NetworkInterfaces())
			container.Spec.Domains = nil
		})
		return s
	}
	return SameGeneration(bare(a), bare(b))
}

// ChangedContainer returns the name of a container that only one of two specs has, or that differs in more than
// its published ports, domains, aliases, labels and annotations. Without one, the result is "".
func ChangedContainer(old, next *blixardv1.VMSpec) string {
	bare := func(spec *blixardv1.VMSpec, name string) *blixardv1.Container {
		container := proto.CloneOf(ContainerNamed(spec, name))
		if container != nil {
			clearPortsAndAliases(container.Interfaces)
			container.Domains = nil
			container.Labels = nil
			container.Annotations = nil
		}
		return container
	}
	for _, container := range slices.Concat(bootspec.PodContainers(old), bootspec.PodContainers(next)) {
		if !logv1.Equal(bare(old, container.Name), bare(next, container.Name)) {
			return container.Name
		}
	}
	return ""
}

func clearPortsAndAliases(interfaces []*blixardv1.Interface) {
	for _, iface := range interfaces {
		iface.Ports = nil
		iface.Aliases = nil
	}
}

// SameGeneration reports whether two specs differ at most in the fields for backups, on_host_loss and start_after. No running
// instance depends on these fields, so their change creates no generation.
func SameGeneration(a, b *blixardv1.VMSpec) bool {
	b = logv1.Shallow(b)
	b.Backup = a.GetBackup()
	b.BackupSystem = cmp.Or(a, b).BackupSystem
	b.BackupExclude = a.GetBackupExclude()
	b.OnHostLoss = a.GetOnHostLoss()
	b.StartAfter = a.GetStartAfter()
	return logv1.Equal(a, b)
}

// WithDataPoliciesOf returns a copy of an earlier generation with the present backup schedule of a VM, and with its owner's
// on_host_loss wait in place of replace. The disks keep their data in a rollback, so they must also keep their protection.
func WithDataPoliciesOf(g *logv1.Generation, vm *logv1.VM) *logv1.Generation {
	const wait = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	written := cmp.Or(vm.WrittenSpec, vm.Spec)

	g = proto.CloneOf(g)
	for _, spec := range []*blixardv1.VMSpec{g.Spec, cmp.Or(g.WrittenSpec, g.Spec)} {
		spec.Backup = written.Backup
		spec.BackupSystem = written.BackupSystem
		spec.BackupExclude = written.BackupExclude
		if allowsReplace(spec) && written.OnHostLoss == wait {
			spec.OnHostLoss = wait
		}
	}
	return g
}

// CheckDisksKept rejects an update that changes the kind of VM or the kernel of a program, or removes or replaces a
// writable disk. Such a disk is created once, and can only grow. A read-only disk has only the content of its source, so an
// update may replace it. A container's image changes only together with its writable layer.
func CheckDisksKept(old, next *blixardv1.VMSpec) *logv1.Error {
	if !hasSameKind(old, next) {
		return text.Invalid("spec", text.KindChanged)
	}

	oldBoot := old.GetBoot()
	nextBoot := next.GetBoot()
	if bootspec.HasPrograms(oldBoot) && !logv1.Equal(bootspec.KernelOf(oldBoot), bootspec.KernelOf(nextBoot)) {
		return text.Invalid("spec.boot.kernel", text.KernelChanged)
	}
	for _, disk := range oldBoot.GetDisks() {
		if !keepsDisk(nextBoot, disk) && !mayReplaceDisk(old, next, disk) {
			return text.Invalid("spec.boot.disks", text.DiskChanged, disk.Name)
		}
	}
	if confusesLayers(old, next) {
		return text.Invalid("spec.boot.disks", text.DiskChanged, bootspec.RootDisk)
	}

	if err := CheckNoDiskShrinks(old, next); err != nil {
		return err
	}
	return checkNoImageShrinks(old, next)
}

// findDisk returns the disk with a name, or nil.
func findDisk(boot *blixardv1.BootImage, name string) *blixardv1.Disk {
	for _, disk := range boot.GetDisks() {
		if disk.Name == name {
			return disk
		}
	}
	return nil
}

// keepsDisk reports whether boot has a disk that differs from old at most in its size and its limit.
func keepsDisk(boot *blixardv1.BootImage, old *blixardv1.Disk) bool {
	found := findDisk(boot, old.Name)
	if found == nil {
		return false
	}
	same := proto.CloneOf(found)
	same.SizeBytes = old.SizeBytes
	same.Limit = old.Limit
	return logv1.Equal(old, same)
}

// mayReplaceDisk reports whether an update may replace or remove a disk of old.
func mayReplaceDisk(old, next *blixardv1.VMSpec, disk *blixardv1.Disk) bool {
	isContainer := bootspec.HasPrograms(old.GetBoot())
	if !disk.ReadOnly || isContainer != bootspec.HasPrograms(next.GetBoot()) {
		return false
	}
	if isContainer && disk.Name == bootspec.RootDisk {
		return next.GetBoot().Program.GetWritableLayer() != old.GetBoot().Program.GetWritableLayer()
	}
	return true
}

// checkNoImageShrinks rejects an update that makes a disk of a NixOS system smaller. A rollback keeps the larger volume.
func checkNoImageShrinks(old, next *blixardv1.VMSpec) *logv1.Error {
	sizes := map[string]uint64{}
	for _, disk := range old.GetNixos().GetDisks() {
		if !disk.ReadOnly {
			sizes[bootspec.ImageOf(disk)] = disk.SizeMiB()
		}
	}

	for i, disk := range next.GetNixos().GetDisks() {
		field := fmt.Sprintf("spec.nixos.disks[%d].size_bytes", i)
		image := bootspec.ImageOf(disk)
		size, existed := sizes[image]
		switch {
		case existed && path.IsAbs(image) && disk.SizeMiB() != size:
			return text.Invalid(field, text.HostImageResized, image, size)
		case disk.SizeMiB() < size:
			return text.Invalid(field, text.DiskShrinks, image, size, disk.SizeMiB())
		}
	}
	return nil
}

// hasWritableDisk reports whether boot has a writable disk with a name.
func hasWritableDisk(boot *blixardv1.BootImage, name string) bool {
	disk := findDisk(boot, name)
	return disk != nil && !disk.ReadOnly
}

// putDisk adds a disk to boot, in the place of one with its name if there is any.
func putDisk(boot *blixardv1.BootImage, disk *blixardv1.Disk) {
	if i := slices.Index(boot.Disks, findDisk(boot, disk.Name)); i >= 0 {
		boot.Disks[i] = disk
		return
	}
	boot.Disks = append(boot.Disks, disk)
}

// WithAddedDisks returns an earlier generation of a VM with the writable disks that were added to the
// image since: a rollback takes no data from a VM.
func WithAddedDisks(g *logv1.Generation, vm *logv1.VM) *logv1.Generation {
	result := g
	for _, disk := range vm.Spec.GetBoot().GetDisks() {
		if disk.ReadOnly || hasWritableDisk(g.Spec.GetBoot(), disk.Name) {
			continue
		}

		if result == g {
			result = proto.CloneOf(g)
		}
		putDisk(result.Spec.GetBoot(), disk)
		if written := result.WrittenSpec.GetBoot(); written != nil { // partial updates start from the written spec
			putDisk(written, disk)
		}
	}
	return result
}

// CheckNoDiskShrinks rejects a spec in which a writable disk is smaller than in old.
func CheckNoDiskShrinks(old, next *blixardv1.VMSpec) *logv1.Error {
	for i, after := range next.GetBoot().GetDisks() {
		for _, before := range old.GetBoot().GetDisks() {
			shrinks := after.Name == before.Name && after.SizeMiB() < before.SizeMiB()
			if shrinks && !before.ReadOnly && !after.ReadOnly {
				field := fmt.Sprintf("spec.boot.disks[%d].size_bytes", i)
				return text.Invalid(field, text.DiskShrinks, before.Name, before.SizeMiB(), after.SizeMiB())
			}
		}
	}
	return nil
}

// FirstRemovedResource names the first disk, volume or secret of old that next lacks, or returns "". A volume that becomes
// read-only counts too.
func FirstRemovedResource(old, next *blixardv1.VMSpec) string {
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
		isSame := func(m *blixardv1.SecretMount) bool { return m.Secret == had.Secret }
		if !slices.ContainsFunc(next.GetSecrets(), isSame) {
			return text.SecretNamed.With(had.Secret)
		}
	}
	return ""
}
