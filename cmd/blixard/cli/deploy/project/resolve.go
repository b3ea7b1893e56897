package project

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/compose"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Resolve completes the specs of a project with local mounts, digests, free ports and the names of built images.
// existing has one VM of each deployed service. The flakes must be evaluated. Nothing is uploaded.
// edits gets the directories that are in volumes.
func Resolve(cli *cmdclient.Client, project *specfile.Project, existing map[string]*blixardv1.VM, o ImageOptions, edits *Edits) error {
	resume := cli.SuspendTimeout()
	defer resume()
	choosePorts(cli, project, existing)
	mounts, err := newMounter(cli, project, existing, edits)
	if err != nil {
		return err
	}

	progress := cli.NewProgress()
	defer progress.Clear()
	for _, service := range project.Services {
		progress.Set("reading the files of %s", service.Name)
		deployed := existing[service.Name].GetSpec().GetImage().GetReference()
		if err := chooseImage(cli, project, service, deployed, o); err != nil {
			return err
		}
		mounts.service = service
		if err := mounts.addAll(); err != nil {
			return err
		}
		if err := draft.CheckShares(cli, service.Name, service.Spec, existing[service.Name]); err != nil {
			return err
		}
		if service.IsFromCompose() {
			draft.BundleUploads(&service.VM)
			recordMounts(project, service)
		}

		vm := &draft.VM{VM: service.VM}
		if err := vm.DigestImages(cli); err != nil {
			return err
		}
		progress.Clear()
	}

	project.Sort()
	return explain(compose.Validate(project))
}

// find returns the first element that matches, or nil.
func find[T any](list []*T, matches func(*T) bool) *T {
	if i := slices.IndexFunc(list, matches); i >= 0 {
		return list[i]
	}
	return nil
}

// choosePorts gives each port without a host port the one of an earlier deploy, or else a free one.
func choosePorts(cli *cmdclient.Client, project *specfile.Project, existing map[string]*blixardv1.VM) {
	var taken []uint32
	for _, service := range project.Services {
		for _, port := range rollout.PortsOf(service.Spec) {
			taken = append(taken, port.HostPort)
		}
	}

	var missing []*blixardv1.PortForward
	for _, service := range project.Services {
		for _, port := range rollout.PortsOf(service.Spec) {
			if port.HostPort == 0 {
				port.HostPort = earlierHostPort(existing[service.Name], port, taken)
			}
			if port.HostPort == 0 {
				missing = append(missing, port)
			}
		}
	}

	free := draft.PortsOf(cli)
	free.Taken = taken
	for _, port := range missing {
		port.HostPort = free.Take(1)
	}
}

// earlierHostPort returns the host port that a deployed VM has for port, unless it is taken, or else 0. vm may be nil.
func earlierHostPort(vm *blixardv1.VM, port *blixardv1.PortForward, taken []uint32) uint32 {
	for _, old := range rollout.PortsOf(vm.GetSpec()) {
		isSame := old.GuestPort == port.GuestPort && old.Protocol == port.Protocol && old.Address == port.Address
		if isSame && !slices.Contains(taken, old.HostPort) {
			return old.HostPort
		}
	}
	return 0
}

// Provide gives the cluster the files and images of a resolved project.
func Provide(cli *cmdclient.Client, project *specfile.Project, o ImageOptions) error {
	resume := cli.SuspendTimeout()
	defer resume()

	if err := provideImages(cli, project, o); err != nil {
		return err
	}
	for _, service := range project.Services {
		if err := createSharedDirectories(service); err != nil {
			return err
		}

		vm := &draft.VM{VM: service.VM}
		if err := vm.ResolveImages(cli); err != nil {
			return err
		}
	}
	return nil
}

// mountsAnnotation has a hash of the local paths that a service mounts. A command with other files or variables
// than the deploy may find other paths, such as dev.conf in place of prod.conf.
const mountsAnnotation = "blixard/mounts"

func recordMounts(project *specfile.Project, service *specfile.Service) {
	var pairs []string
	for _, mount := range service.Mounts {
		if mount.Source != "" && !mount.IsSystemFile {
			pairs = append(pairs, project.Relative(mount.Source), mount.Target)
		} else if mount.File != nil {
			pairs = append(pairs, mount.File.Origin, mount.Target)
		}
	}
	if len(pairs) > 0 {
		service.Annotations[mountsAnnotation] = fmt.Sprintf("%.8x", sha256.Sum256(fmt.Appendf(nil, "%q", pairs)))
	}
}

// Refresh collects the present contents of uploads. In Compose, a restart finds the edits of mounted files, but no other change.
type Refresh struct {
	// OnlyCompares means that nothing is uploaded or applied, so each changed file counts as outdated.
	OnlyCompares bool
	// SparesPods keeps the old files of a container whose pod runs, because new ones would restart its other services.
	SparesPods bool

	// files has the changed uploads by the name of their VM or container.
	files map[string][]*blixardv1.MountedFiles
	vms   []*blixardv1.VM // one of those for each VM, as it was listed

	// deployed has a replica of each added service, and outdated a sentence for each VM that keeps its old files.
	deployed map[string]*blixardv1.VM
	outdated []string
	edits    Edits
}

// Skip records why a service or a VM keeps its old files.
func (r *Refresh) Skip(name, why string) {
	r.outdated = append(r.outdated, output.OneLine(name+" keeps its old files, because "+why))
}

