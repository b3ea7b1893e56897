package vmspec

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

const (
	// MaxDevices is the maximum number of devices that a host can offer.
	MaxDevices     = 256
	maxDeviceKinds = 8 // per VM
	maxDeviceCount = 16
)

// checkDevices checks a spec's requests for PCI devices.
func checkDevices(s *logv1.VMSpec) *logv1.Error {
	list := s.GetDevices()
	if len(list) == 0 {
		return nil
	}
	const field = "spec.devices"
	switch {
	case s.GetImage() == nil:
		return invalidField(field, text.DevicesNeedImage)
	case len(list) > maxDeviceKinds:
		return invalidField(field, text.TooMany, len(list), maxDeviceKinds)
	}
	for i, d := range list {
		at := fmt.Sprintf("%s[%d]", field, i)
		if err := ValidateName(d.GetKind()); err != nil {
			err.Field = at + ".kind"
			return err
		}
		if n := d.GetCount(); n > maxDeviceCount {
			return invalidField(at+".count", text.TooMany, n, maxDeviceCount)
		}
		if slices.ContainsFunc(list[:i], func(o *logv1.DeviceRequest) bool { return o.GetKind() == d.GetKind() }) {
			return invalidField(at+".kind", text.Duplicate, d.GetKind())
		}
	}
	return nil
}
