package vmspec

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// gatherDevices gives the effective spec of a pod the devices and the secrets of its containers, in place of those that
// it has. The shares of the containers get the tags of the VM's.
func gatherDevices(pod *blixardv1.VMSpec) {
	boot := pod.GetBoot()
	boot.Disks = slices.DeleteFunc(boot.Disks, func(disk *blixardv1.Disk) bool { return !bootspec.ServesAllContainers(disk) })
	pod.Interfaces = nil
	pod.Secrets = nil
	pod.Volumes = nil
	pod.Shares = nil

	for _, container := range bootspec.Containers(pod) {
		for _, own := range container.PodEntry.Disks {
			disk := logv1.Shallow(own)
			disk.Name = container.DiskName(own)
			if !slices.ContainsFunc(boot.Disks, func(d *blixardv1.Disk) bool { return logv1.Equal(d, disk) }) {
				boot.Disks = append(boot.Disks, disk)
			}
		}
		for _, mount := range container.Spec.Volumes {
			addVolume(pod, mount)
		}
		for _, share := range container.Spec.Shares {
			share.Tag = addShare(pod, outermostShare(pod, share))
		}

		pod.Secrets = append(pod.Secrets, container.Spec.Secrets...)
		if !HasNoNetwork(container.Spec) {
			pod.Interfaces = append(pod.Interfaces, container.Spec.Interfaces...)
		}
	}
}

// addVolume gives a pod the volume of a container's mount. The first mount names the disk, and the first limit applies.
func addVolume(pod *blixardv1.VMSpec, mount *blixardv1.VolumeMount) {
	for _, present := range pod.Volumes {
		if present.Volume != mount.Volume {
			continue
		}
		present.ReadOnly = present.ReadOnly && mount.ReadOnly
		if present.Limit == nil {
			present.Limit = mount.Limit
		}
		return
	}

	disk := freeDiskName(pod, DiskOf(mount))
	pod.Volumes = append(pod.Volumes, &blixardv1.VolumeMount{Volume: mount.Volume, Disk: disk, ReadOnly: mount.ReadOnly, Limit: mount.Limit})
}

// freeDiskName returns a name, with another number at its end if the VM has such a disk already.
func freeDiskName(spec *blixardv1.VMSpec, name string) string {
	const digits = 4
	stem := strings.TrimRightFunc(name, digitRune)
	hasName := func(mount *blixardv1.VolumeMount) bool { return mount.Disk == name }
	for n := 1; slices.ContainsFunc(spec.Volumes, hasName) || findDisk(spec.GetBoot(), name) != nil; n++ {
		name = fmt.Sprintf("%.*s%d", maxDiskName-digits, stem, n)
	}
	return name
}

// outermostShare returns the writable share of a pod's containers that contains a share, or else that share. Locks and
// sockets work only through one device.
func outermostShare(pod *blixardv1.VMSpec, share *blixardv1.Share) *blixardv1.Share {
	for _, container := range bootspec.PodContainers(pod) {
		for _, other := range container.Shares {
			if !other.ReadOnly && other.User == share.User && isWithin(share.Source, other.Source) {
				share = other
			}
		}
	}
	return share
}

// addShare gives a pod the directory of a container's share, and returns its tag.
func addShare(pod *blixardv1.VMSpec, share *blixardv1.Share) string {
	for _, present := range pod.Shares {
		if present.Source == share.Source && present.User == share.User {
			return present.Tag
		}
	}

	tag := fmt.Sprint("share-", len(pod.Shares))
	pod.Shares = append(pod.Shares, &blixardv1.Share{Tag: tag, Source: share.Source, User: share.User, ReadOnly: share.ReadOnly})
	return tag
}

// parseVolumesFrom parses an entry of Container.volumes_from.
func parseVolumesFrom(entry string) (container string, readOnly bool) {
	return strings.CutSuffix(entry, ":ro")
}

// InheritedVolumes returns the mounts of the containers from which one container of an effective spec takes its volumes.
func InheritedVolumes(spec *blixardv1.VMSpec, name string) (mounts []*blixardv1.VolumeMount) {
	for _, entry := range ContainerNamed(spec, name).GetVolumesFrom() {
		source, _ := parseVolumesFrom(entry)
		mounts = append(mounts, ContainerNamed(spec, source).GetVolumes()...)
	}
	return mounts
}

// inheritMounts adds the mounts of volumes_from to a written container. As in Docker, its own mounts take precedence, and
// then those of later entries.
func inheritMounts(container *blixardv1.Container, resolved map[string]*blixardv1.Container) *logv1.Error {
	for _, entry := range slices.Backward(container.VolumesFrom) {
		name, readOnly := parseVolumesFrom(entry)
		inheritFrom(container, resolved[name], readOnly)

		// The validation comes later, and must not get lists of any length.
		if n := len(container.Volumes) + len(container.Shares) + len(container.GetImage().Files); n > mostSlots {
			return text.Invalid("spec.volumes_from", text.TooMany, n, mostSlots)
		}
	}
	return nil
}

func inheritFrom(container, source *blixardv1.Container, readOnly bool) {
	image := container.GetImage()
	before := withPlaceholderImage(bootspec.SpecOf(&blixardv1.VMSpec{}, proto.CloneOf(container)))

	for _, mount := range source.Volumes {
		if mount.MountPoint != "" && !hasMountAt(before, mount.MountPoint) {
			mount = proto.CloneOf(mount)
			mount.ReadOnly = mount.ReadOnly || readOnly
			mount.NoCopy = true // the image of the source fills the volume
			container.Volumes = append(container.Volumes, mount)
		}
	}
	for _, share := range source.Shares {
		if share.MountPoint != "" && !hasMountAt(before, share.MountPoint) {
			share = proto.CloneOf(share)
			share.ReadOnly = share.ReadOnly || readOnly
			container.Shares = append(container.Shares, share)
		}
	}

	for i, point := range source.GetProgram().FilePaths {
		fillsVolume := slices.ContainsFunc(source.Volumes, func(m *blixardv1.VolumeMount) bool { return m.MountPoint == point })
		if !fillsVolume && !hasMountAt(before, point) {
			disk := findDisk(&blixardv1.BootImage{Disks: source.Disks}, bootspec.FilesDisk(i))
			image.Files = append(image.Files, &blixardv1.MountedFiles{Source: disk.GetSource(), MountPoint: point})
		}
	}

	for _, entry := range source.GetProgram().GetGuest().GetBinds() {
		bind, _ := bootspec.ParseBind(entry)
		if hasMountAt(before, bind.Target) {
			continue
		}
		if readOnly && !bind.ReadOnly {
			entry += ":ro"
		}
		if image.Guest == nil {
			image.Guest = &blixardv1.GuestOptions{}
		}
		image.Guest.Binds = append(image.Guest.Binds, entry)
	}
}
