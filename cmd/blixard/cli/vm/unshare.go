package vm

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/deploy/project"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/vmm/bootspec"
)

type unshareCmd struct {
	Name  string   `arg:"" help:"Name of the VM." predictor:"vm"`
	Paths []string `arg:"" optional:"" name:"path" help:"For a flake: the sources of the shares and the images to copy (default: all writable ones, except shares below /run)."`

	Flake  string         `placeholder:"REF" help:"Flake of the VM's present system (default: the one from which it was deployed)."`
	Size   *specfile.Size `placeholder:"SIZE" help:"For a flake: size of each disk (default: twice the data, and at least 1GiB more). Also grows an imported disk."`
	DryRun bool           `help:"Check the paths, and change nothing."`

	draft.NixFlags `group:"Flags of Nix, for a flake:"`
}

func (*unshareCmd) Help() string {
	return "The VM of a flake gets a disk at the mount point of each share, and of each image with an absolute path. " +
		"The flake needs no change, and later deploys keep the disks. Name the paths if media or secrets should stay shares.\n\n" +
		"A container gets volumes in place of the local directories that it shares live."
}

func isLiveShare(share *blixardv1.Share) bool { return share.User != "" }

// liveShares returns those of a VM, or of all its containers.
func liveShares(vm *blixardv1.VM) (shares []*blixardv1.Share) {
	for _, container := range bootspec.Containers(vm.Spec) {
		shares = append(shares, container.Spec.Shares...)
	}
	return slices.DeleteFunc(shares, func(share *blixardv1.Share) bool { return !isLiveShare(share) })
}

// writtenDirectory returns the directory whose volume replaces a share, or "" if the share becomes a read-only upload.
// In a pod that is the outermost one, so that its containers still share their files.
func writtenDirectory(vm *blixardv1.VM, share *blixardv1.Share) string {
	candidates := []*blixardv1.Share{share}
	if bootspec.IsPod(vm.Spec) {
		candidates = liveShares(vm)
	}

	var parents []string
	for _, other := range candidates {
		info, err := os.Stat(other.Source) // the upload reports an error
		isWrittenDirectory := err == nil && info.IsDir() && !other.ReadOnly
		if isWrittenDirectory && bootspec.Within(share.Source, []string{other.Source}) {
			parents = append(parents, other.Source)
		}
	}
	slices.Sort(parents)
	return cmp.Or(parents...)
}

func (c *unshareCmd) Run(cli *cmdclient.Client) error {
	if bootspec.IsContainerName(c.Name) {
		return failure.Usagef("%s is a container: 'blixard vm unshare %s' copies the shares of its whole pod", c.Name, vmNameOf(c.Name))
	}
	vm, err := cli.GetVM(c.Name)
	if err != nil {
		return err
	}
	if vm.Spec.GetFlake() != nil {
		return c.unshareFlake(cli, vm)
	}

	if len(c.Paths) > 0 || c.Flake != "" || c.Size != nil {
		return failure.Usagef("paths, --flake and --size are for the VM of a flake, and %s is not one", c.Name)
	}
	if err := c.CheckUnused(); err != nil {
		return err
	}
	if err := checkUnshare(cli, vm); err != nil {
		return err
	}
	if c.DryRun {
		return showValid(cli, vm, "changed")
	}
	if err := cli.Confirm("Stop " + c.Name + ", and copy its shared directories into volumes?"); err != nil {
		return err
	}

	// A start would repeat the work of a one-off, or of a job that has finished.
	isJob := vm.Spec.GetOneOff() || vm.Status.GetFinished()
	shouldRun := vm.DesiredState != blixardv1.DesiredState_DESIRED_STATE_STOPPED && !isJob
	stopped, err := cli.API.VM.StopVM(cli.Context(), &blixardv1.StopVMRequest{Name: vm.Name, Uid: vm.Uid, Revision: vm.Revision})
	if err != nil {
		return err
	}
	if _, err := cli.AwaitVM("stop", stopped, cmdclient.VMStopped); err != nil {
		return err
	}

	vm, err = replaceShares(cli, stopped)
	if err != nil {
		fmt.Fprintf(cli.Err, "%s is stopped, and its directories are unchanged; 'blixard start %[1]s' starts it.\n", c.Name)
		return err
	}

	if shouldRun {
		vm, err = startAndAwait(cli, vm)
		if err != nil {
			return err
		}
	}
	return cli.Print(vm, vmview.Table(vm))
}

