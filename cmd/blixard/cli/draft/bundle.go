package draft

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strconv"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/oci/erofs"
)

const (
	// maxSeparateUploads is the number of uploads that get a disk each, so that the change of one does not send the others again.
	maxSeparateUploads = 4
)

// BundleUploads puts many local uploads of a container image on one disk, because a VM has few disks. Bind mounts
// lead the files to their paths. The references must have absolute paths, and must not be resolved yet.
func BundleUploads(vm *specfile.VM) {
	image := vm.Spec.GetImage()
	if len(image.GetFiles()) <= maxSeparateUploads {
		return
	}

	bundle := specfile.Reference{Text: "a mounted path", Field: Files, Target: &blixardv1.ImageRef{}}
	var separate []*blixardv1.MountedFiles
	var binds []string
	for _, files := range image.Files {
		i := slices.IndexFunc(vm.References, func(r specfile.Reference) bool { return r.Target == files.Source && !r.InCluster })
		fillsVolume := slices.ContainsFunc(vm.Spec.Volumes, func(v *blixardv1.VolumeMount) bool { return v.MountPoint == files.MountPoint })
		if i < 0 || fillsVolume {
			separate = append(separate, files)
			continue
		}

		source := fmt.Sprint(rollout.BundleDir, "/", len(bundle.Parts))
		binds = append(binds, bootspec.Bind{Source: source, Target: files.MountPoint}.String())
		bundle.Position = vm.References[i].Position
		bundle.Parts = append(bundle.Parts, vm.References[i])
		vm.References = slices.Delete(vm.References, i, i+1)
	}
	if len(binds) == 0 {
		return
	}

	vm.References = append(vm.References, bundle)
	image.Files = append(separate, &blixardv1.MountedFiles{Source: bundle.Target, MountPoint: rollout.BundleDir})
	image.Guest = cmp.Or(image.Guest, &blixardv1.GuestOptions{})
	image.Guest.Binds = append(image.Guest.Binds, binds...)
}

// packBundle is packFiles for Reference.Parts. Only root can enter the directory, because the parents of a
// mount point may be what protects its files.
func packBundle(parts []specfile.Reference) (*os.File, string, error) {
	return writeFiles("the mounted paths", func(p *filePacker) (_ *erofs.Inode, err error) {
		dir := &erofs.Inode{Mode: erofs.TypeDir | 0o700, Entries: map[string]*erofs.Inode{}}
		for i, part := range parts {
			name := strconv.Itoa(i)
			if part.File != nil {
				dir.Entries[name], err = p.packMemory(part.File)
			} else {
				dir.Entries[name], err = p.packPath(part.Text)
			}
			if err != nil {
				return nil, err
			}
		}
		return dir, nil
	})
}
