package vmspec

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// checkInterfaceChanges checks the form of some changes, which may be nil. It doesn't require their entries in the spec's
// interfaces.
func checkInterfaceChanges(changes *blixardv1.InterfaceChanges) *logv1.Error {
	const field = "spec.flake.interface_changes"
	if n := len(changes.GetMovedTaps()); n > maxInterfaces {
		return text.Invalid(field+".moved_taps", text.TooMany, n, maxInterfaces)
	}

	for i, moved := range changes.GetMovedTaps() {
		field := fmt.Sprintf("%s.moved_taps[%d]", field, i)
		if !isInterfaceName(moved.Tap) {
			return text.Invalid(field+".tap", text.InterfaceNameInvalid, moved.Tap)
		}
		replacement := &blixardv1.Interface{Kind: blixardv1.OnNetwork(moved.Network), Address: moved.Address, Mac: moved.Mac}
		if err := checkAttached(field, replacement); err != nil {
			return err
		}
	}

	ingress := changes.GetIngress()
	if ingress == nil {
		return nil
	}
	rangeErr := checkCIDR(&logv1.NetworkSpec{Cidr: ingress.Cidr})
	if rangeErr != nil {
		rangeErr.Field = field + ".ingress.cidr"
	}
	return cmp.Or(rangeErr, checkAttached(field+".ingress", &blixardv1.Interface{Mac: ingress.Mac}))
}

// isMovedTap reports whether an interface of a spec replaces a tap of its guest.
func isMovedTap(spec *blixardv1.VMSpec, nic *blixardv1.Interface) bool {
	hasSameMAC := func(moved *blixardv1.MovedTap) bool { return strings.EqualFold(moved.Mac, nic.Mac) }
	return nic.Mac != "" && slices.ContainsFunc(spec.GetFlake().GetInterfaceChanges().GetMovedTaps(), hasSameMAC)
}

// IsIngressInterface reports whether a guest with its own interfaces has an interface of its spec only for its domains.
func IsIngressInterface(spec *blixardv1.VMSpec, nic *blixardv1.Interface) bool {
	return nic.Mac != "" && strings.EqualFold(nic.Mac, spec.GetFlake().GetInterfaceChanges().GetIngress().GetMac())
}

// DropIngressInterface removes the interface for the domains from the spec of a second VM with the same system. The guest
// finds that interface by a MAC address which the original has, and ignores its absence.
func DropIngressInterface(spec *blixardv1.VMSpec) {
	changes := spec.GetFlake().GetInterfaceChanges()
	if changes.GetIngress() == nil {
		return
	}

	spec.Interfaces = slices.DeleteFunc(spec.Interfaces, func(nic *blixardv1.Interface) bool { return IsIngressInterface(spec, nic) })
	changes.Ingress = nil
	if len(changes.MovedTaps) == 0 {
		spec.GetFlake().InterfaceChanges = nil
	}
}