func startAndAwait(cli *cmdclient.Client, vm *blixardv1.VM) (*blixardv1.VM, error) {
	started, err := cli.API.VM.StartVM(cli.Context(), &blixardv1.StartVMRequest{Name: vm.Name, Uid: vm.Uid})
	if err != nil {
		return nil, err
	}
	return cli.AwaitVM("start", started, cmdclient.VMStarted)
}

// volumeFor returns the name of the volume for a directory. In a project, a deploy finds it also after the VM's deletion.
func volumeFor(vm *blixardv1.VM, dir string) string {
	owner := cmp.Or(vm.Project, vm.Name)
	return project.LocalVolumeName(owner, relativeToProject(vm, dir))
}

func relativeToProject(vm *blixardv1.VM, dir string) string {
	composeFile := specfile.Project{Dir: filepath.Dir(rollout.RecordOf(vm.Annotations).Source)}
	return composeFile.Relative(dir)
}

func checkUnshare(cli *cmdclient.Client, vm *blixardv1.VM) error {
	if len(liveShares(vm)) == 0 {
		return &failure.Failure{Code: failure.ExitConflict, What: "the VM " + vm.Name + " has no live share of a local directory"}
	}
	if !strings.HasPrefix(cli.Flags.Server[0], client.UnixScheme) {
		return &failure.Failure{
			Code: failure.ExitConflict,
			What: "the directories of " + vm.Name + " are on " + vm.Status.Node,
			Next: "run the command on that machine, without --server and --context",
		}
	}
	if err := checkNoOtherUser(cli, vm); err != nil {
		return err
	}
	for _, share := range liveShares(vm) {
		if err := checkVolumeIsUnused(cli, volumeFor(vm, share.Source), share); err != nil {
			return err
		}
	}

	// Only the socket of the VM's host accepts its shares. Another machine may have other files at the same paths.
	_, err := cli.API.VM.UpdateVM(cli.Context(), &blixardv1.UpdateVMRequest{
		Name:         vm.Name,
		Revision:     vm.Revision,
		Spec:         vm.Spec,
		UpdateMask:   []string{"spec"},
		ValidateOnly: true,
	})
	return err
}

// checkNoOtherUser returns an error if a VM exchanges files with another one of its host, because a copy would end that.
func checkNoOtherUser(cli *cmdclient.Client, vm *blixardv1.VM) error {
	neighbors, err := client.AllPages(func(token string) (*blixardv1.ListVMsResponse, error) {
		return cli.API.VM.ListVMs(cli.Context(), &blixardv1.ListVMsRequest{Node: vm.Status.Node, PageToken: token})
	})
	if err != nil {
		return err
	}

	for _, share := range liveShares(vm) {
		exchanges := func(other *blixardv1.Share) bool {
			isWritten := !share.ReadOnly || !other.ReadOnly
			return isWritten && bootspec.Overlap(share.Source, other.Source)
		}
		for _, other := range neighbors.Vms {
			if other.Uid != vm.Uid && slices.ContainsFunc(liveShares(other), exchanges) {
				return &failure.Failure{
					Code: failure.ExitConflict,
					What: "cannot copy " + share.Source + " for " + vm.Name + " alone",
					Why:  "the VM " + other.Name + " shares these files, and each VM would continue with its own version",
					Next: "deploy both in one project, where they become a pod; or delete " + other.Name + " if it is no longer needed",
				}
			}
		}
	}
	return nil
}

// checkVolumeIsUnused returns an error if a VM has used the volume for a share, because the guest would not fill it again.
func checkVolumeIsUnused(cli *cmdclient.Client, name string, share *blixardv1.Share) error {
	volume, err := cli.API.Volume.GetVolume(cli.Context(), &blixardv1.GetVolumeRequest{Name: name})
	if connect.CodeOf(err) == connect.CodeNotFound {
		return nil
	}
	if err != nil {
		return err
	}

	if volume.Status.Phase != blixardv1.VolumePhase_VOLUME_PHASE_WAITING {
		return &failure.Failure{
			Code: failure.ExitConflict,
			What: "the volume " + volume.Name + " already has its own version of " + share.Source,
			Next: mergeAdvice(volume.Name),
		}
	}
	return nil
}

