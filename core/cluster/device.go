package cluster

import (
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// A host reports the PCI devices that it offers, each with a kind. A spec requests a number of
// devices per kind. A placement holds specific devices exclusively until it is released. As with
// ports, only an index over the placements determines whether a device is free.

func deviceKey(node uint64, address string) string { return sortKey(node) + address }

// freeDevices returns a node's devices of the given kind that no VM holds.
func (s *State) freeDevices(node *logv1.Node, kind string) (free []*logv1.Device) {
	// The list is the host's own report, so it may be too long, or repeat an address.
	offered := node.GetHost().GetFacts().GetDevices()
	offered = offered[:min(len(offered), vmspec.MaxDevices)]

	for i, device := range offered {
		isDuplicate := i > 0 && offered[i-1].Address == device.Address
		if isDuplicate || !record.IsDeviceOfKind(device, kind) {
			continue
		}
		if _, isTaken := s.idx.DeviceOwners.Get(deviceKey(node.Id, device.Address)); isTaken {
			continue
		}
		free = append(free, device)
	}
	return free
}

// countDevices sets host.Devices to the number of available devices of each kind in need. Devices that the
// VM with the uid holds on the host count as available.
func (s *State) countDevices(host *schedule.Host, need schedule.Requirements, uid string) {
	host.Devices = nil
	if len(need.Devices) == 0 {
		return
	}

	host.Devices = map[string]int{}
	placed := s.VMByUID(uid).GetPlacement()
	for _, wanted := range need.Devices {
		available := len(s.freeDevices(s.Node(host.ID), wanted.Kind))
		if placed.GetNodeId() == host.ID {
			available += len(record.DevicesOfKind(placed.GetDevices(), wanted.Kind))
		}
		host.Devices[wanted.Kind] = available
	}
}

// allocateDevices returns the devices for a VM on a node, preferring those that it holds already.
func (s *State) allocateDevices(spec *blixardv1.VMSpec, node *logv1.Node, held []*logv1.Device) (allocated []*logv1.Device) {
	for _, wanted := range record.NeededDevices(spec) {
		usable := append(record.DevicesOfKind(held, wanted.Kind), s.freeDevices(node, wanted.Kind)...)
		count := min(wanted.Count, len(usable))
		allocated = append(allocated, usable[:count]...)
	}

	// Surplus devices stay reserved at the end of the list, because an instance with an older spec may still use them.
	for _, device := range held {
		if !slices.Contains(allocated, device) {
			allocated = append(allocated, device)
		}
	}
	return allocated
}

// reindexDevices updates the index DeviceOwners when a VM changes from old to next. Either may be nil.
func (s *State) reindexDevices(old, next *logv1.VM) {
	for _, device := range old.GetPlacement().GetDevices() {
		s.idx.DeviceOwners.Delete(deviceKey(old.Placement.NodeId, device.Address))
	}
	for _, device := range next.GetPlacement().GetDevices() {
		s.idx.DeviceOwners.Set(deviceKey(next.Placement.NodeId, device.Address), next.Uid)
	}
}
