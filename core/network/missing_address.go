package network

import (
	"net/netip"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// HasMachineAt reports whether a node has reported an address as its own.
func (x *Index) HasMachineAt(address string) bool { return x.hasNodeWith(byMachineAddress, address) }

// PortsAtMissingAddresses returns the ports that a VM publishes at an address of no node. isFloating reports whether a host
// holds an address for the cluster.
func (x *Index) PortsAtMissingAddresses(vm *logv1.VM, isFloating func(address string) bool) (list []*logv1.PortConflict) {
	for _, port := range allWanted(vm) {
		address, err := netip.ParseAddr(port.Address)
		isOnEachHost := err != nil || address.IsUnspecified() || address.IsLoopback()
		if isOnEachHost || isFloating(port.Address) || x.HasMachineAt(port.Address) {
			continue
		}
		list = append(list, &logv1.PortConflict{VmUid: vm.Uid, Port: port.HostPort, Protocol: port.Protocol, MissingAddress: port.Address})
	}
	return head(list, maxShownConflicts)
}
