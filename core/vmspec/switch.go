package vmspec

import (
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// WhyNoSwitch returns why a guest with the running spec must reboot for the next one, as a clause of package text.
// The result is "" if the guest can activate the next system instead. running may be nil.
func WhyNoSwitch(running, next *blixardv1.VMSpec) string {
	config := next.GetFlake().GetConfig()
	from := running.GetFlake().GetConfig().GetActivation()
	to := config.GetActivation()

	switch {
	case config == nil:
		return text.SwitchNeedsFlake.With()
	case !config.SharesStore:
		return text.SwitchNeedsSharedStore.With()
	case to == nil:
		return text.SwitchIsOff.With()
	case from == nil:
		return text.SwitchWasOff.With()
	case from.Kernel != to.Kernel:
		return text.OtherKernel.With()
	case from.Machine != to.Machine:
		return text.OtherDevices.With()
	case from.Initrd != to.Initrd:
		return text.OtherInitrd.With()
	case from.KernelParameters != to.KernelParameters:
		return text.OtherKernelParameters.With()
	case from.Inhibitors != to.Inhibitors:
		return text.OtherInhibitors.With()
	case !SameGuest(fixedAtStart(running), fixedAtStart(next)):
		return text.OtherStartSettings.With()
	}
	return ""
}

// fixedAtStart returns the spec of a flake without the system, and without the settings that a start does not apply.
// So a new field of the spec requires a reboot until it is listed here.
func fixedAtStart(spec *blixardv1.VMSpec) *blixardv1.VMSpec {
	fixed := proto.CloneOf(spec)
	flake := fixed.GetFlake()
	flake.Config.Activation = nil
	fixed.Source = &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{Config: flake.Config, Imports: flake.Imports}}

	fixed.Health = nil
	fixed.Priority = 0
	fixed.Prebuild = 0
	fixed.Require = nil
	return fixed
}
