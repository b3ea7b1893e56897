package project

import (
	"crypto/sha256"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/compose"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/rpc/deploy/specfile"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Resolve completes the specs of a project with local mounts, digests, free ports and the names of built images.
// existing has one VM of each deployed service. Only flakes are uploaded, because a host evaluates them.
func Resolve(s *session.Session, project *specfile.Project, existing map[string]*blixardv1.VM, o ImageOptions) error {
	resume := s.SuspendTimeout()
	defer resume()
	choosePorts(s, project, existing)

	progress := s.NewProgress()
	defer progress.Clear()
	for _, service := range project.Services {
		progress.Set("reading the files of %s", service.Name)
		deployed := existing[service.Name].GetSpec().GetImage().GetReference()
		if err := chooseImage(s, project, service, deployed, o); err != nil {
			return err
		}
		mounts := mounter{s: s, project: project, service: service, existing: existing}
		if err := mounts.addAll(); err != nil {
			return err
		}
		if service.IsFromCompose() {
			draft.BundleUploads(&service.VM)
			recordMounts(project, service)
		}

		vm := &draft.VM{VM: service.VM}
		if err := vm.DigestImages(s); err != nil {
			return err
		}
		progress.Clear()

		if service.Spec.GetFlake() != nil {
			if err := draft.Prepare(s, vm); err != nil {
				return err
			}
		}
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
func choosePorts(s *session.Session, project *specfile.Project, existing map[string]*blixardv1.VM) {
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

	free := draft.PortsOf(s)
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
func Provide(s *session.Session, project *specfile.Project, o ImageOptions) error {
	resume := s.SuspendTimeout()
	defer resume()

	if err := provideImages(s, project, o); err != nil {
		return err
	}
	for _, service := range project.Services {
		if err := createSharedDirectories(service); err != nil {
			return err
		}

		vm := &draft.VM{VM: service.VM}
		if err := vm.ResolveImages(s); err != nil {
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

// RefreshUploads gives the VMs of a service the present content of its uploads, from their next start on. In Compose,
// a restart finds the edits of mounted files, but no other change. The call completes the spec of the service.
func RefreshUploads(s *session.Session, project *specfile.Project, service *specfile.Service, vms []*blixardv1.VM) error {
	recordMounts(project, service)
	mounts := mounter{s: s, project: project, service: service, existing: map[string]*blixardv1.VM{service.Name: vms[0]}}
	if err := mounts.addAll(); err != nil {
		return err
	}
	draft.BundleUploads(&service.VM)
	if err := (&draft.VM{VM: service.VM}).ResolveImages(s); err != nil {
		return err
	}

	refreshed := map[string]*blixardv1.VMSpec{}
	for _, vm := range vms {
		spec := proto.CloneOf(vm.Spec)
		hasSameSources := vm.Annotations[mountsAnnotation] == service.Annotations[mountsAnnotation]
		if !hasSameSources || !replaceUploads(spec.GetImage(), service) {
			fmt.Fprintf(s.Err, "Warning: %s keeps its old files until 'blixard compose up -d'.\n", vm.Name)
			continue
		}
		if proto.Equal(spec, vm.Spec) {
			continue
		}
		if bootspec.IsContainerName(vm.Name) {
			refreshed[vm.Name] = spec
			continue
		}
		update := &blixardv1.UpdateVMRequest{Name: vm.Name, Uid: vm.Uid, Revision: vm.Revision, Spec: spec, UpdateMask: []string{"spec"}}
		if _, err := s.API.VM.UpdateVM(s.Context(), update); err != nil {
			return err
		}
	}

	if len(refreshed) == 0 {
		return nil
	}
	return refreshPod(s, vms[0], refreshed)
}

// refreshPod gives some containers of a replica's pod the uploads of their specs, by VM/CONTAINER. An upload is a disk,
// so the whole pod restarts.
func refreshPod(s *session.Session, replica *blixardv1.VM, specs map[string]*blixardv1.VMSpec) error {
	pod, err := s.GetVM(vmNameOf(replica)) // another service may have changed it since the listing
	if err != nil {
		return err
	}
	for _, container := range bootspec.Containers(pod.Spec) {
		if spec := specs[bootspec.JoinName(pod.Name, container.Name)]; spec != nil {
			container.GetImage().Files = spec.GetImage().Files
		}
	}

	restarts := pod.DesiredState == blixardv1.DesiredState_DESIRED_STATE_RUNNING
	if restarts {
		fmt.Fprintf(s.Err, "The whole pod restarts, because %s gets new files.\n", replica.Name)
	}
	_, err = s.API.VM.UpdateVM(s.Context(), &blixardv1.UpdateVMRequest{
		Name:       pod.Name,
		Uid:        replica.Uid,
		Revision:   pod.Revision,
		Spec:       pod.Spec,
		UpdateMask: []string{"spec"},
		Restart:    restarts,
	})
	return err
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
