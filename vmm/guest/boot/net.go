package boot

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
)

// Interfaces use standard parameters, which initramfs-tools, dracut and suitably configured kernels
// also read.
//
//	ip=CLIENT::GATEWAY:NETMASK:HOSTNAME:DEVICE:off:DNS:DNS  ifname=DEVICE:MAC
//
// The parser ignores an ip= without a device, or with a mode other than off or none. An interface on a routed
// network also has a parameter for Blixard's agent. Other guests get the same values by DHCP.
//
//	blixard.routed=DEVICE,IPV6/BITS,NETWORK

// RoutedMTU is the MTU of routed networks: 1500 bytes, less the headers of WireGuard over IPv6. The value is the same on
// all hosts, so that it stays right for a guest that moves.
const RoutedMTU = 1420

// Router is the IPv6 address of every host, as the guests of routed networks see it.
var Router = netip.MustParseAddr("fe80::1")

// Domain contains the names of all VMs, as VM.NETWORK.blixard.internal.
const Domain = "blixard.internal"

// SearchDomain returns the domain with the names of a network's VMs.
func SearchDomain(network string) string { return strings.ToLower(network) + "." + Domain }

// MaxNets is the maximum number of interfaces on a command line.
const MaxNets = 8

// Net is how one interface is configured.
type Net struct {
	Device  string       // the name in ip=; with a MAC, it only links ip= to ifname=
	MAC     string       // if empty, Device is the kernel's name of the interface
	Addr    netip.Prefix // IPv4; invalid: no ip= was given for it
	Gateway netip.Addr   // optional
	DNS     [2]netip.Addr
	// Network and Addr6 are set for an interface on a routed network. Addr6 has the prefix length of the network.
	Network string
	Addr6   netip.Prefix
}

// Nets holds the interfaces in command line order.
type Nets [MaxNets]Net

// List returns the interfaces that have an address.
func (n *Nets) List() (list []Net) {
	for _, one := range n {
		if one.Addr.IsValid() {
			list = append(list, one)
		}
	}
	return list
}

func (n *Nets) findOrAdd(name string) (*Net, error) {
	for i := range n {
		if n[i].Device == name || n[i].Device == "" {
			n[i].Device = name
			return &n[i], nil
		}
	}
	return nil, fmt.Errorf("the command line has more than %d interfaces", MaxNets)
}

func (n *Nets) parseIP(value string) error {
	f := strings.Split(value, ":")
	if len(f) < 7 || f[5] == "" || f[6] != "off" && f[6] != "none" {
		return nil
	}
	one := Net{Device: f[5]}
	addr, err1 := netip.ParseAddr(f[0])
	mask, err2 := netip.ParseAddr(f[3])
	if err1 != nil || err2 != nil || !addr.Is4() || !mask.Is4() {
		return errors.New("want CLIENT::GATEWAY:NETMASK:HOSTNAME:DEVICE:off in IPv4")
	}
	bits, size := net.IPMask(mask.AsSlice()).Size()
	if size == 0 {
		return errors.New("the netmask is not valid")
	}
	one.Addr = netip.PrefixFrom(addr, bits)
	var err error
	if f[2] != "" {
		if one.Gateway, err = netip.ParseAddr(f[2]); err != nil || !one.Gateway.Is4() {
			return errors.New("want an IPv4 gateway")
		}
	}
	for i, text := range f[7:min(len(f), 9)] {
		if text == "" {
			continue
		}
		if one.DNS[i], err = netip.ParseAddr(text); err != nil || !one.DNS[i].Is4() {
			return errors.New("want the IPv4 address of a name server")
		}
	}
	at, err := n.findOrAdd(one.Device)
	if err == nil {
		one.MAC, one.Network, one.Addr6 = at.MAC, at.Network, at.Addr6
		*at = one
	}
	return err
}

func (n *Nets) parseIfname(value string) error {
	device, mac, _ := strings.Cut(value, ":")
	hw, err := net.ParseMAC(mac)
	if err != nil || device == "" || len(hw) != 6 {
		return errors.New("want DEVICE:MAC")
	}
	at, err := n.findOrAdd(device)
	if err == nil {
		at.MAC = hw.String()
	}
	return err
}

func (n *Nets) parseRouted(value string) error {
	f := strings.Split(value, ",")
	if len(f) != 3 || f[0] == "" || f[2] == "" {
		return errors.New("want DEVICE,IPV6/BITS,NETWORK")
	}
	addr, err := netip.ParsePrefix(f[1])
	if err != nil || !addr.Addr().Is6() {
		return errors.New("want an IPv6 address with a prefix length")
	}
	at, err := n.findOrAdd(f[0])
	if err == nil {
		at.Addr6, at.Network = addr, f[2]
	}
	return err
}

// KernelArgs returns the parameters of n, for a guest with the given hostname.
func (n Net) KernelArgs(hostname string) (list []string) {
	text := func(a netip.Addr) string {
		if !a.IsValid() {
			return ""
		}
		return a.String()
	}
	if n.Addr.IsValid() {
		ip := fmt.Sprintf("ip=%s::%s:%s:%s:%s:off", n.Addr.Addr(), text(n.Gateway), net.IP(net.CIDRMask(n.Addr.Bits(), 32)), hostname, n.Device)
		if n.DNS[0].IsValid() || n.DNS[1].IsValid() {
			ip += ":" + text(n.DNS[0]) + ":" + text(n.DNS[1])
		}
		list = append(list, strings.TrimRight(ip, ":"))
	}
	if n.MAC != "" {
		list = append(list, "ifname="+n.Device+":"+n.MAC)
	}
	if n.Network != "" {
		list = append(list, fmt.Sprintf("blixard.routed=%s,%s,%s", n.Device, n.Addr6, n.Network))
	}
	return list
}
