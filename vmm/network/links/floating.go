package links

import (
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/network/netplan"
)

// A floating address has no subnet and no route, is deprecated, and expires soon. So the kernel never chooses it as
// the source of a new connection, and each process can tell it from the machine's own addresses.

func isFloating(a netlink.Addr) bool {
	const flags = unix.IFA_F_DEPRECATED | unix.IFA_F_NOPREFIXROUTE
	bits, size := a.Mask.Size()
	hasNoSubnet := bits == size
	hasFlags := a.Flags&flags == flags
	expiresSoon := uint32(a.ValidLft) <= netplan.FloatingLifetimeSeconds
	return hasNoSubnet && hasFlags && expiresSoon
}

func addressOf(a netlink.Addr) netip.Addr {
	address, _ := netip.AddrFromSlice(a.IP)
	return address.Unmap()
}

// IsFloating reports whether the machine holds an address as a floating one.
func IsFloating(ip net.IP) bool {
	all, _ := FloatingAddresses() // without the list, the address counts as the machine's own
	address, _ := netip.AddrFromSlice(ip)
	_, held := all[address.Unmap()]
	return held
}

// FloatingAddresses returns the floating addresses that the machine holds, with the indexes of their links.
func FloatingAddresses() (map[netip.Addr]int, error) {
	all, err := allAddresses(netlink.FAMILY_ALL)
	held := map[netip.Addr]int{}
	for _, a := range all {
		if isFloating(a) {
			held[addressOf(a)] = a.LinkIndex
		}
	}
	if err != nil {
		return held, fmt.Errorf("list the floating addresses: %w", err)
	}
	return held, nil
}

// LinkFor returns the link whose subnet contains a floating address. The narrowest subnet wins. The machine must not
// have the address as its own.
func LinkFor(floating netip.Addr) (*net.Interface, error) {
	all, err := allAddresses(netlink.FAMILY_ALL)
	if err != nil {
		return nil, fmt.Errorf("list the addresses of this machine: %w", err)
	}

	index := 0
	longestPrefix := -1
	for _, a := range all {
		if isFloating(a) {
			continue
		}
		if addressOf(a) == floating {
			return nil, errors.New("this machine has it as its own address")
		}

		bits, _ := a.Mask.Size()
		subnet := netip.PrefixFrom(addressOf(a), bits)
		if subnet.Contains(floating) && bits > longestPrefix {
			index = a.LinkIndex
			longestPrefix = bits
		}
	}
	if index == 0 {
		return nil, errors.New("no interface is in its subnet")
	}

	link, err := net.InterfaceByIndex(index)
	if err != nil {
		return nil, fmt.Errorf("look up the interface in its subnet: %w", err)
	}
	if link.Flags&net.FlagRunning == 0 {
		return nil, fmt.Errorf("the interface %s is down", link.Name)
	}
	return link, nil
}

// RenewFloating adds a floating address to the link with an index, or restarts its lifetime.
func RenewFloating(index int, address netip.Addr) error {
	if err := netlink.AddrReplace(nil, floatingAddr(index, address)); err != nil {
		return fmt.Errorf("add the address: %w", err)
	}
	return nil
}

// ReleaseFloating removes a floating address, if the machine holds it.
func ReleaseFloating(address netip.Addr) error {
	held, err := FloatingAddresses()
	index, isHeld := held[address]
	if !isHeld {
		return err
	}
	if err := netlink.AddrDel(nil, floatingAddr(index, address)); err != nil {
		return fmt.Errorf("remove the address %s: %w", address, err)
	}
	return nil
}

// floatingAddr omits IPv6's duplicate address detection, which would fail while the previous holder answers.
func floatingAddr(index int, address netip.Addr) *netlink.Addr {
	return &netlink.Addr{
		IPNet:       &net.IPNet{IP: address.AsSlice(), Mask: net.CIDRMask(address.BitLen(), address.BitLen())},
		LinkIndex:   index,
		Flags:       unix.IFA_F_NOPREFIXROUTE | unix.IFA_F_NODAD,
		ValidLft:    netplan.FloatingLifetimeSeconds,
		PreferedLft: 0, // makes it deprecated
	}
}
