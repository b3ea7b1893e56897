package project

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/compose"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/vmm/bootspec"
)

// localPrefix begins the tag of a share and the name of a disk for a local mount.
const localPrefix = "local-"

// LocalVolumeName returns the name of the volume with the files of a local directory.
func LocalVolumeName(project, path string) string {
	// The readable parts are shortened, so a hash keeps the names apart.
	hash := sha256.Sum256([]byte(project + "/" + path))
	return fmt.Sprintf("%.24s_%s%.16s-%.4x", project, localPrefix, compose.DefaultName(path), hash)
}

// HasLocalMounts reports whether a deployed VM or container has an upload, or the volume of a local directory.
func HasLocalMounts(vm *blixardv1.VM) bool {
	isLocal := func(mount *blixardv1.VolumeMount) bool { return strings.HasPrefix(mount.Disk, localPrefix) }
	return len(vm.Spec.GetImage().GetFiles()) > 0 || slices.ContainsFunc(vm.Spec.Volumes, isLocal)
}

// A mounter adds the local mounts of one service to its spec.
type mounter struct {
	cli      *cmdclient.Client
	project  *specfile.Project
	service  *specfile.Service
	existing map[string]*blixardv1.VM
	edits    *Edits
	storage
}

// newMounter finds the mounts that the services of a project share. The caller sets the service.
func newMounter(cli *cmdclient.Client, project *specfile.Project, existing map[string]*blixardv1.VM, edits *Edits) (mounter, error) {
	stored, err := readStorage(cli, project)
	if err != nil {
		return mounter{}, err
	}
	m := mounter{cli: cli, project: project, existing: existing, edits: edits, storage: stored}
	m.findSharing()
	return m, nil
}

func (m mounter) warnf(format string, args ...any) {
	if warning := fmt.Sprintf(format, args...); !slices.Contains(m.project.Warnings, warning) {
		m.project.Warnings = append(m.project.Warnings, warning)
	}
}

func (m mounter) notef(format string, args ...any) {
	m.project.Notes = append(m.project.Notes, m.service.Name+": "+fmt.Sprintf(format, args...))
}

func (m mounter) addAll() error {
	for i, mount := range m.service.Mounts {
		if m.isUpload(mount) {
			m.addCopy(mount)
			continue
		}
		if err := m.addShareOrVolume(mount, fmt.Sprint(localPrefix, i)); err != nil {
			return err
		}
	}
	return nil
}

// isUpload reports whether a mount is read-only, and no service writes or has written its files.
func (m mounter) isUpload(mount specfile.LocalMount) bool {
	if !isLocalPath(mount) {
		return true
	}
	isWritten := !mount.ReadOnly || mount.Writer != "" || m.readsVolume(mount)
	return !isWritten && !mount.Live
}

