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
	// The positions of the fields of ip=.
	const (
		client   = 0
		gateway  = 2
		netmask  = 3
		device   = 5
		mode     = 6
		firstDNS = 7
	)
	fields := strings.Split(value, ":")
	if len(fields) <= mode || fields[device] == "" {
		return nil
	}
	isStatic := fields[mode] == "off" || fields[mode] == "none"
	if !isStatic {
		return nil
	}

	addr, addrErr := netip.ParseAddr(fields[client])
	mask, maskErr := netip.ParseAddr(fields[netmask])
	if addrErr != nil || maskErr != nil || !addr.Is4() || !mask.Is4() {
		return errors.New("want CLIENT::GATEWAY:NETMASK:HOSTNAME:DEVICE:off in IPv4")
	}
	bits, size := net.IPMask(mask.AsSlice()).Size()
	if size == 0 {
		return errors.New("the netmask is not valid")
	}
	parsed := Net{Device: fields[device], Addr: netip.PrefixFrom(addr, bits)}

	var err error
	if fields[gateway] != "" {
		parsed.Gateway, err = netip.ParseAddr(fields[gateway])
		if err != nil || !parsed.Gateway.Is4() {
			return errors.New("want an IPv4 gateway")
		}
	}

	servers := fields[firstDNS:min(len(fields), firstDNS+len(parsed.DNS))]
	for i, text := range servers {
		if text == "" {
			continue
		}
		parsed.DNS[i], err = netip.ParseAddr(text)
		if err != nil || !parsed.DNS[i].Is4() {
			return errors.New("want the IPv4 address of a name server")
		}
	}

	// ifname= and blixard.routed= may come first, so their values are kept.
	entry, err := n.findOrAdd(parsed.Device)
	if err != nil {
		return err
	}
	parsed.MAC = entry.MAC
	parsed.Network = entry.Network
	parsed.Addr6 = entry.Addr6
	*entry = parsed
	return nil
}

func (n *Nets) parseIfname(value string) error {
	device, mac, _ := strings.Cut(value, ":")
	hw, err := net.ParseMAC(mac)
	if err != nil || device == "" || len(hw) != 6 {
		return errors.New("want DEVICE:MAC")
	}

	entry, err := n.findOrAdd(device)
	if err != nil {
		return err
	}
	entry.MAC = hw.String()
	return nil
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

	entry, err := n.findOrAdd(f[0])
	if err != nil {
		return err
	}
	entry.Addr6 = addr
	entry.Network = f[2]
	return nil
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
		netmask := net.IP(net.CIDRMask(n.Addr.Bits(), 32))
		ip := fmt.Sprintf("ip=%s::%s:%s:%s:%s:off", n.Addr.Addr(), text(n.Gateway), netmask, hostname, n.Device)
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
