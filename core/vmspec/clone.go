package vmspec

import (
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// DropIdentity removes the service, domains, addresses, ports and aliases from the spec of a clone, because its original may still use them.
func DropIdentity(spec *blixardv1.VMSpec) {
	EditMembers(spec, func(member bootspec.Member) {
		member.Spec.Service = ""
		member.Spec.Domains = nil
		for _, nic := range member.Spec.NetworkInterfaces() {
			nic.Address = ""
			nic.Mac = ""
			nic.Ports = nil
			nic.Aliases = nil
		}
	})
}