// addShareOrVolume adds a live share, a volume or, for the reader of a parent or a single file, an upload. A mount that was deployed
// before keeps the form that has its data, unless it is marked as live. name becomes the tag of the share or the name of the disk.
func (m mounter) addShareOrVolume(mount specfile.LocalMount, name string) error {
	shown := m.showPath(mount.Source)
	volume := m.findVolume(mount)
	oldShare, shareVM := m.deployedShare(mount)
	if err := m.checkOneVersion(mount, volume, shareVM); err != nil {
		return err
	}

	// The reader of a parent has further mounts for the written parts: see mountBelowReaders.
	readsParent := mount.ReadOnly && mount.Shared == nil && !m.readsVolume(mount)
	isFirstUse := volume.old == nil && oldShare == nil
	if isFirstUse && !readsParent && !isFile(volume.root) {
		if err := m.checkLocalFiles(mount, volume); err != nil {
			return err
		}
	}

	share := &blixardv1.Share{
		Tag:        name,
		Source:     mount.Source,
		MountPoint: mount.Target,
		ReadOnly:   mount.ReadOnly,
		User:       strconv.Itoa(os.Geteuid()),
	}
	whyNot, err := m.whyNotShared(share, mount)
	if err != nil {
		return err
	}

	spec := m.service.Spec
	hasDataInVolume := volume.old != nil && oldShare == nil && !readsParent
	canShare := whyNot == ""
	wouldGetVolume := !mount.Live && (!canShare || volume.old != nil)
	if wouldGetVolume && findShare(m.existing[m.service.Name], mount) != nil {
		m.service.InheritsShare = true
	}

	switch {
	case hasDataInVolume && !mount.Live:
		m.notef("%s is in the volume %s", shown, volume.name)
		hasEdits := len(m.compareDirectory(mount, volume).unsent) > 0

		// Without a VM, nothing shows whether the service has last used the volume or a live share.
		mayHaveBeenShared := canShare && len(m.existing) == 0
		if mayHaveBeenShared && hasEdits {
			m.warnf("%s gets the volume %s, although %s has newer files. If it was a live share, x-blixard.live continues with it.",
				m.service.Name, volume.name, shown)
		}
		return m.addVolume(mount, volume, name)

	case canShare && mount.Live:
		spec.Shares = append(spec.Shares, share)
		m.notef("%s is a live share, so the service stays on this machine", shown)
		if hasDataInVolume {
			const warning = "%s gets %s in place of the volume %s, which may have newer data. 'blixard volume export %[3]s DIR' copies them."
			m.warnf(warning, m.service.Name, shown, volume.name)
		}

	case canShare && mount.ReadOnly:
		spec.Shares = append(spec.Shares, share)
		m.notef("%s is a live share, because %s writes there", shown, mount.Writer)

	case canShare:
		spec.Shares = append(spec.Shares, share)
		m.notef("%s is a live share, which the VM can write", shown)

	case oldShare != nil:
		share.Source = oldShare.Source
		share.User = oldShare.User
		spec.Shares = append(spec.Shares, share)
		m.notef("%s stays a live share of %s; 'blixard vm unshare %s' copies it into a volume",
			oldShare.Source, shareVM.GetStatus().GetNode(), vmNameOf(shareVM))

	case mount.Live:
		return explain(specfile.Errors{{
			Position: mount.Position,
			Message:  shown + " can't be a live share, because " + whyNot,
			Advice:   "deploy on the server that has the files, without --server and --context; or remove x-blixard.live",
		}})

	case readsParent:
		m.addCopy(mount)

	case isFile(mount.Root()):
		m.addCopy(mount)
		m.notef("the file %s is a read-only upload, because %s", shown, whyNot)

	default:
		m.notef("%s is copied into the volume %s, which replaces the bind mount, because %s", shown, volume.name, whyNot)
		m.warnOfStrangers(volume.root)
		return m.addVolume(mount, volume, name)
	}
	return nil
}

// findShare returns the share of a VM with the source of a mount, or else with its target, or nil. vm may be nil.
func findShare(vm *blixardv1.VM, mount specfile.LocalMount) *blixardv1.Share {
	shares := vm.GetSpec().GetShares()
	sameSource := find(shares, func(share *blixardv1.Share) bool { return share.Source == mount.Source })
	if sameSource != nil {
		return sameSource
	}
	return find(shares, func(share *blixardv1.Share) bool { return share.MountPoint == mount.Target })
}

// exists reports whether a path leads to anything that this user can examine.
func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// isFile reports whether a path exists, and is not a directory.
func isFile(path string) bool {
	info, err := os.Stat(path)
	return err == nil && !info.IsDir()
}

// whyNotShared returns why the services of a mount can't have its share, or "" if they can.
func (m mounter) whyNotShared(share *blixardv1.Share, mount specfile.LocalMount) (string, error) {
	trial := draft.New(m.service.Name)
	for service := range m.sharedMounts(mount) {
		if service.Spec.Copies > 1 && !mount.Live {
			return "the service has copies", nil
		}
		trial.Spec.Hypervisor = cmp.Or(trial.Spec.Hypervisor, service.Spec.Hypervisor)
	}
	trial.Spec.Source = &blixardv1.VMSpec_Image{
		Image: &blixardv1.ContainerImage{Reference: m.service.Spec.GetImage().Reference, Args: []string{"trial"}},
	}

	// A missing directory is created after the confirmation, so the trial uses its nearest existing parent.
	source := mount.Root()
	for source != "/" && !exists(source) {
		source = filepath.Dir(source)
	}
	trialShare := &blixardv1.Share{Tag: share.Tag, Source: source, MountPoint: share.MountPoint, User: share.User}
	if mount.Live {
		return draft.WhyNotShareable(m.cli, trial, trialShare)
	}
	return draft.WhyNotShared(m.cli, trial, trialShare)
}

// addCopy adds a read-only upload of a mount's files, or an empty directory if they don't exist.
func (m mounter) addCopy(mount specfile.LocalMount) {
	image := m.service.Spec.GetImage()
	if _, err := os.Stat(mount.Source); os.IsNotExist(err) && mount.File == nil {
		if image.Guest == nil {
			image.Guest = &blixardv1.GuestOptions{}
		}
		image.Guest.Tmpfs = append(image.Guest.Tmpfs, mount.Target+":ro")
		m.notef("%s does not exist on this machine, so %s is an empty directory in the container", m.showPath(mount.Source), mount.Target)
		return
	}

	files := &blixardv1.MountedFiles{Source: &blixardv1.ImageRef{}, MountPoint: mount.Target}
	image.Files = append(image.Files, files)
	m.service.References = append(m.service.References, specfile.Reference{
		Position: mount.Position,
		Text:     mount.Source,
		File:     mount.File,
		Field:    draft.Files,
		Target:   files.Source,
	})
}

