package executor

import (
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"

	"github.com/blixard/blixard/vmm/network/links"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// A returning host proves by its hardware that it is the same machine as before. So an identity must
// be unique, and bound to the hardware:
//
//	dmi     UUID of the mainboard or of the virtual machine; readable by root only
//	tree    serial number in the device tree, of most ARM boards
//	mac     permanent addresses of built-in network cards
//
// Placeholders and values on the disk (machine-id, host keys) are not used. With them, a clone would
// pass for the original, and two instances of a VM would run.

// machineIDs returns the identities of this machine, as "KIND:HASH" in ascending order. Files are
// read below root.
func machineIDs(root string) []string {
	ids := slices.Concat(
		readSerial("dmi", filepath.Join(root, "sys/class/dmi/id/product_uuid")),
		readSerial("tree", filepath.Join(root, "proc/device-tree/serial-number")),
	)

	interfaces, _ := links.Dump(netlink.LinkList) // without the list, a machine has no such identity
	for _, link := range interfaces {
		attrs := link.Attrs()
		bus, _ := os.Readlink(filepath.Join(root, "sys/class/net", attrs.Name, "device/subsystem")) // a virtual interface has none
		if isBuiltInMAC(attrs.PermHWAddr, filepath.Base(bus)) {
			ids = append(ids, hashIdentity("mac", attrs.PermHWAddr.String()))
		}
	}

	slices.Sort(ids)
	return slices.Compact(ids)
}

func hashIdentity(kind, value string) string {
	return kind + ":" + hostfs.ShortHash(32, "blixard machine", kind, value)
}

// readSerial returns the identity in a file, or nil if the file is unreadable or has a placeholder.
func readSerial(kind, path string) []string {
	content, err := os.ReadFile(path)
	if err != nil {
		return nil
	}

	text := strings.ToLower(strings.Trim(string(content), "\x00 \n"))
	if isPlaceholder(text) {
		return nil
	}
	return []string{hashIdentity(kind, text)}
}

// placeholders are numbers that vendors leave in many machines.
var placeholders = []string{
	"03000200040005000006000700080009", // American Megatrends
	"00020003000400050006000700080009",
	"4c4c454400002010802080c04f202020", // Dell, without a service tag
	"12345678123456781234567812345678",
	"1234567890abcdef", "0123456789abcdef", "123456789", "0123456789",
}

// isPlaceholder reports whether a serial number identifies nothing: it is on the list, is a text
// such as "Default string", or has fewer than four different characters.
func isPlaceholder(text string) bool {
	short := strings.NewReplacer("-", "", ":", "", " ", "").Replace(text)
	if len(short) < 8 || slices.Contains(placeholders, short) {
		return true
	}

	different := map[rune]bool{}
	digits := 0
	for _, r := range short {
		different[r] = true
		if r >= '0' && r <= '9' {
			digits++
		}
	}
	return digits < 3 || len(different) < 4
}

// virtualCards are the first three bytes of addresses that hypervisors give to the cards of
// virtual machines. Addresses of QEMU are administered locally, as 52:54:00:12:34:56.
var virtualCards = []string{
	"00:05:69", "00:0c:29", "00:1c:14", "00:50:56", // VMware
	"00:15:5d", // Hyper-V
	"00:16:3e", // Xen
	"00:1c:42", // Parallels
	"08:00:27", // VirtualBox
}

// isBuiltInMAC reports whether a permanent address belongs to this machine's hardware: the vendor has
// given it to a card that is built in. A USB adapter moves between machines.
func isBuiltInMAC(mac net.HardwareAddr, bus string) bool {
	isBuiltInBus := bus == "pci" || bus == "platform"
	if len(mac) != 6 || !isBuiltInBus {
		return false
	}

	// A vendor sets neither of these bits in the first byte.
	const (
		groupBit = 1
		localBit = 2
	)
	if mac[0]&(groupBit|localBit) != 0 {
		return false
	}

	vendor := mac[:3].String()
	hasSerial := mac[3]|mac[4]|mac[5] != 0
	return hasSerial && !slices.Contains(virtualCards, vendor)
}
