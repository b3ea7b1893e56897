package project

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/compose"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// Resolve completes the specs of a project with local mounts, digests, free ports and the names of built images.
// existing has one VM of each deployed service. Only flakes are uploaded, because a host evaluates them.
func Resolve(s *session.Session, project *specfile.Project, existing map[string]*blixardv1.VM) error {
	resume := s.SuspendTimeout()
	defer resume()
	choosePorts(s, project, existing)

	progress := s.NewProgress()
	defer progress.Clear()
	for _, service := range project.Services {
		progress.Set("reading the files of %s", service.Name)
		if service.Build != nil {
			if err := nameBuild(project, service); err != nil {
				return err
			}
		}
		mounts := mounter{s: s, project: project, service: service, existing: existing}
		if err := mounts.addAll(); err != nil {
			return err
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

func portsOf(spec *blixardv1.VMSpec) (ports []*blixardv1.PortForward) {
	for _, nic := range spec.GetInterfaces() {
		ports = append(ports, nic.Ports...)
	}
	return ports
}

// choosePorts gives each port without a host port the one of an earlier deploy, or else a free one.
func choosePorts(s *session.Session, project *specfile.Project, existing map[string]*blixardv1.VM) {
	var taken []uint32
	for _, service := range project.Services {
		for _, port := range portsOf(service.Spec) {
			taken = append(taken, port.HostPort)
		}
	}

	var missing []*blixardv1.PortForward
	for _, service := range project.Services {
		for _, port := range portsOf(service.Spec) {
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
	for _, old := range portsOf(vm.GetSpec()) {
		isSame := old.GuestPort == port.GuestPort && old.Protocol == port.Protocol && old.Address == port.Address
		if isSame && !slices.Contains(taken, old.HostPort) {
			return old.HostPort
		}
	}
	return 0
}

// Provide gives the cluster the files and images of a resolved project. With pull, it also follows moved tags, and builds again.
func Provide(s *session.Session, project *specfile.Project, pull bool) error {
	resume := s.SuspendTimeout()
	defer resume()

	isBuilt := map[string]bool{}
	for _, service := range project.Services {
		image := service.Spec.GetImage().GetReference()
		if service.Build == nil || isBuilt[image] {
			continue
		}
		if err := provideBuild(s, service, pull); err != nil {
			return err
		}
		isBuilt[image] = true
	}

	for _, service := range project.Services {
		image := service.Spec.GetImage().GetReference()
		if image != "" && !isBuilt[image] {
			if _, err := draft.PullImage(s, image, pullPolicy(service, pull)); err != nil {
				return fmt.Errorf("cannot get the image of %s: %w", service.Name, err)
			}
		}
		if err := createSharedDirectories(service); err != nil {
			return err
		}

		s.SuspendTimeout() // again, because a pull resumes the timeout
		vm := &draft.VM{VM: service.VM}
		if err := vm.ResolveImages(s); err != nil {
			return err
		}
	}
	return nil
}

// pullPolicy returns the policy for the image of a service. pull overrides each policy except "never".
func pullPolicy(service *specfile.Service, pull bool) blixardv1.PullPolicy {
	if pull && service.Pull != blixardv1.PullPolicy_PULL_POLICY_NEVER {
		return blixardv1.PullPolicy_PULL_POLICY_ALWAYS
	}
	return cmp.Or(service.Pull, blixardv1.PullPolicy_PULL_POLICY_MISSING)
}
