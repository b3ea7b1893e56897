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
func (s *State) freeDevices(n *logv1.Node, kind string) (list []*logv1.Device) {
	all := n.GetHost().GetFacts().GetDevices()
	for i, d := range all[:min(len(all), vmspec.MaxDevices)] {
		isDuplicate := i > 0 && all[i-1].Address == d.Address
		if !record.IsDeviceOfKind(d, kind) || isDuplicate {
			continue
		}
		if _, taken := s.idx.DeviceOwners.Get(deviceKey(n.Id, d.Address)); taken {
			continue
		}
		list = append(list, d)
	}
	return list
}

// countDevices sets h.Devices to the number of available devices of each kind in n. Devices that the
// VM uid holds on h count as available.
func (s *State) countDevices(h *schedule.Host, n schedule.Need, uid string) {
	h.Devices = nil
	if len(n.Devices) == 0 {
		return
	}

	h.Devices = map[string]int{}
	p := s.VMByUID(uid).GetPlacement()
	for _, d := range n.Devices {
		h.Devices[d.Kind] = len(s.freeDevices(s.Node(h.ID), d.Kind))
		if p.GetNodeId() == h.ID {
			h.Devices[d.Kind] += len(record.DevicesOfKind(p.GetDevices(), d.Kind))
		}
	}
}

// allocateDevices returns the devices for a VM on node n, preferring those that it has already.
// Surplus devices in has stay at the end of the list.
func (s *State) allocateDevices(spec *blixardv1.VMSpec, n *logv1.Node, has []*logv1.Device) (list []*logv1.Device) {
	for _, d := range record.NeededDevices(spec) {
		usable := append(record.DevicesOfKind(has, d.Kind), s.freeDevices(n, d.Kind)...)
		list = append(list, usable[:min(d.Count, len(usable))]...)
	}
	for _, d := range has {
		if !slices.Contains(list, d) {
			list = append(list, d)
		}
	}
	return list
}

// reindexDevices updates deviceOwners when a VM changes from o to n.
func (s *State) reindexDevices(o, n *logv1.VM) {
	for _, d := range o.GetPlacement().GetDevices() {
		s.idx.DeviceOwners.Delete(deviceKey(o.Placement.NodeId, d.Address))
	}
	for _, d := range n.GetPlacement().GetDevices() {
		s.idx.DeviceOwners.Set(deviceKey(n.Placement.NodeId, d.Address), n.Uid)
	}
}
