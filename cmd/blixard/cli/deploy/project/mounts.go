package project

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/compose"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// localPrefix begins the tag of a share and the name of a disk for a local mount.
const localPrefix = "local-"

// LocalVolumeName returns the name of the volume with the files of a local directory.
func LocalVolumeName(project, path string) string {
	// The readable parts are shortened, so a hash keeps the names apart.
	hash := sha256.Sum256([]byte(project + "/" + path))
	return fmt.Sprintf("%.24s_%s%.16s-%.4x", project, localPrefix, compose.DefaultName(path), hash)
}

// A mounter adds the local mounts of one service to its spec.
type mounter struct {
	s        *session.Session
	project  *specfile.Project
	service  *specfile.Service
	existing map[string]*blixardv1.VM
}

func (m mounter) notef(format string, args ...any) {
	m.project.Notes = append(m.project.Notes, m.service.Name+": "+fmt.Sprintf(format, args...))
}

func (m mounter) addAll() error {
	for i, mount := range m.service.Mounts {
		if mount.ReadOnly && !mount.Live && mount.Writer == "" {
			m.addCopy(mount)
			continue
		}
		if err := m.addShareOrVolume(mount, fmt.Sprint(localPrefix, i)); err != nil {
			return err
		}
	}
	return nil
}

// addShareOrVolume adds a live share, a volume or, for a reader or a single file, an upload. A mount that was deployed
// before keeps the form that has its data, unless it is marked as live. name becomes the tag of the share or the name of the disk.
func (m mounter) addShareOrVolume(mount specfile.LocalMount, name string) error {
	shown := m.project.Relative(mount.Source)
	volume := LocalVolumeName(m.project.Name, shown)
	oldVolume, err := m.s.API.Volume.GetVolume(m.s.Context(), &blixardv1.GetVolumeRequest{Name: volume})
	if err != nil && connect.CodeOf(err) != connect.CodeNotFound {
		return err
	}
	oldVM := m.existing[m.service.Name]
	oldShare := findShare(oldVM, mount)

	share := &blixardv1.Share{
		Tag:        name,
		Source:     mount.Source,
		MountPoint: mount.Target,
		ReadOnly:   mount.ReadOnly,
		User:       strconv.Itoa(os.Geteuid()),
	}
	whyNot, err := m.whyNotShared(share, mount.Live)
	if err != nil {
		return err
	}

	spec := m.service.Spec
	hasDataInVolume := oldVolume != nil && oldShare == nil
	canShare := whyNot == ""
	missesWrites := hasDataInVolume || (!canShare && oldShare == nil)
	switch {
	case mount.ReadOnly && !mount.Live && missesWrites:
		m.addCopy(mount)
		m.notef("%s is an upload, which lacks all that %s writes there; x-blixard.live in both services shares the files", shown, mount.Writer)

	case hasDataInVolume && !mount.Live:
		m.notef("%s is in the volume %s%s", shown, volume, m.describeLocalEdit(mount, oldVolume))
		return m.addVolume(mount, volume, name, oldVolume)

	case canShare && mount.Live:
		spec.Shares = append(spec.Shares, share)
		m.notef("%s is a live share, so the service stays on this machine", shown)
		if hasDataInVolume {
			const warning = "%s gets %s in place of the volume %s, which may have newer data. 'blixard volume export %[3]s DIR' copies them."
			m.project.Warnings = append(m.project.Warnings, fmt.Sprintf(warning, m.service.Name, shown, volume))
		}

		// A VM with a share can't have copies, and an update would keep those of an earlier deploy.
		if spec.Copies == 0 && oldVM.GetEffectiveSpec().GetCopies() > 1 {
			spec.Copies = 1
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
			oldShare.Source, oldVM.GetStatus().GetNode(), oldVM.Name)

	case mount.Live:
		return explain(specfile.Errors{{
			Position: mount.Position,
			Message:  shown + " can't be a live share, because " + whyNot,
			Advice:   "deploy on the server that has the files, without --server and --context; or remove x-blixard.live",
		}})

	case isFile(mount.Source):
		m.addCopy(mount)
		m.notef("the file %s is a read-only upload, because %s", shown, whyNot)

	default:
		m.notef("%s is copied into the volume %s once, because %s", shown, volume, whyNot)
		return m.addVolume(mount, volume, name, nil)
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

// whyNotShared returns why the service can't have a share, or "" if it can.
func (m mounter) whyNotShared(share *blixardv1.Share, isRequested bool) (string, error) {
	spec := m.service.Spec
	if spec.Copies > 1 && !isRequested {
		return "the service has copies", nil
	}

	trial := draft.New(m.service.Name)
	trial.Spec.Hypervisor = spec.Hypervisor
	trial.Spec.Source = &blixardv1.VMSpec_Image{
		Image: &blixardv1.ContainerImage{Reference: spec.GetImage().Reference, Args: []string{"trial"}},
	}

	// A missing directory is created after the confirmation, so the trial uses its nearest existing parent.
	source := share.Source
	for source != "/" && !exists(source) {
		source = filepath.Dir(source)
	}
	trialShare := &blixardv1.Share{Tag: share.Tag, Source: source, MountPoint: share.MountPoint, User: share.User}
	if isRequested {
		return draft.WhyNotShareable(m.s, trial, trialShare)
	}
	return draft.WhyNotShared(m.s, trial, trialShare)
}

// addCopy adds a read-only upload of a mount's files, or an empty directory if they don't exist.
func (m mounter) addCopy(mount specfile.LocalMount) {
	image := m.service.Spec.GetImage()
	if _, err := os.Stat(mount.Source); os.IsNotExist(err) && mount.File == nil {
		if image.Guest == nil {
			image.Guest = &blixardv1.GuestOptions{}
		}
		image.Guest.Tmpfs = append(image.Guest.Tmpfs, mount.Target+":ro")
		m.notef("%s does not exist, so %s is an empty directory", m.project.Relative(mount.Source), mount.Target)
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

// addVolume adds the volume for a mount to the project, and mounts it in the service. old is nil for a new volume.
func (m mounter) addVolume(mount specfile.LocalMount, name, disk string, old *blixardv1.Volume) error {
	hasReplicas := m.service.Replicas != nil && *m.service.Replicas > 1
	isInUse := slices.ContainsFunc(m.project.Volumes, func(volume *specfile.Volume) bool { return volume.Name == name })
	if hasReplicas || isInUse {
		return explain(specfile.Errors{{
			Position: mount.Position,
			Message:  m.project.Relative(mount.Source) + " becomes a volume on this cluster, and only one VM can write a volume",
			Advice:   "add :ro, share it with " + liveKey(mount) + ", or use a named volume with x-blixard: {per_replica: true}",
		}})
	}

	if err := m.addFirstFiles(mount, name, old); err != nil {
		return err
	}
	m.noteSeparation(mount, name)

	volumeSpec := &blixardv1.VolumeSpec{}
	if old == nil && exists(mount.Source) {
		size, err := m.measure(mount, name)
		if err != nil {
			return err
		}
		volumeSpec.SizeBytes = size
	}

	m.project.Volumes = append(m.project.Volumes, &specfile.Volume{
		Resource: specfile.Resource{Name: name, Position: mount.Position},
		Spec:     volumeSpec,
	})
	spec := m.service.Spec
	spec.Volumes = append(spec.Volumes, &blixardv1.VolumeMount{Volume: name, Disk: disk, MountPoint: mount.Target})
	return nil
}

// addFirstFiles adds the files that fill a volume.
func (m mounter) addFirstFiles(mount specfile.LocalMount, volume string, old *blixardv1.Volume) error {
	// An existing volume keeps the files of its first deploy, because its first start may have failed.
	oldSpec := m.existing[m.service.Name].GetSpec()
	oldMount := find(oldSpec.GetVolumes(), func(v *blixardv1.VolumeMount) bool { return v.Volume == volume })
	if oldMount != nil {
		fillsVolume := func(files *blixardv1.MountedFiles) bool { return files.MountPoint == oldMount.MountPoint }
		if oldFiles := find(oldSpec.GetImage().GetFiles(), fillsVolume); oldFiles != nil {
			image := m.service.Spec.GetImage()
			image.Files = append(image.Files, &blixardv1.MountedFiles{Source: oldFiles.Source, MountPoint: mount.Target})
		}
		return nil
	}

	if err := m.checkNotShared(mount); err != nil {
		return err
	}
	isImported := old.GetAnnotations()[rollout.ImportAnnotation] != ""
	if exists(mount.Source) && !isImported {
		m.addCopy(mount)
	}
	return nil
}

// checkNotShared returns an error if a deployed VM has some files of a mount as a live share.
func (m mounter) checkNotShared(mount specfile.LocalMount) error {
	overlaps := func(share *blixardv1.Share) bool {
		return overlap(share.Source, mount.Source)
	}
	for _, vm := range m.existing {
		if slices.ContainsFunc(vm.Spec.Shares, overlaps) {
			return &failure.Failure{
				Code: failure.ExitConflict,
				What: output.OneLine(fmt.Sprintf("%s: cannot copy %s into a volume", mount.Position, mount.Source)),
				Why:  "the VM " + vm.Name + " has these files as a live share",
				Next: "run 'blixard vm unshare " + vm.Name + "' first",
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
