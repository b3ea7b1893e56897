package network

import (
	"fmt"
	"net"
	"net/netip"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	guestboot "github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/network/links"
)

// NIC is one network interface of a guest.
type NIC struct {
	MAC string
	// Tap is the host's interface. Without root, Socket is the path at which QEMU listens for the router instead.
	Tap, Socket string
	// GuestConfig is passed to the guest on the kernel command line.
	GuestConfig guestboot.Net
}

// NICsOf returns the interfaces of an assignment, and validates them, because another version of
// Blixard may have accepted the spec. Only the first interface of each container gets a default route.
func NICsOf(a *logv1.Assignment) (list []NIC, err error) {
	if n := len(a.GetInterfaces()); n > links.MaxTaps {
		return nil, fmt.Errorf("the VM has %d interfaces, and this host supports %d", n, links.MaxTaps)
	}

	for i, c := range a.GetInterfaces() {
		_, position := bootspec.OwnerOfInterface(a.GetSpec(), i)
		if position >= guestboot.MaxNets {
			return nil, fmt.Errorf("interface %d: this host supports %d interfaces for a VM or a container", i, guestboot.MaxNets)
		}

		const ethernetBytes = 6
		mac, err := net.ParseMAC(c.Mac)
		if err != nil || len(mac) != ethernetBytes {
			return nil, fmt.Errorf("interface %d: %.40q is not a MAC address", i, c.Mac)
		}

		config, err := parseGuestNet(c)
		if err != nil {
			return nil, fmt.Errorf("interface %d: %w", i, err)
		}
		config.Device = fmt.Sprintf("eth%d", position)
		config.MAC = mac.String()
		if position > 0 {
			config.Gateway = netip.Addr{}
		}
		list = append(list, NIC{MAC: config.MAC, GuestConfig: config})
	}
	return list, nil
}

const networkNameCharacters = "abcdefghijklmnopqrstuvwxyz0123456789-_."

// parseGuestNet returns the guest's configuration for an interface.
func parseGuestNet(c *logv1.InterfaceConfig) (config guestboot.Net, err error) {
	if c.Bridge != "" && c.Address == "" { // the guest asks the DHCP server of the bridge's network
		return config, nil
	}

	config.Addr, err = netip.ParsePrefix(c.Address)
	if err != nil || !config.Addr.Addr().Is4() {
		return config, fmt.Errorf("%.40q is not an IPv4 address with a prefix length", c.Address)
	}
	config.Gateway, err = netip.ParseAddr(c.Gateway)
	if err != nil || !config.Gateway.Is4() {
		return config, fmt.Errorf("the gateway %.40q is not an IPv4 address", c.Gateway)
	}

	isRouted := c.Bridge == ""
	if isRouted {
		config.Addr6, err = netip.ParsePrefix(c.Address6)
		if err != nil || !config.Addr6.Addr().Is6() {
			return config, fmt.Errorf("%.60q is not an IPv6 address with a prefix length", c.Address6)
		}
		config.Network = c.Network

		hasOnlyNameCharacters := strings.Trim(strings.ToLower(c.Network), networkNameCharacters) == ""
		if !hasOnlyNameCharacters {
			return config, fmt.Errorf("%.70q is not the name of a network", c.Network)
		}
	}

	servers := c.Dns[:min(len(c.Dns), len(config.DNS))] // the guest's configuration has a fixed number
	for i, text := range servers {
		config.DNS[i], err = netip.ParseAddr(text)
		if err != nil || !config.DNS[i].Is4() {
			return config, fmt.Errorf("the name server %.40q is not an IPv4 address", text)
		}
	}
	return config, nil
}

// maxLinkName is the length in bytes that Linux allows for the name of an interface.
const maxLinkName = 15

// TapConfigsOf returns the taps that a VM needs, or an error for an invalid name of a bridge. For more than
// [links.MaxTaps] interfaces, TapConfigsOf returns no taps and no error.
func TapConfigsOf(a *logv1.Assignment) (list []links.TapConfig, err error) {
	if len(a.GetInterfaces()) > links.MaxTaps {
		return nil, nil
	}

	for i, c := range a.GetInterfaces() {
		if len(c.Bridge) > maxLinkName || strings.ContainsAny(c.Bridge, "/ \t\n:") {
			return nil, fmt.Errorf("interface %d: %.40q is not a valid name of a bridge", i, c.Bridge)
		}

		plug := links.TapConfig{Index: i, Bridge: c.Bridge, Address: c.BridgeAddress}
		if specs := a.GetSpec().NetworkInterfaces(); i < len(specs) {
			plug.Receive = rateOf(specs[i].GetReceive())
			plug.Send = rateOf(specs[i].GetSend())
		}
		list = append(list, plug)
	}
	return list, nil
}

func rateOf(b *blixardv1.Bandwidth) links.Rate {
	return links.Rate{BytesPerSecond: b.GetBytesPerSecond(), BurstBytes: b.GetBurstBytes()}
}
