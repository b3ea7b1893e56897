package vmspec

import (
	"fmt"
	"regexp"
	"slices"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

const (
	// MaxDevices is the maximum number of devices that a host can offer.
	MaxDevices     = 256
	maxDeviceKinds = 8 // per VM
	maxDeviceCount = 16
)

// checkDevices checks a spec's requests for PCI devices.
func checkDevices(s *blixardv1.VMSpec) *logv1.Error {
	const field = "spec.devices"
	requests := s.GetDevices()
	switch {
	case len(requests) == 0:
		return nil
	case s.GetBoot() == nil:
		return text.Invalid(field, text.DevicesNeedImage)
	case len(requests) > maxDeviceKinds:
		return text.Invalid(field, text.TooMany, len(requests), maxDeviceKinds)
	}

	for i, request := range requests {
		at := fmt.Sprintf("%s[%d]", field, i)
		kind := request.GetKind()
		if err := ValidateDNSLabel(kind); err != nil {
			err.Field = at + ".kind"
			return err
		}
		if n := request.GetCount(); n > maxDeviceCount {
			return text.Invalid(at+".count", text.TooMany, n, maxDeviceCount)
		}

		isSameKind := func(other *blixardv1.DeviceRequest) bool { return other.GetKind() == kind }
		if slices.ContainsFunc(requests[:i], isSameKind) {
			return text.Invalid(at+".kind", text.Duplicate, kind)
		}
	}
	return nil
}

var deviceAddress = regexp.MustCompile(`^[0-9a-f]{4}:[0-9a-f]{2}:[01][0-9a-f]\.[0-7]$`)

// ValidateDevice refuses a device that a host must not report.
func ValidateDevice(d *logv1.Device) *logv1.Error {
	if err := ValidateDNSLabel(d.GetKind()); err != nil {
		err.Field = "device.kind"
		return err
	}
	if !deviceAddress.MatchString(d.GetAddress()) {
		return text.Invalid("device.address", text.PCIAddressInvalid, d.GetAddress())
	}
	return nil
}
