package vm

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/deploy/project"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

type unshareCmd struct {
	Name string `arg:"" help:"Name of the VM." predictor:"vm"`
}

func isLiveShare(share *blixardv1.Share) bool { return share.User != "" }

func (c *unshareCmd) Run(s *session.Session) error {
	vm, err := s.GetVM(c.Name)
	if err != nil {
		return err
	}
	if err := checkUnshare(s, vm); err != nil {
		return err
	}
	if err := s.Confirm("Stop " + c.Name + ", and copy its shared directories into volumes?"); err != nil {
		return err
	}

	shouldRun := vm.DesiredState != blixardv1.DesiredState_DESIRED_STATE_STOPPED
	stopped, err := s.API.VM.StopVM(s.Context(), &blixardv1.StopVMRequest{Name: vm.Name, Uid: vm.Uid, Revision: vm.Revision})
	if err != nil {
		return err
	}
	if _, err := s.AwaitVM("stop", stopped, session.VMStopped); err != nil {
		return err
	}

	vm, err = replaceShares(s, stopped)
	if err != nil {
		fmt.Fprintf(s.Err, "%s is stopped, and its directories are unchanged; 'blixard start %[1]s' starts it.\n", c.Name)
		return err
	}

	if shouldRun {
		vm, err = startAndAwait(s, vm)
		if err != nil {
			return err
		}
	}
	return s.Print(vm, vmview.Table(vm))
}

func startAndAwait(s *session.Session, vm *blixardv1.VM) (*blixardv1.VM, error) {
	started, err := s.API.VM.StartVM(s.Context(), &blixardv1.StartVMRequest{Name: vm.Name, Uid: vm.Uid})
	if err != nil {
		return nil, err
	}
	return s.AwaitVM("start", started, session.VMStarted)
}

// volumeFor returns the name of the volume for a share. In a project, a deploy finds it also after the VM's deletion.
func volumeFor(vm *blixardv1.VM, share *blixardv1.Share) string {
	composeFile := specfile.Project{Dir: filepath.Dir(rollout.RecordOf(vm.Annotations).Source)}
	owner := cmp.Or(vm.Annotations[vmspec.ProjectAnnotation], vm.Name)
	return project.LocalVolumeName(owner, composeFile.Relative(share.Source))
}

func checkUnshare(s *session.Session, vm *blixardv1.VM) error {
	if !slices.ContainsFunc(vm.Spec.Shares, isLiveShare) {
		return &failure.Failure{Code: failure.ExitConflict, What: "the VM " + vm.Name + " has no live share of a local directory"}
	}
	if !strings.HasPrefix(s.Flags.Server[0], client.UnixScheme) {
		return &failure.Failure{
			Code: failure.ExitConflict,
			What: "the directories of " + vm.Name + " are on " + vm.Status.Node,
			Next: "run the command on that machine, without --server and --context",
		}
	}
	for _, share := range vm.Spec.Shares {
		if err := checkVolumeIsUnused(s, volumeFor(vm, share), share); err != nil {
			return err
		}
	}

	// Only the socket of the VM's host accepts its shares. Another machine may have other files at the same paths.
	_, err := s.API.VM.UpdateVM(s.Context(), &blixardv1.UpdateVMRequest{
		Name:         vm.Name,
		Revision:     vm.Revision,
		Spec:         vm.Spec,
		UpdateMask:   []string{"spec"},
		ValidateOnly: true,
	})
	return err
}

// checkVolumeIsUnused returns an error if a VM has used the volume for a share, because the guest would not fill it again.
func checkVolumeIsUnused(s *session.Session, name string, share *blixardv1.Share) error {
	volume, err := s.API.Volume.GetVolume(s.Context(), &blixardv1.GetVolumeRequest{Name: name})
	if connect.CodeOf(err) == connect.CodeNotFound {
		return nil
	}
	if err != nil {
		return err
	}

	if volume.Status.Phase != blixardv1.VolumePhase_VOLUME_PHASE_WAITING {
		return &failure.Failure{
			Code: failure.ExitConflict,
			What: "the volume " + volume.Name + " already has an earlier version of " + share.Source,
			Next: "'blixard volume delete " + volume.Name + "' discards that version",
		}
	}
	return nil
}

// replaceShares gives a stopped VM volumes and uploads in place of its live shares. The update fails if a user has started the VM meanwhile.
func replaceShares(s *session.Session, vm *blixardv1.VM) (*blixardv1.VM, error) {
	d := draft.Of(vm)
	d.Spec.Shares = slices.DeleteFunc(d.Spec.Shares, isLiveShare)

	// Each live share becomes an upload.
	var shares []*blixardv1.Share
	var uploads []*blixardv1.MountedFiles
	for _, share := range vm.Spec.Shares {
		if isLiveShare(share) {
			source := d.Refer("share", share.Source, draft.Files)
			shares = append(shares, share)
			uploads = append(uploads, &blixardv1.MountedFiles{Source: source, MountPoint: share.MountPoint})
		}
	}
	image := d.Spec.GetImage()
	image.Files = append(image.Files, uploads...)
	if err := d.ResolveImages(s); err != nil {
		return nil, err
	}

	// A writable directory also gets a volume, which the guest fills from the upload.
	for _, share := range shares {
		info, err := os.Stat(share.Source)
		if err != nil {
			return nil, fmt.Errorf("replace the share at %s: %w", share.MountPoint, err)
		}
		if share.ReadOnly || !info.IsDir() {
			fmt.Fprintf(s.Err, "%s becomes a read-only upload.\n", share.Source)
			continue
		}

		name := volumeFor(vm, share)
		if err := ensureVolume(s, vm, name, share.Source); err != nil {
			return nil, err
		}
		d.Spec.Volumes = append(d.Spec.Volumes, &blixardv1.VolumeMount{Volume: name, Disk: share.Tag, MountPoint: share.MountPoint})
		fmt.Fprintf(s.Err, "%s is copied into the volume %s. The directory stays as it is now.\n", share.Source, name)
	}

	return s.API.VM.UpdateVM(s.Context(), &blixardv1.UpdateVMRequest{
		Name:       vm.Name,
		Uid:        vm.Uid,
		Revision:   vm.Revision,
		Spec:       d.Spec,
		UpdateMask: []string{"spec"},
	})
}

// ensureVolume creates a volume in the project of a VM, with space for the files of a directory, unless the volume exists.
func ensureVolume(s *session.Session, vm *blixardv1.VM, name, dir string) error {
	annotations := map[string]string{}
	if projectName, ok := vm.Annotations[vmspec.ProjectAnnotation]; ok {
		annotations[vmspec.ProjectAnnotation] = projectName
		annotations[vmspec.RecordAnnotation] = vm.Annotations[vmspec.RecordAnnotation]
	}

	usage, err := draft.MeasureDirectory(s.Terminal, dir)
	if err != nil {
		return fmt.Errorf("measure %s: %w", dir, err)
	}
	_, err = s.API.Volume.CreateVolume(s.Context(), &blixardv1.CreateVolumeRequest{
		Name:        name,
		Annotations: annotations,
		Spec:        &blixardv1.VolumeSpec{SizeBytes: usage.VolumeBytes()},
	})
	if connect.CodeOf(err) == connect.CodeAlreadyExists {
		return nil
	}
	return err
}
