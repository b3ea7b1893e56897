package project

import (
	"crypto/sha256"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Once a directory is copied into a volume, the local files are out of date. The volume records which paths it stands
// for, so that a later deploy does not return to those files, even if no VM is left.

// DirectoryAnnotations returns the annotations of the volume for a directory, of which a service mounts a subpath or "".
// The directory is as in LocalVolumeName.
func DirectoryAnnotations(directory, subpath string) map[string]string {
	annotations := map[string]string{rollout.DirectoryAnnotation: directory}
	if subpath != "" {
		annotations[fmt.Sprintf("%s%.4x", subpathPrefix, sha256.Sum256([]byte(subpath)))] = subpath
	}
	return annotations
}

// CopiedDirectory returns the local directory from which a deploy or 'vm unshare' has filled a volume, or "".
func CopiedDirectory(volume *blixardv1.Volume) string {
	directory, isCopy := volume.Annotations[rollout.DirectoryAnnotation]
	if !isCopy {
		return ""
	}
	return specfile.JoinPath(filepath.Dir(rollout.RecordOf(volume.Annotations).Source), directory)
}

const subpathPrefix = rollout.DirectoryAnnotation + "-part-"

// storage is what a cluster has of local directories.
type storage struct {
	volumes []*blixardv1.Volume
	// strangers are the VMs and containers outside of the project.
	strangers []*blixardv1.VM
}

func readStorage(cli *cmdclient.Client, project *specfile.Project) (storage, error) {
	if !slices.ContainsFunc(project.Services, func(service *specfile.Service) bool { return len(service.Mounts) > 0 }) {
		return storage{}, nil
	}

	volumes, err := client.AllPages(func(token string) (*blixardv1.ListVolumesResponse, error) {
		return cli.API.Volume.ListVolumes(cli.Context(), &blixardv1.ListVolumesRequest{PageToken: token})
	})
	if err != nil {
		return storage{}, err
	}
	vms, err := client.AllPages(func(token string) (*blixardv1.ListVMsResponse, error) {
		return cli.API.VM.ListVMs(cli.Context(), &blixardv1.ListVMsRequest{PageToken: token})
	})
	if err != nil {
		return storage{}, err
	}

	strangers := slices.DeleteFunc(vms.Vms, func(vm *blixardv1.VM) bool { return rollout.IsInProject(vm, project.Name) })
	return storage{volumes: volumes.Volumes, strangers: blixardv1.ContainersOf(strangers...)}, nil
}

// localVolume is the volume for a local directory.
type localVolume struct {
	name, root string
	old        *blixardv1.Volume // nil if the cluster lacks it
}

// hasServed reports whether a service has mounted a part of the volume that contains a local path.
func (v localVolume) hasServed(path string) bool {
	for key, subpath := range v.old.GetAnnotations() {
		if strings.HasPrefix(key, subpathPrefix) && bootspec.Within(path, []string{filepath.Join(v.root, subpath)}) {
			return true
		}
	}
	return false
}

func (m mounter) volumeAt(root string) localVolume {
	name := LocalVolumeName(m.project.Name, m.project.Relative(root))
	return localVolume{name: name, root: root, old: find(m.volumes, func(volume *blixardv1.Volume) bool { return volume.Name == name })}
}

// findVolume returns the volume that has, or would get, the files of a mount. That may be the volume of a parent, which
// another service has mounted in an earlier deploy.
func (m mounter) findVolume(mount specfile.LocalMount) localVolume {
	own := m.volumeAt(mount.Root())
	if own.old != nil {
		return own
	}
	for dir := filepath.Dir(own.root); dir != "/"; dir = filepath.Dir(dir) {
		if parent := m.volumeAt(dir); parent.hasServed(own.root) {
			return parent
		}
	}
	return own
}

// readsVolume reports whether the deployed service has a read-only mount from its volume, whose writer may be gone. A
// mount that becomes read-only does not count, because that is how a user asks for an upload.
func (m mounter) readsVolume(mount specfile.LocalMount) bool {
	volume := m.findVolume(mount)
	return slices.ContainsFunc(m.existing[m.service.Name].GetSpec().GetVolumes(), func(old *blixardv1.VolumeMount) bool {
		return old.ReadOnly && old.MountPoint == mount.Target && old.Volume == volume.name
	})
}

// checkOneVersion returns an error if the services that share a mount have its files in two places, which may differ.
// shareVM has them as a live share, or is nil.
func (m mounter) checkOneVersion(mount specfile.LocalMount, volume localVolume, shareVM *blixardv1.VM) error {
	if mount.Shared == nil {
		return nil
	}

	for service, other := range m.sharedMounts(mount) {
		if part := m.volumeAt(other.Source); part.old != nil && part.name != volume.name {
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

// checkLocalFiles reports the volumes that may have newer versions of the local files with which a mount begins.
func (m mounter) checkLocalFiles(mount specfile.LocalMount, whole localVolume) error {
	for _, volume := range m.volumes {
		isOwn := volume.Project == m.project.Name
		root := CopiedDirectory(volume)
		if isOwn && root != "" {
			root = specfile.JoinPath(m.project.Dir, volume.Annotations[rollout.DirectoryAnnotation])
		}
		if root == "" || !bootspec.Overlap(root, whole.root) {
			continue
		}

		if isOwn && mount.Shared != nil && bootspec.Within(root, []string{whole.root}) {
			return m.twoVersions(mount, m.volumeAt(root), whole)
		}
		m.warnf("%s begins with the local files, but the volume %s has its own version of %s.",
			m.project.Relative(whole.root), volume.Name, m.project.Relative(root))
	}
	return nil
}

// warnOfStrangers reports the VMs outside of the project that would no longer share a directory when it is copied.
func (m mounter) warnOfStrangers(root string) {
	for _, vm := range m.strangers {
		if slices.ContainsFunc(vm.Spec.Shares, func(share *blixardv1.Share) bool { return bootspec.Overlap(share.Source, root) }) {
			m.warnf("%s has files of %s as a live share, and this project gets a separate copy. x-blixard.live shares them.",
				vm.Name, m.project.Relative(root))
		}
	}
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
		Next: output.OneLine(fmt.Sprintf("run 'blixard project delete %s' and 'blixard volume export %s DIR', merge those files into %s, and delete %[2]s",
			m.project.Name, part.name, place)),
	}
}

func findVolumeMount(spec *blixardv1.VMSpec, volume string) *blixardv1.VolumeMount {
	return find(spec.GetVolumes(), func(mount *blixardv1.VolumeMount) bool { return mount.Volume == volume })
}
