package vmspec

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// ValidateVolume returns the first error in a volume's name and spec, or nil.
func ValidateVolume(name string, spec *logv1.VolumeSpec) *logv1.Error {
	if err := ValidateName(name); err != nil {
		return err
	}

	if n := spec.GetSizeMib(); n == 0 || n > MaxDiskMiB {
		return text.Invalid("spec.size_bytes", text.SizeOutOfRange, n, 1, MaxDiskMiB)
	}
	if format := spec.GetFormat(); format < 0 || format > logv1.VolumeFormat_VOLUME_FORMAT_RAW {
		return text.Invalid("spec.format", text.Unknown, format, "VOLUME_FORMAT_RAW")
	}

	switch {
	case spec.CopyCount > MaxCopies:
		return text.Invalid("spec.copies", text.OutOfRange, spec.CopyCount, 1, MaxCopies)
	case spec.CopyCount > 1 && spec.SizeMib > MaxReplicatedMiB:
		return text.Invalid("spec.copies", text.CopiesTooLarge)
	}
	return CheckBackup(spec.Backup)
}

// DiskOf returns the disk name under which a VM sees a volume.
func DiskOf(m *blixardv1.VolumeMount) string {
	if m.GetDisk() == "" {
		return m.GetVolume()
	}
	return m.GetDisk()
}

func checkVolumes(s *blixardv1.VMSpec) *logv1.Error {
	mounts := s.GetVolumes()
	ownDisks := s.GetBoot().GetDisks()
	switch {
	case len(mounts) == 0:
		return nil
	case NixBuilt(s):
		return text.Invalid("spec.volumes", text.VolumesOfNix)
	case s.GetBoot() == nil:
		return text.Invalid("spec.volumes", text.VolumesNeedImage)
	case len(mounts)+len(ownDisks) > mostDisks(s.GetBoot()):
		return text.Invalid("spec.volumes", text.TooMany, len(mounts)+len(ownDisks), mostDisks(s.GetBoot()))
	case s.GetOnHostLoss() == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE:
		return text.Invalid("spec.on_host_loss", text.VolumesNeedWait)
	}

	for i, mount := range mounts {
		if err := checkVolumeMount(fmt.Sprintf("spec.volumes[%d]", i), mount, mounts[:i], ownDisks); err != nil {
			return err
		}
	}
	return nil
}

// checkVolumeMount checks a mount, and that it shares no name with the earlier ones or with the VM's own disks.
func checkVolumeMount(field string, mount *blixardv1.VolumeMount, earlier []*blixardv1.VolumeMount, ownDisks []*blixardv1.Disk) *logv1.Error {
	volume := mount.GetVolume()
	if err := ValidateName(volume); err != nil {
		err.Field = field + ".volume"
		return err
	}
	if err := checkDiskLimit(field, mount.GetLimit()); err != nil {
		return err
	}
	if subpath := mount.Subpath; subpath != "" && (mount.MountPoint == "" || !isGuestPath("/"+subpath)) {
		return text.Invalid(field+".subpath", text.SubpathInvalid, subpath)
	}
	disk := DiskOf(mount)
	if !isDiskName(disk) {
		return text.Invalid(field+".disk", text.DiskNameInvalid, disk)
	}

	hasVolume := func(other *blixardv1.VolumeMount) bool { return other.GetVolume() == volume }
	if slices.ContainsFunc(earlier, hasVolume) {
		return text.Invalid(field+".volume", text.Duplicate, volume)
	}

	hasDisk := func(other *blixardv1.VolumeMount) bool { return DiskOf(other) == disk }
	isDisk := func(own *blixardv1.Disk) bool { return own.GetName() == disk }
	if slices.ContainsFunc(earlier, hasDisk) || slices.ContainsFunc(ownDisks, isDisk) {
		return text.Invalid(field+".disk", text.Duplicate, disk)
	}
	return nil
}

// MaxDiskMiB is the size of the largest disk: 64 TiB.
const MaxDiskMiB = 64 << 20
