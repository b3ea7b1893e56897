package vmspec

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/hypervisor"
)

// The limits of replicated disks. A writer has two bitmaps of a disk for each other copy.
const (
	MaxCopies        = 3
	MaxReplicatedMiB = 4 << 20
)

// Copies is the capability to write replicated volumes.
var (
	Copies     = hypervisor.Of(logv1.Capability_CAPABILITY_COPIES)
	WantCopies = schedule.Want{Bit: uint64(Copies), Name: hypervisor.Name(logv1.Capability_CAPABILITY_COPIES)}
)

func checkCopies(s *blixardv1.VMSpec) *logv1.Error {
	const field = "spec.copies"
	switch {
	case s.Copies > MaxCopies:
		return invalidField(field, text.OutOfRange, s.Copies, 1, MaxCopies)
	case s.Copies <= 1:
	case s.GetProcess() != nil:
		return invalidField(field, text.CopiesOfProcess)
	case len(s.AttachedShares()) > 0:
		return invalidField(field, text.CopiesWithShares)
	case len(s.Devices) > 0:
		return invalidField(field, text.CopiesWithDevices)
	case s.OnHostLoss == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE:
		return invalidField(field, text.CopiesWithReplace)
	case slices.ContainsFunc(s.GetBoot().GetDisks(), func(d *blixardv1.Disk) bool { return !d.GetReadOnly() && d.SizeMiB() > MaxReplicatedMiB }):
		return invalidField(field, text.CopiesTooLarge)
	case NixBuilt(s):
		return checkNixCopies(s)
	}
	return nil
}

// IsOwnMount reports whether the volume of a mount holds the VM's own disk with the name m.Disk, so that the disk
// can have copies. Only WithOwnMounts adds such mounts, because ValidateVM rejects the names of their volumes.
func IsOwnMount(m *blixardv1.VolumeMount) bool { return isOwnVolumeName(m.GetVolume()) }

// OwnMount returns the mount of the volume that holds a VM's own disk, or nil.
func OwnMount(spec *blixardv1.VMSpec, disk string) *blixardv1.VolumeMount {
	if i := slices.IndexFunc(spec.GetVolumes(), func(m *blixardv1.VolumeMount) bool { return IsOwnMount(m) && m.Disk == disk }); i >= 0 {
		return spec.Volumes[i]
	}
	return nil
}

// SizeOfOwn returns the MiB of the disk that an own mount holds, or 0 for another mount.
func SizeOfOwn(spec *blixardv1.VMSpec, m *blixardv1.VolumeMount) uint64 {
	for _, d := range spec.GetBoot().GetDisks() {
		if IsOwnMount(m) && d.Name == m.Disk {
			return d.SizeMiB()
		}
	}
	for _, v := range nixVolumes(spec) {
		if IsOwnMount(m) && v.Image == m.Disk {
			return v.SizeMiB()
		}
	}
	return 0
}

// SourceOfOwn returns the name of the disk that has the data of an own mount until its volume is made.
func SourceOfOwn(spec *blixardv1.VMSpec, m *blixardv1.VolumeMount) string {
	if spec.GetFlake() != nil {
		return Directory
	}
	return m.Disk
}

// IsInVolumes reports whether own volumes have taken over all data of a disk. volume returns the record with a name.
func IsInVolumes(spec *blixardv1.VMSpec, disk string, volume func(string) *logv1.ClusterVolume) (isIn bool) {
	for _, m := range spec.Volumes {
		if IsOwnMount(m) && SourceOfOwn(spec, m) == disk {
			if isIn = volume(m.Volume).GetStatus().GetMade(); !isIn {
				break
			}
		}
	}
	return isIn
}

// WithoutOwnMounts returns a shallow copy of a VM's spec that ValidateVM accepts.
func WithoutOwnMounts(spec *blixardv1.VMSpec) *blixardv1.VMSpec {
	spec = logv1.Shallow(spec)
	spec.Volumes = slices.DeleteFunc(spec.Volumes, IsOwnMount)
	return spec
}

// DefaultCopies returns the number of copies for a new VM: that of its spec, or else standard if the VM keeps data
// and can have copies. volume returns the record with a name.
func DefaultCopies(spec *blixardv1.VMSpec, standard uint32, volume func(string) *logv1.ClusterVolume) uint32 {
	if spec.Copies != 0 || standard <= 1 || !KeepsData(spec) || spec.DeleteAfterEnd {
		return spec.Copies
	}
	isTooLarge := func(m *blixardv1.VolumeMount) bool { return volume(m.Volume).GetSpec().GetSizeMib() > MaxReplicatedMiB }
	with := logv1.Shallow(spec)
	if with.Copies = standard; ValidateVM("a", with) != nil || slices.ContainsFunc(spec.Volumes, isTooLarge) {
		return 0
	}
	return standard
}

// WithOwnMounts returns the next spec of a VM, with the number of copies and the own mounts of its present one.
// With more than one copy, each other writable disk gets an own mount too. The error is that of a spec which
// can't have copies. volume returns the record with a name.
//
// A NixOS VM or a flake may drop a disk. The volume is kept, and is mounted again by a spec that names the disk.
func WithOwnMounts(next *blixardv1.VMSpec, vm *logv1.VM, volume func(string) *logv1.ClusterVolume) (*blixardv1.VMSpec, *logv1.Error) {
	spec := WithoutOwnMounts(next)
	spec.Copies = cmp.Or(spec.Copies, vm.Spec.Copies)
	volumeOf := func(disk string) string { return vm.Name + "." + disk + "." + vm.Uid }
	exists := func(disk string) bool { return volume(volumeOf(disk)) != nil }
	disks := OwnDisks(spec)
	if NixBuilt(spec) {
		disks = nil
		for _, v := range nixVolumes(spec) {
			disks = append(disks, v.GetImage())
		}
	}
	if spec.Copies <= 1 && !slices.ContainsFunc(vm.Spec.Volumes, IsOwnMount) && !slices.ContainsFunc(disks, exists) {
		return spec, nil
	}
	replicated := logv1.Shallow(spec)
	replicated.Copies = max(spec.Copies, 2)
	if err := ValidateVM(vm.Name, replicated); err != nil && spec.Copies <= 1 {
		return nil, invalidField(err.Field, text.CopiesWithOne, err.Message)
	} else if err != nil {
		return nil, err
	}
	for _, name := range disks {
		if spec.Copies > 1 || exists(name) || NixBuilt(spec) {
			spec.Volumes = append(spec.Volumes, &blixardv1.VolumeMount{Volume: volumeOf(name), Disk: name})
		}
	}
	return spec, nil
}

// Supports reports whether one of the hypervisors that can run a spec has a capability.
func Supports(spec *blixardv1.VMSpec, c hypervisor.Set) bool {
	return slices.ContainsFunc(Kinds(spec, Wanted(spec)|c), func(k *hypervisor.Kind) bool { return k.Can().Has(c) })
}

// IsAddedBlank reports whether an own mount of a VM's next spec holds a new, empty disk. The host creates such a volume without a start.
func IsAddedBlank(next *blixardv1.VMSpec, vm *logv1.VM, m *blixardv1.VolumeMount) bool {
	isBlank := slices.ContainsFunc(next.GetBoot().GetDisks(), func(d *blixardv1.Disk) bool { return d.Name == m.Disk && d.Source == nil })
	return isBlank && !slices.ContainsFunc(vm.Disks, func(d *logv1.VMDisk) bool { return d.Name == m.Disk })
}
