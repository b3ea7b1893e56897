package qemu

import (
	"fmt"

	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/network"
)

// VirtioDevice returns QEMU's name of a virtio device, on a PCI bus or else memory-mapped.
func VirtioDevice(pci bool, device string) string {
	if pci {
		return "virtio-" + device + "-pci"
	}
	return "virtio-" + device + "-device"
}

// InterfaceArgs returns the arguments for a network interface, whose backend gets the name id.
func InterfaceArgs(pci bool, id string, nic network.NIC) []string {
	device := fmt.Sprintf("%s,netdev=%s,mac=%s", VirtioDevice(pci, "net"), id, nic.MAC)
	if nic.GuestConfig.Network != "" {
		device += fmt.Sprintf(",host_mtu=%d", boot.RoutedMTU) // for a guest that ignores the MTU of DHCP
	}
	if pci {
		device += ",romfile=" // guests don't boot from the network
	}
	return []string{"-netdev", netdevArg(nic, id), "-device", device}
}

// netdevArg returns the value of QEMU's -netdev option.
func netdevArg(nic network.NIC, id string) string {
	if nic.Tap != "" {
		return "tap,id=" + id + ",ifname=" + nic.Tap + ",script=,downscript="
	}
	return "stream,id=" + id + ",server=on,addr.type=unix,addr.path=" + escapeCommas(nic.Socket)
}

// InterfaceShapes returns the entries of a shape for interfaces. Only a tap offers a guest checksum offloading.
func InterfaceShapes(nics []network.NIC) []string {
	var entries []string
	for _, nic := range nics {
		entries = append(entries, fmt.Sprintf("nic=%s,tap=%t", nic.MAC, nic.Tap != ""))
	}
	return entries
}

// packIntoSlots changes the arguments for virtio devices, so that eight share each slot of q35's only bus, which then takes 208.
// They get no I/O ports, which only old drivers use, and which would not suffice.
func packIntoSlots(args []string) {
	const (
		firstSlot        = 5 // the lower ones are for baseArgv
		functionsPerSlot = 8
	)

	count := 0
	for i := 1; i < len(args); i += 2 {
		if args[i-1] == "-device" {
			args[i] += fmt.Sprintf(",disable-legacy=on,multifunction=on,addr=%x.%d", firstSlot+count/functionsPerSlot, count%functionsPerSlot)
			count++
		}
	}
}
