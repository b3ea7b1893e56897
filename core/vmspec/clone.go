package vmspec

import (
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// DropIdentity removes the service, domains, addresses, ports and aliases from the spec of a clone, because its original may still use them.
func DropIdentity(spec *blixardv1.VMSpec) {
	EditContainers(spec, func(container bootspec.Container) {
		container.Spec.Service = ""
		container.Spec.Domains = nil
		for _, nic := range container.Spec.NetworkInterfaces() {
			nic.Address = ""
			nic.Mac = ""
			nic.Ports = nil
			nic.Aliases = nil
		}
	})
}