// addVolume mounts a volume in the service, and adds it to the project unless another mount has.
func (m mounter) addVolume(mount specfile.LocalMount, volume localVolume, disk string) error {
	if err := m.addFirstFiles(mount, volume); err != nil {
		return err
	}
	spec := m.service.Spec
	spec.Volumes = append(spec.Volumes, &blixardv1.VolumeMount{
		Volume:     volume.name,
		Disk:       disk,
		MountPoint: mount.Target,
		ReadOnly:   mount.ReadOnly,
		Subpath:    Subpath(volume.root, mount.Source),
	})

	m.noteSeparation()

	annotations := DirectoryAnnotations(m.project.Relative(volume.root), Subpath(volume.root, mount.Source))
	if added := find(m.project.Volumes, func(other *specfile.Volume) bool { return other.Name == volume.name }); added != nil {
		maps.Copy(added.Annotations, annotations)
		return nil
	}

	volumeSpec := &blixardv1.VolumeSpec{}
	if volume.old == nil && exists(volume.root) {
		size, err := m.measure(mount, volume.name)
		if err != nil {
			return err
		}
		volumeSpec.SizeBytes = size
	}
	if volume.old == nil {
		annotations[vmspec.BaselineAnnotation] = m.compareDirectory(mount, volume).baseline.String()
	}
	m.project.Volumes = append(m.project.Volumes, &specfile.Volume{
		Resource: specfile.Resource{Name: volume.name, Annotations: annotations, Position: mount.Position},
		Spec:     volumeSpec,
	})
	return nil
}

// addFirstFiles adds the files that fill a whole volume. Each writable mount has them, because a deploy may skip the others.
func (m mounter) addFirstFiles(mount specfile.LocalMount, volume localVolume) error {
	if mount.ReadOnly {
		return nil
	}

	// An existing volume keeps the files of its first deploy, because its first start may have failed.
	specs := []*blixardv1.VMSpec{m.existing[m.service.Name].GetSpec()}
	for service := range m.sharedMounts(mount) {
		specs = append(specs, m.existing[service.Name].GetSpec(), service.Spec)
	}
	for _, spec := range specs {
		other := findVolumeMount(spec, volume.name)
		if other == nil || other.ReadOnly {
			continue
		}
		fillsVolume := func(files *blixardv1.MountedFiles) bool { return files.MountPoint == other.MountPoint }
		if files := find(spec.GetImage().GetFiles(), fillsVolume); files != nil {
			image := m.service.Spec.GetImage()
			image.Files = append(image.Files, &blixardv1.MountedFiles{Source: files.Source, MountPoint: mount.Target})
		}
		return nil
	}

	// The source may no longer allow the parent whose volume a mount keeps.
	if volume.root != mount.Root() {
		return nil
	}
	mount.Source = volume.root
	if err := m.checkNotShared(mount); err != nil {
		return err
	}
	isImported := volume.old.GetAnnotations()[rollout.ImportAnnotation] != ""
	if exists(mount.Source) && !isImported {
		m.addCopy(mount)
	}
	return nil
}

// checkNotShared returns an error if a deployed VM has some files of a mount as a live share.
func (m mounter) checkNotShared(mount specfile.LocalMount) error {
	overlaps := func(share *blixardv1.Share) bool {
		return bootspec.Overlap(share.Source, mount.Source)
	}
	for _, vm := range m.existing {
		if slices.ContainsFunc(vm.Spec.Shares, overlaps) {
			return &failure.Failure{
				Code: failure.ExitConflict,
				What: output.OneLine(fmt.Sprintf("%s: cannot copy %s into a volume", mount.Position, mount.Source)),
				Why:  "the VM " + vmNameOf(vm) + " has these files as a live share",
				Next: "run 'blixard vm unshare " + vmNameOf(vm) + "' first",
			}
		}
	}
	return nil
}

// createSharedDirectories creates the missing sources of a service's live shares.
func createSharedDirectories(service *specfile.Service) error {
	for _, mount := range service.Mounts {
		isShared := slices.ContainsFunc(service.Spec.Shares, func(share *blixardv1.Share) bool { return share.Source == mount.Source })
		if !isShared || exists(mount.Source) {
			continue
		}
		if err := os.MkdirAll(mount.Source, 0o777); err != nil {
			return fmt.Errorf("create a shared directory of %s: %w", service.Name, err)
		}
	}
	return nil
}
