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
	if err == nil {
		err = checkUnshare(s, vm)
	}
	if err == nil {
		err = s.Confirm("Stop " + c.Name + ", and copy its shared directories into volumes?")
	}
	if err != nil {
		return err
	}
	shouldRun := vm.DesiredState != blixardv1.DesiredState_DESIRED_STATE_STOPPED
	stopped, err := s.API.VM.StopVM(s.Context(), &blixardv1.StopVMRequest{Name: vm.Name, Uid: vm.Uid, Revision: vm.Revision})
	if err == nil {
		_, err = s.AwaitVM("stop", stopped, session.VMStopped)
	}
	if err != nil {
		return err
	}
	if vm, err = replaceShares(s, stopped); err != nil {
		fmt.Fprintf(s.Err, "%s is stopped, and its directories are unchanged; 'blixard start %[1]s' starts it.\n", c.Name)
		return err
	}
	if shouldRun {
		if vm, err = s.API.VM.StartVM(s.Context(), &blixardv1.StartVMRequest{Name: vm.Name, Uid: vm.Uid}); err == nil {
			vm, err = s.AwaitVM("start", vm, session.VMStarted)
		}
	}
	if err != nil {
		return err
	}
	return s.Print(vm, vmview.Table(vm))
}

// volumeFor returns the name of the volume for a share. In a project, a deploy finds it also after the VM's deletion.
func volumeFor(vm *blixardv1.VM, share *blixardv1.Share) string {
	f := specfile.Project{Dir: filepath.Dir(rollout.RecordOf(vm.Annotations).Source)}
	return project.LocalVolumeName(cmp.Or(vm.Annotations[vmspec.ProjectAnnotation], vm.Name), f.Relative(share.Source))
}

func checkUnshare(s *session.Session, vm *blixardv1.VM) error {
	if !slices.ContainsFunc(vm.Spec.Shares, isLiveShare) {
		return &failure.Failure{Code: failure.ExitConflict, What: "the VM " + vm.Name + " has no live share of a local directory"}
	}
	if !strings.HasPrefix(s.Flags.Server[0], client.UnixScheme) {
		return &failure.Failure{Code: failure.ExitConflict, What: "the directories of " + vm.Name + " are on " + vm.Status.Node,
			Next: "run the command on that machine, without --server and --context"}
	}
	for _, share := range vm.Spec.Shares { // the guest fills only a volume that no VM has used
		v, err := s.API.Volume.GetVolume(s.Context(), &blixardv1.GetVolumeRequest{Name: volumeFor(vm, share)})
		if err != nil && connect.CodeOf(err) != connect.CodeNotFound {
			return err
		} else if err == nil && v.Status.Phase != blixardv1.VolumePhase_VOLUME_PHASE_WAITING {
			return &failure.Failure{Code: failure.ExitConflict, What: "the volume " + v.Name + " already has an earlier version of " + share.Source,
				Next: "'blixard volume delete " + v.Name + "' discards that version"}
		}
	}
	// Only the socket of the VM's host accepts its shares. Another machine may have other files at the same paths.
	_, err := s.API.VM.UpdateVM(s.Context(), &blixardv1.UpdateVMRequest{
		Name: vm.Name, Revision: vm.Revision, Spec: vm.Spec, UpdateMask: []string{"spec"}, ValidateOnly: true})
	return err
}

// replaceShares gives a stopped VM volumes and uploads in place of its live shares. The update fails if a user has started the VM meanwhile.
func replaceShares(s *session.Session, vm *blixardv1.VM) (*blixardv1.VM, error) {
	d := draft.Of(vm)
	annotations := map[string]string{}
	if name, ok := vm.Annotations[vmspec.ProjectAnnotation]; ok {
		annotations[vmspec.ProjectAnnotation] = name
		annotations[vmspec.RecordAnnotation] = vm.Annotations[vmspec.RecordAnnotation]
	}
	shares := slices.DeleteFunc(slices.Clone(vm.Spec.Shares), func(share *blixardv1.Share) bool { return !isLiveShare(share) })
	d.Spec.Shares = slices.DeleteFunc(d.Spec.Shares, isLiveShare)
	var files []*blixardv1.MountedFiles
	for _, share := range shares {
		files = append(files, &blixardv1.MountedFiles{Source: d.Refer("share", share.Source, draft.Files), MountPoint: share.MountPoint})
	}
	d.Spec.GetImage().Files = append(d.Spec.GetImage().Files, files...)
	if err := d.ResolveImages(s); err != nil {
		return nil, err
	}
	for i, share := range shares {
		if info, err := os.Stat(share.Source); err != nil {
			return nil, err
		} else if share.ReadOnly || !info.IsDir() {
			fmt.Fprintf(s.Err, "%s becomes a read-only upload.\n", share.Source)
			continue
		}
		name := volumeFor(vm, share)
		_, err := s.API.Volume.CreateVolume(s.Context(), &blixardv1.CreateVolumeRequest{Name: name, Annotations: annotations,
			Spec: &blixardv1.VolumeSpec{SizeBytes: max(draft.NewVolumeBytes, 2*(files[i].Source.SizeBytes>>20<<20))}})
		if err != nil && connect.CodeOf(err) != connect.CodeAlreadyExists {
			return nil, err
		}
		d.Spec.Volumes = append(d.Spec.Volumes, &blixardv1.VolumeMount{Volume: name, Disk: share.Tag, MountPoint: share.MountPoint})
		fmt.Fprintf(s.Err, "%s is copied into the volume %s. The directory stays as it is now.\n", share.Source, name)
	}
	return s.API.VM.UpdateVM(s.Context(), &blixardv1.UpdateVMRequest{
		Name: vm.Name, Uid: vm.Uid, Revision: vm.Revision, Spec: d.Spec, UpdateMask: []string{"spec"}})
}
