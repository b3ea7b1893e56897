package newest

import (
	"slices"
	"strings"

	"github.com/blixard/blixard/core/index"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// HasNetworkPrivilege reports whether a written spec has a port, a name or a network that guards its VM (docs/spec/security.md).
func (r Records) HasNetworkPrivilege(vm string, spec *blixardv1.VMSpec) bool {
	isLow := func(port *blixardv1.PortForward) bool {
		return port.GetHostPort() < r.Meta().Settings.GetUnprivilegedPortStart()
	}
	hasLowPort := func(nic *blixardv1.Interface) bool { return slices.ContainsFunc(nic.GetPorts(), isLow) }
	for _, container := range bootspec.Containers(spec) {
		if len(container.Spec.GetDomains()) > 0 || slices.ContainsFunc(container.Spec.NetworkInterfaces(), hasLowPort) {
			return true
		}
	}

	hasDot := func(chosen index.NetworkName) bool { return strings.Contains(chosen.Name, ".") }
	return slices.ContainsFunc(index.ChosenNames(vm, spec), hasDot) || r.JoinsNetworkOfAdmins(spec)
}

// JoinsNetworkOfAdmins reports whether a spec has an interface on a bridge, or on a network with ports of the hosts other than the default one.
func (r Records) JoinsNetworkOfAdmins(spec *blixardv1.VMSpec) bool {
	return slices.ContainsFunc(index.ChosenNames("", spec), func(chosen index.NetworkName) bool {
		network := r.Network(chosen.Network).GetSpec()
		return chosen.Network != "default" && (network.GetBridge() != "" || len(network.GetHostPorts()) > 0)
	})
}
