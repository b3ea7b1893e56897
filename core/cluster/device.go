package cluster

import (
	"regexp"
	"slices"

	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// PCI devices. A host says which it gives away and of which kind each is; a spec asks
// for so many of a kind; a placement has just those, and nobody else has them until it
// is released. Like ports they are counted by an index over the placements, so that
// nothing else can say that one is free.

var deviceAddress = regexp.MustCompile(`^[0-9a-f]{4}:[0-9a-f]{2}:[01][0-9a-f]\.[0-7]$`)

// ValidateDevice refuses a device that a host must not report.
func ValidateDevice(d *logv1.Device) *logv1.Error {
	if err := vmspec.ValidateName(d.GetKind()); err != nil {
		err.Field = "device.kind"
		return err
	}
	if !deviceAddress.MatchString(d.GetAddress()) {
		return invalid("device.address", text.PCIAddressInvalid, d.GetAddress())
	}
	return nil
}

// devicesOf is what a spec needs.
func devicesOf(spec *logv1.VMSpec) (list []schedule.Devices) {
	for _, d := range spec.GetDevices() {
		list = append(list, schedule.Devices{Kind: d.Kind, Count: int(max(1, d.GetCount()))})
	}
	// A flake names each device. The address serves as a kind of which there is one.
	for _, address := range spec.GetFlake().GetConfig().GetPciDevices() {
		if d := (schedule.Devices{Kind: address, Count: 1}); !slices.Contains(list, d) {
			list = append(list, d)
		}
	}
	return list
}

func deviceKey(node uint64, address string) string { return be(node) + address }

// freeDevices of a kind on a node: those that nobody has.
func (s *State) freeDevices(n *logv1.Node, kind string) (list []*logv1.Device) {
	all := n.GetHost().GetFacts().GetDevices()
	for i, d := range all[:min(len(all), vmspec.MaxDevices)] {
		_, taken := s.idx.DeviceOwners.Get(deviceKey(n.Id, d.Address))
		if !isOfKind(d, kind) || taken || i > 0 && all[i-1].Address == d.Address {
			continue
		}
		list = append(list, d)
	}
	return list
}

// countDevices tells a host how many devices of the kinds that a VM needs it could have
// there.
func (s *State) countDevices(h *schedule.Host, n schedule.Need, uid string) {
	if h.Devices = nil; len(n.Devices) == 0 {
		return
	}
	h.Devices = map[string]int{}
	p := s.VMByUID(uid).GetPlacement()
	for _, d := range n.Devices {
		h.Devices[d.Kind] = len(s.freeDevices(s.Node(h.ID), d.Kind))
		if p.GetNodeId() == h.ID {
			h.Devices[d.Kind] += len(ofKind(p.GetDevices(), d.Kind))
		}
	}
}

func isOfKind(d *logv1.Device, kind string) bool { return d.Kind == kind || d.Address == kind }

func ofKind(devices []*logv1.Device, kind string) (list []*logv1.Device) {
	for _, d := range devices {
		if isOfKind(d, kind) {
			list = append(list, d)
		}
	}
	return list
}

// giveDevices are the devices that a VM gets on a node: what its spec needs, of those
// that it has there first, and then what it has besides.
func (s *State) giveDevices(spec *logv1.VMSpec, n *logv1.Node, has []*logv1.Device) (list []*logv1.Device) {
	for _, d := range devicesOf(spec) {
		able := append(ofKind(has, d.Kind), s.freeDevices(n, d.Kind)...)
		list = append(list, able[:min(d.Count, len(able))]...)
	}
	for _, d := range has {
		if !slices.Contains(list, d) {
			list = append(list, d)
		}
	}
	return list
}

// devicesFor are those of a placement that its spec asks for.
func devicesFor(vm *logv1.VM) (list []*logv1.Device) {
	for _, d := range devicesOf(vm.Spec) {
		has := ofKind(vm.GetPlacement().GetDevices(), d.Kind)
		list = append(list, has[:min(d.Count, len(has))]...)
	}
	return list
}

// reindexDevices follows which VM has which device of a host.
func (s *State) reindexDevices(o, n *logv1.VM) {
	op, np := o.GetPlacement(), n.GetPlacement()
	for _, d := range op.GetDevices() {
		s.idx.DeviceOwners.Delete(deviceKey(op.NodeId, d.Address))
	}
	for _, d := range np.GetDevices() {
		s.idx.DeviceOwners.Set(deviceKey(np.NodeId, d.Address), n.Uid)
	}
}
