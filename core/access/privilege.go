package access

import (
	"slices"
	"strings"

	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// IsPrivileged reports whether a written spec gives a guest something that only an admin may give. An editor who could
// change or enter that guest would have the same, so its VM is guarded. A long lease also needs an admin, but is of no use to the guest.
func IsPrivileged(s Records, vm string, spec *blixardv1.VMSpec) bool {
	if vmspec.HasHostAccess(spec) || len(vmspec.DomainNames(spec)) > 0 {
		return true
	}

	for _, chosen := range index.ChosenNames(vm, spec) {
		if strings.Contains(chosen.Name, ".") || isPrivilegedNetwork(s, chosen.Network) {
			return true
		}
	}

	isLow := func(port *blixardv1.PortForward) bool {
		return port.GetHostPort() < s.Settings().GetUnprivilegedPortStart()
	}
	for _, container := range bootspec.Containers(spec) {
		for _, nic := range container.Spec.NetworkInterfaces() {
			if slices.ContainsFunc(nic.GetPorts(), isLow) {
				return true
			}
		}
	}
	return false
}

// isPrivilegedNetwork reports whether a network is a bridge, which has no filter, or reaches ports of the hosts. The
// default network is for all users, and so is a port that an admin opens to it.
func isPrivilegedNetwork(s Records, name string) bool {
	spec := s.Network(name).GetSpec()
	return name != vmspec.DefaultNetwork && (spec.GetBridge() != "" || len(spec.GetHostPorts()) > 0)
}

// guards reports whether an effective spec, which may be nil, makes its VM guarded. A project closes the ports, names
// and networks of its VMs itself, with a refusal that names the project.
func guards(s Records, project, vm string, spec *blixardv1.VMSpec) bool {
	if project != "" || spec == nil {
		return vmspec.HasHostAccess(spec)
	}
	return IsPrivileged(s, vm, vmspec.AsRequest(spec))
}

// IsShownGuarded reports whether a resource of the API is a guarded VM, or a container or a snapshot of one. The
// resource's own spec also counts, because the state may have changed since the resource was read.
func IsShownGuarded(s Records, resource any) bool {
	switch r := resource.(type) {
	case *blixardv1.VM:
		name, _ := bootspec.SplitName(r.Name)
		return guards(s, r.Project, name, r.EffectiveSpec) || IsGuarded(s, s.VM(name))
	case *blixardv1.Snapshot:
		return guards(s, r.Project, r.Spec.GetVm(), r.Spec.GetVmSpec()) || IsGuarded(s, s.VMByUID(r.Spec.GetVmUid()))
	}
	return false
}
