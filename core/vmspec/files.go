package vmspec

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

const maxFiles = 64

// addFiles gives an image with a program a read-only disk for each of the mounted files.
func addFiles(image *blixardv1.BootImage, files []*blixardv1.MountedFiles) {
	for i, f := range files {
		image.Disks = append(image.Disks, &blixardv1.Disk{Name: bootspec.FilesDisk(i), Source: f.GetSource(), ReadOnly: true})
		image.Program.FilePaths = append(image.Program.FilePaths, f.GetMountPoint())
	}
}

// checkFiles checks the mount points of files. A writable volume may have the same one, and is then filled with the files.
func checkFiles(s *blixardv1.VMSpec) *logv1.Error {
	const field = "spec.image.files"
	paths := s.GetBoot().GetProgram().GetFilePaths()
	if len(paths) == 0 {
		return nil
	}
	if len(paths) > maxFiles {
		return text.Invalid(field, text.TooMany, len(paths), maxFiles)
	}

	// taken has the mount points that files can't have.
	taken := map[string]bool{}
	for _, volume := range s.Volumes {
		taken[volume.GetMountPoint()] = volume.GetReadOnly()
	}
	for _, share := range s.Shares {
		taken[share.GetMountPoint()] = true
	}

	boot := s.GetBoot()
	for i, path := range paths {
		name := bootspec.FilesDisk(i)
		hasFiles := func(d *blixardv1.Disk) bool { return d.GetName() == name && d.Source != nil }
		if !slices.ContainsFunc(boot.Disks, hasFiles) {
			return text.Invalid(fmt.Sprintf("%s[%d].source", field, i), text.ProgramNeedsDisk, name)
		}

		if bootspec.HasGuestMount(boot.Program.GetGuest(), path) {
			taken[path] = true
		}
		if err := checkMountPoint(fmt.Sprintf("%s[%d].mount_point", field, i), path, taken); err != nil {
			return err
		}
	}
	return nil
}
