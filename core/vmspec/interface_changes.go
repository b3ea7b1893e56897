package vmspec

import (
	"cmp"
	"fmt"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// checkInterfaceChanges checks the form of some changes, which may be nil. It doesn't require their entries in the spec's
// interfaces, because a clone loses those addresses and keeps the system.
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
