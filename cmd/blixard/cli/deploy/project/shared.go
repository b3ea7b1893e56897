package project

import (
	"cmp"
	"iter"
	"path/filepath"
	"slices"
	"strings"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/vmm/bootspec"
)

// All mounts of a directory that services share must get the same form: one live share, or one volume. The mounts of
// its subdirectories and files are then parts of that.

// findSharing sets Writer and Shared in the mounts of a project, and the Directories of its services.
func (m mounter) findSharing() {
	all := slices.Concat(m.project.Services, m.project.Unselected)
	slices.SortFunc(all, func(a, b *specfile.Service) int { return cmp.Compare(a.Name, b.Name) })
	inUse := slices.DeleteFunc(slices.Clone(all), m.isUnusedProfile)
	markSharedMounts(inUse)

	// A single file forms a pod only as a live share, because nobody writes an upload.
	for _, service := range all {
		for _, mount := range service.Mounts {
			isWritten := !mount.ReadOnly || otherWriter(inUse, service, mount.Source) != nil
			if isLocalPath(mount) && isWritten && !isFile(mount.Root()) {
				service.Directories = append(service.Directories, mount.Root())
			}
		}
	}
}

// isUnusedProfile reports whether a service is inactive, and has left no data. A tool that mounts the whole project
// must not turn the uploads of the others into a volume before it has run.
func (m mounter) isUnusedProfile(service *specfile.Service) bool {
	hasVolume := func(mount specfile.LocalMount) bool { return !mount.ReadOnly && m.findVolume(mount).old != nil }
	isDeployed := m.existing[service.Name] != nil
	return slices.Contains(m.project.Inactive, service.Name) && !isDeployed && !slices.ContainsFunc(service.Mounts, hasVolume)
}

func markSharedMounts(services []*specfile.Service) {
	for _, service := range services {
		for i, mount := range service.Mounts {
			if writer := otherWriter(services, service, mount.Source); writer != nil && mount.ReadOnly && isLocalPath(mount) {
				service.Mounts[i].Writer = writer.Name
			}
		}
	}

	var written []string
	for _, service := range services {
		for _, mount := range service.Mounts {
			if !mount.ReadOnly {
				written = append(written, mount.Source)
			}
		}
	}
	for _, root := range outermost(written) {
		shareRoot(services, root)
	}
}

// outermost returns those of some clean paths that are not within another one, sorted and each once.
func outermost(paths []string) (roots []string) {
	for _, path := range slices.Sorted(slices.Values(paths)) {
		if !bootspec.Within(path, roots) {
			roots = append(roots, path)
		}
	}
	return roots
}

// Subpath returns a path relative to a directory that has it, or "" for the directory itself.
func Subpath(root, path string) string {
	return strings.TrimPrefix(strings.TrimPrefix(path, root), "/")
}

func isLocalPath(mount specfile.LocalMount) bool { return mount.File == nil && !mount.IsSystemFile }

// otherWriter returns another service that writes files at, above or below a path, or nil.
func otherWriter(services []*specfile.Service, service *specfile.Service, path string) *specfile.Service {
	writesThere := func(mount specfile.LocalMount) bool { return !mount.ReadOnly && bootspec.Overlap(mount.Source, path) }
	return find(services, func(other *specfile.Service) bool {
		return other != service && slices.ContainsFunc(other.Mounts, writesThere)
	})
}

// shareRoot marks the mounts within a written path, if several services have some.
func shareRoot(services []*specfile.Service, root string) {
	shared := &specfile.SharedPath{Root: root}
	var mounts []*specfile.LocalMount
	for _, service := range services {
		if !isFile(root) && otherWriter(services, service, root) != nil {
			mountBelowReaders(service, root)
		}
		for i, mount := range service.Mounts {
			seesWrites := !mount.ReadOnly || mount.Writer != ""
			if seesWrites && bootspec.Within(mount.Source, []string{root}) {
				mounts = append(mounts, &service.Mounts[i])
				shared.Services = append(shared.Services, service)
			}
		}
	}

	shared.Services = slices.Compact(shared.Services)
	if len(shared.Services) < 2 {
		return
	}
	isLive := slices.ContainsFunc(mounts, func(mount *specfile.LocalMount) bool { return mount.Live })
	for _, mount := range mounts {
		mount.Shared = shared
		mount.Live = isLive
	}
}

// mountBelowReaders adds a mount of a written directory to each read-only mount of a parent. The rest of that parent
// stays outside of the volume, so the user's edits still arrive there.
func mountBelowReaders(service *specfile.Service, root string) {
	for _, parent := range service.Mounts {
		if parent.Writer == "" || !strings.HasPrefix(root, parent.Source+"/") {
			continue
		}

		nested := parent
		nested.Source = root
		nested.Target = filepath.Join(parent.Target, Subpath(parent.Source, root))
		if !isCovered(service, parent.Target, nested.Target) {
			service.Mounts = append(service.Mounts, nested)
		}
	}
}

// isCovered reports whether another mount below the mount point parent hides a path.
func isCovered(service *specfile.Service, parent, path string) bool {
	points := slices.Clone(service.Spec.GetImage().GetVolumes())
	for _, mount := range service.Mounts {
		points = append(points, mount.Target)
	}
	for _, mount := range service.Spec.Volumes {
		points = append(points, mount.MountPoint)
	}
	below := slices.DeleteFunc(points, func(point string) bool { return !strings.HasPrefix(point, parent+"/") })
	return bootspec.Within(path, below) || bootspec.HasGuestMount(service.Spec.GetImage().GetGuest(), path)
}

// sharedMounts yields a mount and all that share its directory, each with its service.
func (m mounter) sharedMounts(mount specfile.LocalMount) iter.Seq2[*specfile.Service, specfile.LocalMount] {
	return func(yield func(*specfile.Service, specfile.LocalMount) bool) {
		if mount.Shared == nil {
			yield(m.service, mount)
			return
		}
		for _, service := range mount.Shared.Services {
			for _, other := range service.Mounts {
				if other.Shared == mount.Shared && !yield(service, other) {
					return
				}
			}
		}
	}
}

// deployedShare returns the source and the user with which a mount continues a deployed live share, and a VM that has
// that share. Both are nil without one. All mounts of a directory follow the same share: one with the present source,
// or else one from another checkout.
func (m mounter) deployedShare(mount specfile.LocalMount) (continued *blixardv1.Share, holder *blixardv1.VM) {
	for service, other := range m.sharedMounts(mount) {
		vm := m.existing[service.Name]
		share := findShare(vm, other)
		if share == nil {
			continue
		}
		if continued == nil || share.Source == other.Source {
			way, _ := filepath.Rel(other.Source, mount.Source) // both are absolute
			continued = &blixardv1.Share{Source: filepath.Join(share.Source, way), User: share.User}
			holder = vm
		}
	}
	return continued, holder
}
