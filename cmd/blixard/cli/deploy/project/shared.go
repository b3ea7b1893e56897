package project

import (
	"fmt"
	"iter"
	"path/filepath"
	"slices"
	"strings"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/vmm/bootspec"
)

// All mounts of a directory that services share must get the same form: one live share, or one volume. The mounts of
// its subdirectories and files are then parts of that.

// findSharing sets Writer and Shared in the mounts of a project, which must still have all its services.
func findSharing(project *specfile.Project) {
	for _, service := range project.Services {
		for i, mount := range service.Mounts {
			if writer := otherWriter(project, service, mount.Source); writer != nil && mount.ReadOnly && isLocalPath(mount) {
				service.Mounts[i].Writer = writer.Name
			}
		}
	}

	var written []string
	for _, service := range project.Services {
		for _, mount := range service.Mounts {
			if !mount.ReadOnly {
				written = append(written, mount.Source)
			}
		}
	}
	for _, root := range outermost(written) {
		shareRoot(project, root)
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
func otherWriter(project *specfile.Project, service *specfile.Service, path string) *specfile.Service {
	writesThere := func(mount specfile.LocalMount) bool { return !mount.ReadOnly && bootspec.Overlap(mount.Source, path) }
	return find(project.Services, func(other *specfile.Service) bool {
		return other != service && slices.ContainsFunc(other.Mounts, writesThere)
	})
}

// shareRoot marks the mounts within a written path, if several services have some.
func shareRoot(project *specfile.Project, root string) {
	shared := &specfile.SharedPath{Root: root, IsFile: isFile(root)}
	var mounts []*specfile.LocalMount
	for _, service := range project.Services {
		if !shared.IsFile && otherWriter(project, service, root) != nil {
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

// sharedMounts yields a mount, and then all that share its directory, each with its service.
func (m mounter) sharedMounts(mount specfile.LocalMount) iter.Seq2[*specfile.Service, specfile.LocalMount] {
	return func(yield func(*specfile.Service, specfile.LocalMount) bool) {
		if !yield(m.service, mount) || mount.Shared == nil {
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
// that share. Both are nil without one. The source is that of the first deploy, which may have been in another checkout.
func (m mounter) deployedShare(mount specfile.LocalMount) (*blixardv1.Share, *blixardv1.VM) {
	for service, other := range m.sharedMounts(mount) {
		vm := m.existing[service.Name]
		if share := findShare(vm, other); share != nil {
			way, _ := filepath.Rel(other.Source, mount.Source) // both are absolute
			return &blixardv1.Share{Source: filepath.Join(share.Source, way), User: share.User}, vm
		}
	}
	return nil, nil
}

// deployedWriter returns a service of an inactive profile that writes the files of a mount in a live share, or "".
func (m mounter) deployedWriter(mount specfile.LocalMount) string {
	for _, name := range m.project.Inactive {
		for _, share := range m.existing[name].GetSpec().GetShares() {
			if !share.ReadOnly && bootspec.Overlap(share.Source, mount.Source) {
				return name
			}
		}
	}
	return ""
}

// localVolume is the volume for a local directory.
type localVolume struct {
	name, root string
	old        *blixardv1.Volume // nil if the cluster lacks it
}

func (m mounter) volumeAt(root string) (localVolume, error) {
	name := LocalVolumeName(m.project.Name, m.project.Relative(root))
	old, err := m.s.API.Volume.GetVolume(m.s.Context(), &blixardv1.GetVolumeRequest{Name: name})
	if err != nil && connect.CodeOf(err) != connect.CodeNotFound {
		return localVolume{}, err
	}
	return localVolume{name: name, root: root, old: old}, nil
}

// findVolume returns the volume that has, or would get, the files of a mount. That may be the volume of a parent, which
// a service has mounted in an earlier deploy.
func (m mounter) findVolume(mount specfile.LocalMount) (localVolume, error) {
	if root := m.deployedRoot(mount); root != "" && bootspec.Within(mount.Root(), []string{root}) {
		return m.volumeAt(root)
	}
	own, err := m.volumeAt(mount.Root())
	if err != nil || own.old != nil || isFile(own.root) {
		return own, err
	}

	for dir := filepath.Dir(own.root); dir != "/"; dir = filepath.Dir(dir) {
		// The nested directories of a single service have a volume each.
		if slices.ContainsFunc(m.service.Mounts, func(other specfile.LocalMount) bool { return other.Source == dir && !other.ReadOnly }) {
			break
		}
		parent, err := m.volumeAt(dir)
		if err != nil || parent.old != nil {
			return parent, err
		}
	}
	return own, nil
}

// deployedRoot returns the directory from whose volume the deployed service has a mount, or "". A mount that has become
// read-only does not count, because that is how a user asks for an upload.
func (m mounter) deployedRoot(mount specfile.LocalMount) string {
	for _, old := range m.existing[m.service.Name].GetSpec().GetVolumes() {
		root := strings.TrimSuffix(mount.Source, "/"+old.Subpath)
		isSame := old.MountPoint == mount.Target && old.ReadOnly == mount.ReadOnly
		if isSame && old.Volume == LocalVolumeName(m.project.Name, m.project.Relative(root)) {
			return root
		}
	}
	return ""
}

// checkOneVersion returns an error if the services that share a mount have its files in two places, which may differ.
// shareVM has them as a live share, or is nil.
func (m mounter) checkOneVersion(mount specfile.LocalMount, volume localVolume, shareVM *blixardv1.VM) error {
	if mount.Shared == nil {
		return nil
	}

	for service, other := range m.sharedMounts(mount) {
		part, err := m.volumeAt(other.Source)
		if err != nil {
			return err
		}
		if part.old != nil && part.name != volume.name {
			return m.twoVersions(mount, part, volume)
		}

		// A service that becomes live gives up its volume after a warning.
		hasVolume := findVolumeMount(m.existing[service.Name].GetSpec(), volume.name) != nil
		becomesLive := mount.Live && m.project.Service(service.Name) != nil
		othersHaveShare := shareVM != nil || mount.Live
		if hasVolume && !becomesLive && othersHaveShare {
			return m.twoVersions(mount, volume, localVolume{root: volume.root})
		}
	}
	return nil
}

// twoVersions returns the error for a volume whose files the user must merge into the whole directory, or into its volume.
func (m mounter) twoVersions(mount specfile.LocalMount, part, whole localVolume) error {
	place := m.project.Relative(part.root)
	if whole.old != nil {
		place = "the volume " + whole.name
	}
	return &failure.Failure{
		Code: failure.ExitConflict,
		What: output.OneLine(fmt.Sprintf("%s: the services can't share %s; nothing was changed", mount.Position, m.project.Relative(whole.root))),
		Why:  output.OneLine(fmt.Sprintf("the volume %s has its own version of %s", part.name, m.project.Relative(part.root))),
		Next: output.OneLine(fmt.Sprintf("run 'blixard deploy --down' and 'blixard volume export %s DIR', merge those files into %s, and delete %[1]s",
			part.name, place)),
	}
}

func findVolumeMount(spec *blixardv1.VMSpec, volume string) *blixardv1.VolumeMount {
	return find(spec.GetVolumes(), func(mount *blixardv1.VolumeMount) bool { return mount.Volume == volume })
}
