package vmspec

import (
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// DropIdentity removes the service, domains, addresses, ports and aliases from the spec of a clone, because its original may still use them.
// A moved tap keeps its addresses, because the guest works with no others.
func DropIdentity(spec *blixardv1.VMSpec) {
	EditContainers(spec, func(container bootspec.Container) {
		container.Spec.Service = ""
		container.Spec.Domains = nil
		DropIngressInterface(container.Spec)
		for _, nic := range container.Spec.NetworkInterfaces() {
			if !isMovedTap(container.Spec, nic) {
				nic.Address = ""
				nic.Mac = ""
			}
			nic.Ports = nil
			nic.Aliases = nil
		}
	})
}