// Check returns an error if a service lacks the present content of its mounts. The services must have been started.
// next is the advice for outdated uploads.
func (r *Refresh) Check(cli *cmdclient.Client, next string) *failure.Failure {
	if len(r.outdated) > 0 {
		return &failure.Failure{Code: failure.ExitPartial, What: strings.Join(r.outdated, "; "), Next: next}
	}
	if r.edits.Err() == nil {
		return nil
	}

	for service, replica := range r.deployed {
		r.deployed[service], _ = cli.GetVM(replica.Name) // without the VM, its edits stay
	}
	r.edits.Verify(cli, r.deployed)
	return r.edits.Err()
}

// Add uploads the files of a service for its replicas. The call completes the spec of the service.
func (r *Refresh) Add(cli *cmdclient.Client, project *specfile.Project, service *specfile.Service, replicas []*blixardv1.VM) error {
	if r.deployed == nil {
		r.deployed = map[string]*blixardv1.VM{}
	}
	r.deployed[service.Name] = replicas[0]
	mounts, err := newMounter(cli, project, map[string]*blixardv1.VM{service.Name: replicas[0]}, &r.edits)
	if err != nil {
		return err
	}
	mounts.service = service
	recordMounts(project, service)
	if err := mounts.addAll(); err != nil {
		return err
	}
	draft.BundleUploads(&service.VM)
	resolve := (*draft.VM).ResolveImages
	if r.OnlyCompares {
		resolve = (*draft.VM).DigestImages
	}
	if err := resolve(&draft.VM{VM: service.VM}, cli); err != nil {
		return err
	}

	for _, replica := range replicas {
		image := proto.CloneOf(replica.Spec.GetImage())
		hasSameSources := replica.Annotations[mountsAnnotation] == service.Annotations[mountsAnnotation]
		if !hasSameSources || !replaceUploads(image, service) {
			r.Skip(replica.Name, "its mounts differ from those of the last deploy")
			continue
		}
		if proto.Equal(image, replica.Spec.GetImage()) {
			continue
		}

		if r.OnlyCompares {
			r.Skip(replica.Name, "this command does not send the edits of a project")
			continue
		}
		if r.SparesPods {
			vm, err := cli.GetVM(vmNameOf(replica))
			if err != nil {
				return err
			}
			if isRunningPod(vm) {
				r.Skip(replica.Name, "new ones would restart the other services of its pod")
				continue
			}
		}

		if r.files == nil {
			r.files = map[string][]*blixardv1.MountedFiles{}
		}
		r.files[replica.Name] = image.Files
		if !slices.ContainsFunc(r.vms, func(other *blixardv1.VM) bool { return other.Uid == replica.Uid }) {
			r.vms = append(r.vms, replica)
		}
	}
	return nil
}

// Apply gives the VMs their uploads from their next start on. An upload is a disk, so a running pod restarts as a
// whole. Apply waits for that, and returns the names of the containers that have restarted.
func (r *Refresh) Apply(cli *cmdclient.Client) (restarted []string, _ error) {
	for _, listed := range r.vms {
		vm, err := r.update(cli, listed)
		if err != nil {
			return nil, err
		}
		if !isRunningPod(vm) {
			continue
		}

		fmt.Fprintf(cli.Err, "The whole pod %s restarts, because its files have changed.\n", vm.Name)
		if _, err := cli.AwaitVM("restart", vm, cmdclient.VMStarted); err != nil {
			return nil, err
		}
		for _, container := range vm.Containers {
			if container.DesiredState == blixardv1.DesiredState_DESIRED_STATE_RUNNING {
				restarted = append(restarted, container.Name)
			}
		}
	}
	return restarted, nil
}

func (r *Refresh) update(cli *cmdclient.Client, listed *blixardv1.VM) (*blixardv1.VM, error) {
	vm, err := cli.GetVM(vmNameOf(listed))
	if err != nil {
		return nil, err
	}
	for _, container := range bootspec.Containers(vm.Spec) {
		files := r.files[bootspec.JoinName(vm.Name, container.Name)]
		if image := container.Spec.GetImage(); image != nil && files != nil {
			image.Files = files
		}
	}

	return cli.API.VM.UpdateVM(cli.Context(), &blixardv1.UpdateVMRequest{
		Name:       vm.Name,
		Uid:        listed.Uid,
		Revision:   listed.Revision,
		Spec:       vm.Spec,
		UpdateMask: []string{"spec"},
		Restart:    isRunningPod(vm),
	})
}

func isRunningPod(vm *blixardv1.VM) bool {
	return bootspec.IsPod(vm.Spec) && vm.DesiredState == blixardv1.DesiredState_DESIRED_STATE_RUNNING
}

// vmNameOf returns the name of a VM, or of a container's pod.
func vmNameOf(replica *blixardv1.VM) string {
	name, _ := bootspec.SplitName(replica.Name)
	return name
}

// replaceUploads gives an image the uploads of a service, and reports whether that changes only the contents of local files.
func replaceUploads(image *blixardv1.ContainerImage, service *specfile.Service) bool {
	wanted := service.Spec.GetImage()
	old := image.Files
	hasSamePoints := slices.EqualFunc(old, wanted.Files, func(a, b *blixardv1.MountedFiles) bool { return a.MountPoint == b.MountPoint })
	if !hasSamePoints || !slices.Equal(image.Guest.GetBinds(), wanted.Guest.GetBinds()) {
		return false
	}
	image.Files = slices.Clone(wanted.Files)

	// An inline config stays, because this command may lack the variables of the deploy.
	for _, mount := range service.Mounts {
		if mount.File == nil || mount.File.Origin != "" || mount.IsSystemFile {
			continue
		}
		i := slices.IndexFunc(old, func(files *blixardv1.MountedFiles) bool { return files.MountPoint == mount.Target })
		if i < 0 {
			return false // it is part of a bundle
		}
		image.Files[i] = old[i]
	}
	return true
}
