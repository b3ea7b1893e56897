package record

import (
	"slices"

	"github.com/blixard/blixard/core/schedule"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// NeededDevices returns the number of devices per kind that a spec requests.
func NeededDevices(spec *blixardv1.VMSpec) (list []schedule.Devices) {
	for _, d := range spec.GetDevices() {
		list = append(list, schedule.Devices{Kind: d.Kind, Count: int(max(1, d.GetCount()))})
	}

	// A flake names each device. The address serves as a kind of which there is one.
	for _, address := range spec.GetFlake().GetConfig().GetPciDevices() {
		device := schedule.Devices{Kind: address, Count: 1}
		if !slices.Contains(list, device) {
			list = append(list, device)
		}
	}
	return list
}

// IsDeviceOfKind reports whether a device has a kind. The address of a device is a kind too.
func IsDeviceOfKind(d *logv1.Device, kind string) bool { return d.Kind == kind || d.Address == kind }

// DevicesOfKind returns the devices of a kind, in their order.
func DevicesOfKind(devices []*logv1.Device, kind string) (list []*logv1.Device) {
	for _, d := range devices {
		if IsDeviceOfKind(d, kind) {
			list = append(list, d)
		}
	}
	return list
}

// DevicesForSpec returns the devices of the VM's placement that its current spec needs.
func DevicesForSpec(vm *logv1.VM) (list []*logv1.Device) {
	for _, need := range NeededDevices(vm.Spec) {
		assigned := DevicesOfKind(vm.GetPlacement().GetDevices(), need.Kind)
		list = append(list, assigned[:min(need.Count, len(assigned))]...)
	}
	return list
}
