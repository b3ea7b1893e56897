package bootspec

import (
	"path"
	"slices"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

const (
	// DirectoryDisk is the name of the own disk that is the working directory of a process or a flake.
	DirectoryDisk = "directory"
	// RootImage is the image of the disk that a NixOS system mounts at /.
	RootImage = "root.img"
)

// OwnDisk is a disk that belongs to one VM. The cluster keeps a volume for each.
type OwnDisk struct {
	// Name has no slash. For a VM that Nix builds, it is the name of the image in the working directory.
	Name string
	// SizeMiB of a directory is no limit, but the space to reserve for the images in it. It may be 0.
	SizeMiB uint64
	Format  logv1.VolumeFormat
}

// IsDirectory reports whether the disk is its VM's working directory.
func (d OwnDisk) IsDirectory() bool { return d.Format == logv1.VolumeFormat_VOLUME_FORMAT_DIRECTORY }

// OwnDisks returns the own disks of a spec in its order, with the directory last. An image with an absolute path
// belongs to the host, like a share, and a scratch volume belongs to one instance.
func OwnDisks(spec *blixardv1.VMSpec) []OwnDisk {
	return slices.DeleteFunc(writableDisks(spec), func(disk OwnDisk) bool { return IsScratch(spec, disk.Name) })
}

// writableDisks returns the own disks and the scratch volumes of a spec.
func writableDisks(spec *blixardv1.VMSpec) (disks []OwnDisk) {
	if spec.GetProcess() != nil {
		return []OwnDisk{directoryDisk(0)}
	}
	if spec.GetFlake() != nil {
		return flakeDisks(spec.GetFlake().Config)
	}

	for _, d := range spec.GetBoot().GetDisks() {
		if !d.GetReadOnly() {
			disks = append(disks, rawDisk(d.GetName(), d.SizeMiB()))
		}
	}
	for _, d := range spec.GetNixos().GetDisks() {
		if !path.IsAbs(ImageOf(d)) {
			disks = append(disks, rawDisk(ImageOf(d), d.SizeMiB()))
		}
	}
	return disks
}

// HasOwnDisk reports whether a spec has an own disk with a name.
func HasOwnDisk(spec *blixardv1.VMSpec, name string) bool {
	return slices.ContainsFunc(OwnDisks(spec), func(d OwnDisk) bool { return d.Name == name })
}

// HasDirectory reports whether the working directory of a VM is one of its own disks.
func HasDirectory(spec *blixardv1.VMSpec) bool {
	return slices.ContainsFunc(OwnDisks(spec), OwnDisk.IsDirectory)
}

// ImageOf returns the path of the image of a NixOS disk, which is absolute or in the VM's working directory.
func ImageOf(d *blixardv1.NixosDisk) string {
	if d.IsRoot() {
		return RootImage
	}
	return d.GetPath()
}

// flakeDisks returns a disk for each plain image of a flake, and the directory if the flake may keep anything else there.
func flakeDisks(config *blixardv1.MicrovmConfig) (disks []OwnDisk) {
	otherMiB := config.DiskMiB()
	for i, volume := range config.GetVolumes() {
		if IsPlainImage(config, i) {
			disks = append(disks, rawDisk(volume.Image, volume.SizeMiB()))
			otherMiB -= min(otherMiB, volume.SizeMiB())
		}
	}

	// Without a config, it is unknown what the flake stores.
	isUnknown := config == nil
	hasOtherImages := otherMiB > 0 || len(disks) < len(config.GetVolumes())
	isInDirectory := func(name string) bool { return !path.IsAbs(name) && !slices.Contains(config.PciDevices, name) }
	hasOtherFiles := slices.ContainsFunc(slices.Concat(MountSources(config), config.GetOtherStorage()), isInDirectory)
	if isUnknown || hasOtherImages || hasOtherFiles {
		disks = append(disks, directoryDisk(otherMiB))
	}
	return disks
}

// IsPlainImage reports whether config.Volumes[i] is a disk of its own. Any other image is a file in the directory.
func IsPlainImage(config *blixardv1.MicrovmConfig, i int) bool {
	volume := config.Volumes[i]
	if !isValidDiskName(volume.GetImage()) {
		return false
	}

	hasSameImage := func(other *blixardv1.MicrovmVolume) bool { return other.GetImage() == volume.GetImage() }
	isDuplicate := slices.ContainsFunc(config.Volumes[:i], hasSameImage)
	return !isDuplicate && volume.SizeMiB() > 0
}

// isValidDiskName reports whether the name of an image can also be that of an own disk.
func isValidDiskName(name string) bool {
	const maxLength = 64
	const allowed = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-."

	if name == "" || len(name) > maxLength {
		return false
	}
	isForbidden := func(r rune) bool { return !strings.ContainsRune(allowed, r) }
	if strings.ContainsFunc(name, isForbidden) {
		return false
	}

	// The uid of the volume ends with the name, and hosts delete directories with this suffix.
	if strings.HasSuffix(name, ".new") {
		return false
	}
	isReserved := name[0] == '.' || name[0] == '-' || name == DirectoryDisk
	return !isReserved
}

func rawDisk(name string, sizeMiB uint64) OwnDisk {
	return OwnDisk{Name: name, SizeMiB: sizeMiB, Format: logv1.VolumeFormat_VOLUME_FORMAT_RAW}
}

func directoryDisk(sizeMiB uint64) OwnDisk {
	return OwnDisk{Name: DirectoryDisk, SizeMiB: sizeMiB, Format: logv1.VolumeFormat_VOLUME_FORMAT_DIRECTORY}
}
