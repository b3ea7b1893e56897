package vmspec

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/hypervisor"
)

var (
	Qcow2     = hypervisor.Of(logv1.Capability_CAPABILITY_QCOW2)
	WantQcow2 = schedule.Want{Bit: uint64(Qcow2), Name: hypervisor.Name(logv1.Capability_CAPABILITY_QCOW2)}
)

// ValidateVolume returns the first error in a volume's name and spec, or nil.
func ValidateVolume(name string, spec *logv1.VolumeSpec) *logv1.Error {
	if err := ValidateName(name); err != nil {
		return err
	}
	switch n := spec.GetSizeMib(); {
	case n == 0:
		return text.Invalid("spec.size_bytes", text.SizeOutOfRange, 0, 1, MaxDiskMiB)
	case n > MaxDiskMiB:
		return text.Invalid("spec.size_bytes", text.SizeOutOfRange, n, 1, MaxDiskMiB)
	}
	if format := spec.GetFormat(); format < 0 || format > logv1.VolumeFormat_VOLUME_FORMAT_QCOW2 {
		return text.Invalid("spec.format", text.Unknown, spec.GetFormat(), "VOLUME_FORMAT_RAW or VOLUME_FORMAT_QCOW2")
	}
	switch {
	case spec.Copies > MaxCopies:
		return text.Invalid("spec.copies", text.OutOfRange, spec.Copies, 1, MaxCopies)
	case spec.Copies > 1 && spec.SizeMib > MaxReplicatedMiB:
		return text.Invalid("spec.copies", text.CopiesTooLarge)
	}
	return nil
}

// DiskOf returns the disk name under which a VM sees a volume.
func DiskOf(m *blixardv1.VolumeMount) string {
	if m.GetDisk() == "" {
		return m.GetVolume()
	}
	return m.GetDisk()
}

func checkVolumes(s *blixardv1.VMSpec) *logv1.Error {
	list := s.GetVolumes()
	if len(list) == 0 {
		return nil
	}
	own := s.GetBoot().GetDisks()
	switch {
	case NixBuilt(s):
		return text.Invalid("spec.volumes", text.VolumesOfNix)
	case s.GetBoot() == nil:
		return text.Invalid("spec.volumes", text.VolumesNeedImage)
	case len(list)+len(own) > maxDisks:
		return text.Invalid("spec.volumes", text.TooMany, len(list)+len(own), maxDisks)
	case s.GetOnHostLoss() == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE:
		return text.Invalid("spec.on_host_loss", text.VolumesNeedWait)
	}
	for i, m := range list {
		field := fmt.Sprintf("spec.volumes[%d]", i)
		if err := ValidateName(m.GetVolume()); err != nil {
			err.Field = field + ".volume"
			return err
		}
		if err := checkDiskLimit(field, m.GetLimit()); err != nil {
			return err
		}
		if n := len(DiskOf(m)); n > 20 {
			return text.Invalid(field+".disk", text.DiskNameInvalid, DiskOf(m))
		}
		if !consistsOf(DiskOf(m), nameRune) {
			return text.Invalid(field+".disk", text.DiskNameInvalid, DiskOf(m))
		}
		before := list[:i]
		if slices.ContainsFunc(before, func(o *blixardv1.VolumeMount) bool { return o.GetVolume() == m.GetVolume() }) {
			return text.Invalid(field+".volume", text.Duplicate, m.GetVolume())
		}
		if slices.ContainsFunc(before, func(o *blixardv1.VolumeMount) bool { return DiskOf(o) == DiskOf(m) }) ||
			slices.ContainsFunc(own, func(d *blixardv1.Disk) bool { return d.GetName() == DiskOf(m) }) {
			return text.Invalid(field+".disk", text.Duplicate, DiskOf(m))
		}
	}
	return nil
}

// MaxDiskMiB is the size of the largest disk: 64 TiB.
const MaxDiskMiB = 64 << 20
