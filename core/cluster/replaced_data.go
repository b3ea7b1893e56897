package cluster

import (
	"path"
	"slices"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// A NixOS VM finds its data by the name of an image, or by the source of a share, and a start creates what is missing.
// So a flake that renames var.img to data.img would boot with an empty disk, and without any error.
//
// Invariant: a VM that has dropped data gets no new disk or share in their place, unless a user names the new one.
// The two changes may be in different updates.

// store is a disk, a share or a host image of a NixOS VM.
type store struct {
	// name is the image of a disk, or a path of the host.
	name   string
	isPath bool
	// mountPoint is "" if it is unknown, as for each volume that a flake declares.
	mountPoint string
	// isProvided means that the host provides the content, so the guest keeps no data there.
	isProvided bool
	// imported is set for a disk that has replaced a path.
	imported *blixardv1.MicrovmVolume
}

func storesOf(spec *blixardv1.VMSpec) (stores []store) {
	addPath := func(use bootspec.PathUse, mountPoint string) {
		stores = append(stores, store{name: path.Clean(use.Path), isPath: true, mountPoint: mountPoint, isProvided: use.IsProvidedByHost()})
	}

	for _, mount := range spec.GetFlake().GetConfig().GetMounts() {
		use := bootspec.PathUse{Path: mount.Source, ReadOnly: mount.ReadOnly}
		if !mount.IsShare() {
			use.Kind = bootspec.ImagePath
		}
		addPath(use, mount.MountPoint)
	}
	for _, image := range bootspec.DeclaredImages(spec) {
		stores = append(stores, store{name: image})
	}
	for _, volume := range bootspec.Imports(spec) {
		stores = append(stores, store{name: volume.Image, mountPoint: volume.Origin.MountPoint, imported: volume})

		// The guest still finds these data by the source of their share.
		for _, inner := range volume.InnerShares {
			addPath(bootspec.PathUse{Path: inner.Source, ReadOnly: inner.ReadOnly}, inner.MountPoint)
		}
	}

	for _, share := range spec.NixosShares() {
		addPath(bootspec.PathUse{Path: share.Source, ReadOnly: share.ReadOnly || bootspec.SharesStore(share)}, share.MountPoint)
	}
	for _, disk := range spec.GetNixos().GetDisks() {
		if image := bootspec.ImageOf(disk); path.IsAbs(image) {
			addPath(bootspec.PathUse{Path: image, Kind: bootspec.ImagePath, ReadOnly: disk.ReadOnly}, disk.MountPoint)
		} else {
			stores = append(stores, store{name: image, mountPoint: disk.MountPoint})
		}
	}
	return stores
}

// origin returns the path of an import, and otherwise the name.
func (a store) origin() string {
	if a.imported != nil {
		return a.imported.Origin.Source
	}
	return a.name
}

// hasDataOf reports whether two stores are the same, or one is an import of the other.
func (a store) hasDataOf(b store) bool { return a.name == b.name || a.origin() == b.origin() }

// mayOverlap reports whether the guest may mount one store at or below the other.
func (a store) mayOverlap(b store) bool {
	if a.mountPoint == "" || b.mountPoint == "" {
		return true
	}
	return bootspec.Overlap(path.Clean(a.mountPoint), path.Clean(b.mountPoint))
}

// earlierStores returns the stores of a VM's specs, the newest first. The disks that no spec names any more come last.
func (s *State) earlierStores(vm *logv1.VM) []store {
	stores := storesOf(vm.Spec)
	for _, generation := range slices.Backward(s.History(vm.Name)) {
		stores = append(stores, storesOf(generation.Spec)...)
	}
	for _, volume := range s.OwnVolumes(vm) {
		isListed := slices.ContainsFunc(stores, func(other store) bool { return other.name == volume.Disk })
		if !isListed && volume.Disk != vmspec.Directory && s.ownVolume(vm, volume.Disk) == volume {
			stores = append(stores, store{name: volume.Disk})
		}
	}
	return stores
}

// mayHaveData reports whether an earlier store of a VM may have data that nothing else has.
func (s *State) mayHaveData(vm *logv1.VM, earlier store) bool {
	if earlier.isPath {
		isImported := func(imported *blixardv1.ImportedPath) bool { return imported.Path == earlier.name }
		return !earlier.isProvided && !slices.ContainsFunc(vm.Spec.GetFlake().GetImports(), isImported)
	}

	volume := s.ownVolume(vm, earlier.name)
	if volume == nil { // the image is in the directory, was deleted, or is a scratch volume
		return bootspec.HasDirectory(vm.Spec)
	}
	return volume.GetPending() == nil && !volume.Ephemeral && !volume.IsDeleting()
}

// checkDataNotReplaced refuses an update that would break the invariant above.
func (s *State) checkDataNotReplaced(vm, old *logv1.VM) *logv1.Response {
	if !vmspec.NixBuilt(vm.Spec) {
		return nil
	}
	next := storesOf(vm.Spec)
	present := storesOf(old.Spec)
	earlier := s.earlierStores(old)

	for i, dropped := range earlier {
		// What the VM has had before an import is outdated. So for an import that this update drops, only the present stores
		// are not new. Otherwise the VM may return to each earlier store, and so a rollback needs no permission.
		dropsImport := i < len(present) && dropped.imported != nil
		if slices.ContainsFunc(next, dropped.hasDataOf) || (!dropsImport && !s.mayHaveData(old, dropped)) {
			continue
		}

		for _, added := range next {
			isNew := !added.isProvided && !slices.ContainsFunc(earlier, added.hasDataOf)
			if dropsImport {
				isNew = !slices.ContainsFunc(present, func(other store) bool {
					return added.hasDataOf(other) && (!added.isPath || other.mountPoint == added.mountPoint)
				})
			}
			if isNew && added.imported == nil && added.mayOverlap(dropped) && !slices.Contains(vm.ReusedOriginals, added.name) {
				return refuseReplacement(vm.Name, dropped, added)
			}
		}
	}
	return nil
}

func refuseReplacement(vm string, dropped, added store) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	flag := text.ReuseFlags.With(added.name)
	switch {
	case dropped.imported == nil:
		return refuse(code, text.DataReplaced, vm, added.name, dropped.name, flag)
	case added.isPath:
		return refuse(code, text.ImportMountPointTaken, vm, added.name, dropped.origin(), flag)
	}
	return refuse(code, text.ImportReplacedByVolume, vm, added.name, dropped.name, dropped.origin(), dropped.imported.SizeBytes/blixardv1.MiB, flag)
}
