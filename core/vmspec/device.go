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
	list := s.GetDevices()
	if len(list) == 0 {
		return nil
	}
	const field = "spec.devices"
	switch {
	case s.GetBoot() == nil:
		return text.Invalid(field, text.DevicesNeedImage)
	case len(list) > maxDeviceKinds:
		return text.Invalid(field, text.TooMany, len(list), maxDeviceKinds)
	}
	for i, d := range list {
		at := fmt.Sprintf("%s[%d]", field, i)
		if err := ValidateDNSLabel(d.GetKind()); err != nil {
			err.Field = at + ".kind"
			return err
		}
		if n := d.GetCount(); n > maxDeviceCount {
			return text.Invalid(at+".count", text.TooMany, n, maxDeviceCount)
		}
		if slices.ContainsFunc(list[:i], func(o *blixardv1.DeviceRequest) bool { return o.GetKind() == d.GetKind() }) {
			return text.Invalid(at+".kind", text.Duplicate, d.GetKind())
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
