package host

import (
	"slices"
	"strings"
	"testing"
)

func TestMatrixMovedTapLeavesOnlyTheRunner(t *testing.T) {
	guest := evaluateGuest(t, "microvm", "moved-tap")
	config := guest.Config
	if len(guest.Problems) > 0 || config.HasInterfaces || config.NeedsBridgeHelper || len(config.HostInterfaces)+len(config.HostLinks) > 0 {
		t.Errorf("%q: %+v", guest.Problems, config)
	}
	if len(config.GuestInterfaces) != 2 || config.GuestInterfaces[0].Mac != "02:00:00:00:00:01" {
		t.Errorf("the guest's interfaces are %v", config.GuestInterfaces)
	}
	addresses := slices.Compact(slices.Sorted(slices.Values(config.StaticAddresses)))
	if want := []string{"10.8.0.2/24", "10.9.0.2/24", "fd00::2/64"}; !slices.Equal(addresses, want) {
		t.Errorf("the addresses are %q, want %q", addresses, want)
	}
}

// The name lets scripts/nix-matrix skip the old version where it skips those of TestMatrixPins.
func TestMatrixPinsKeepTheTapThatIsNotMoved(t *testing.T) {
	for _, pin := range []string{"microvm", "microvm-2024"} {
		t.Run(pin, func(t *testing.T) {
			guest := evaluateGuest(t, pin, "pin-moved")
			if !strings.HasSuffix(guest.Derivation, ".drv") || !slices.Equal(guest.Config.HostInterfaces, []string{"vm-kept"}) {
				t.Errorf("%s has the taps %q", guest.Derivation, guest.Config.HostInterfaces)
			}
		})
	}
}

func TestMatrixIngressInterfacePrecedesTheGuestsRules(t *testing.T) {
	if guest := evaluateGuest(t, "microvm", "ingress"); len(guest.Problems) > 0 {
		t.Errorf("%q", guest.Problems)
	}
}