// replaceShares gives a stopped VM volumes and uploads in place of its live shares. The update fails if a user has started the VM meanwhile.
func replaceShares(cli *cmdclient.Client, vm *blixardv1.VM) (*blixardv1.VM, error) {
	d := draft.Of(vm)
	uploads := map[string]*blixardv1.ImageRef{} // by path
	var directories []string
	for _, share := range liveShares(vm) {
		directory := writtenDirectory(vm, share)
		path := cmp.Or(directory, share.Source)
		if uploads[path] == nil {
			uploads[path] = d.Refer("share", path, draft.Files)
		}

		if directory == "" {
			fmt.Fprintf(cli.Err, "%s becomes a read-only upload.\n", path)
		} else if !slices.Contains(directories, directory) {
			directories = append(directories, directory)
		}
	}

	for i, container := range bootspec.Containers(d.Spec) {
		mountCopies(vm, container.Spec, uploads)
		if container.PodEntry != nil {
			d.Spec.GetPod().Containers[i] = bootspec.WithSpec(container.PodEntry, container.Spec)
		}
	}
	if err := d.ResolveImages(cli); err != nil {
		return nil, err
	}

	for _, directory := range directories {
		name := volumeFor(vm, directory)
		if err := ensureVolume(cli, vm, name, directory); err != nil {
			return nil, err
		}
		fmt.Fprintf(cli.Err, "%s is copied into the volume %s. The directory stays as it is now.\n", directory, name)
	}

	return cli.API.VM.UpdateVM(cli.Context(), &blixardv1.UpdateVMRequest{
		Name:       vm.Name,
		Uid:        vm.Uid,
		Revision:   vm.Revision,
		Spec:       d.Spec,
		UpdateMask: []string{"spec"},
	})
}

// mountCopies replaces each live share in the spec of a VM or container by an upload. A written directory also gets a
// volume, which the guest fills from that upload.
func mountCopies(vm *blixardv1.VM, spec *blixardv1.VMSpec, uploads map[string]*blixardv1.ImageRef) {
	image := spec.GetImage()
	for _, share := range spec.Shares {
		if !isLiveShare(share) {
			continue
		}

		directory := writtenDirectory(vm, share)
		image.Files = append(image.Files, &blixardv1.MountedFiles{Source: uploads[cmp.Or(directory, share.Source)], MountPoint: share.MountPoint})
		if directory != "" {
			spec.Volumes = append(spec.Volumes, &blixardv1.VolumeMount{
				Volume:     volumeFor(vm, directory),
				Disk:       share.Tag,
				MountPoint: share.MountPoint,
				ReadOnly:   share.ReadOnly,
				Subpath:    project.Subpath(directory, share.Source),
			})
		}
	}
	spec.Shares = slices.DeleteFunc(spec.Shares, isLiveShare)
}

// ensureVolume creates a volume in the project of a VM, with space for the files of a directory, unless the volume exists.
func ensureVolume(cli *cmdclient.Client, vm *blixardv1.VM, name, dir string) error {
	annotations := map[string]string{}
	for _, share := range liveShares(vm) {
		if writtenDirectory(vm, share) == dir {
			maps.Copy(annotations, project.DirectoryAnnotations(relativeToProject(vm, dir), project.Subpath(dir, share.Source)))
		}
	}
	if record, ok := vm.Annotations[vmspec.RecordAnnotation]; ok {
		annotations[vmspec.RecordAnnotation] = record
	}

	usage, err := draft.MeasureDirectory(cli.Terminal, dir)
	if err != nil {
		return fmt.Errorf("measure %s: %w", dir, err)
	}
	_, err = cli.API.Volume.CreateVolume(cli.Context(), &blixardv1.CreateVolumeRequest{
		Name:        name,
		Project:     vm.Project,
		Annotations: annotations,
		Spec:        &blixardv1.VolumeSpec{SizeBytes: usage.VolumeBytes()},
	})
	if connect.CodeOf(err) == connect.CodeAlreadyExists {
		return nil
	}
	return err
}
