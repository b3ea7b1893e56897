package vmspec

import (
	"path"
	"slices"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// A VM that Nix builds has an own mount for each of its volumes or for none. The name of the mount's disk is
// that of the volume's file. The own volumes of a flake replace its disk Directory.

const maxImageName = 64

// nixVolumes returns the volumes that the runner of a spec creates in its VM's directory.
func nixVolumes(spec *blixardv1.VMSpec) []*blixardv1.MicrovmVolume {
	list := spec.GetFlake().GetConfig().GetVolumes()
	for _, v := range spec.GetNixos().GetDisks() {
		if !path.IsAbs(ImageOf(v)) {
			list = append(list, &blixardv1.MicrovmVolume{Image: ImageOf(v), SizeBytes: v.GetSizeBytes()})
		}
	}
	return list
}

// checkNixCopies checks that all data of a VM that Nix builds is in volumes which can have copies.
func checkNixCopies(s *blixardv1.VMSpec) *logv1.Error {
	const field = "spec.copies"
	c, volumes, total := s.GetFlake().GetConfig(), nixVolumes(s), uint64(0)
	other := slices.Concat(c.GetOtherStorage(), c.GetHostVolumes(), c.GetPciDevices())
	if s.GetNixos() != nil {
		other = bootspec.HostPaths(s)
	}
	for i, v := range volumes {
		name := v.GetImage()
		switch total += v.SizeMiB(); {
		case v.SizeMiB() > MaxReplicatedMiB:
			return invalidField(field, text.CopiesTooLarge)
		case name == "" || len(name) > maxImageName || name[0] == '.' || name[0] == '-' || name == Directory || v.SizeMiB() == 0,
			!consistsOf(name, func(r rune) bool { return wordRune(r) || r == '.' }),
			slices.ContainsFunc(volumes[:i], func(o *blixardv1.MicrovmVolume) bool { return o.Image == name }):
			return invalidField(field, text.CopiesOfImageName, name)
		}
	}
	switch {
	case slices.ContainsFunc(s.NixosShares(), func(share *blixardv1.Share) bool { return !bootspec.SharesStore(share) }):
		return invalidField(field, text.CopiesWithShares)
	case len(other) > 0:
		return invalidField(field, text.CopiesOfOtherStorage, other[0])
	case len(volumes) > maxVolumes:
		return invalidField(field, text.TooMany, len(volumes), maxVolumes)
	case s.GetFlake() != nil && (c == nil || c.DiskMiB() != total):
		return invalidField(field, text.CopiesNeedConfig)
	case s.GetFlake() != nil && len(volumes) == 0:
		return invalidField(field, text.CopiesNeedVolume)
	}
	return nil
}

// PlainNixMiB returns the size of the volumes that a runner keeps in its VM's directory.
func PlainNixMiB(spec *blixardv1.VMSpec) uint64 {
	if len(spec.GetVolumes()) > 0 {
		return 0
	}
	return NixosDiskMiB(spec.GetNixos()) + spec.GetFlake().GetConfig().DiskMiB()
}

// NeedsDiskFiles reports whether the host of a VM must show replicated volumes as files, whatever the hypervisor is.
func NeedsDiskFiles(spec *blixardv1.VMSpec) bool { return NixBuilt(spec) && len(spec.Volumes) > 0 }

// SameMounts reports whether two specs mount the same volumes. A host opens those of the newest spec, so it can start
// an earlier one only in this case.
func SameMounts(a, b *blixardv1.VMSpec) bool {
	return slices.EqualFunc(a.Volumes, b.Volumes, func(x, y *blixardv1.VolumeMount) bool { return x.Volume == y.Volume })
}
