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

// findOrAdd returns the entry of a device, or else gives it the first free one.
func (n *Nets) findOrAdd(name string) (*Net, error) {
	for i := range n {
		if n[i].Device == name || n[i].Device == "" {
			n[i].Device = name
			return &n[i], nil
		}
	}
	return nil, fmt.Errorf("the command line has more than %d interfaces", MaxNets)
}

// The positions of the fields of ip=.
const (
	ipClient   = 0
	ipGateway  = 2
	ipNetmask  = 3
	ipDevice   = 5
	ipMode     = 6
	ipFirstDNS = 7
)

func (n *Nets) parseIP(value string) error {
	fields := strings.Split(value, ":")
	if len(fields) <= ipMode || fields[ipDevice] == "" {
		return nil
	}
	isStatic := fields[ipMode] == "off" || fields[ipMode] == "none"
	if !isStatic {
		return nil
	}

	parsed, err := parseStaticIP(fields)
	if err != nil {
		return err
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

// parseStaticIP parses the fields of ip=, of which all up to ipMode must exist.
func parseStaticIP(fields []string) (Net, error) {
	addr, addrOK := parseIPv4(fields[ipClient])
	mask, maskOK := parseIPv4(fields[ipNetmask])
	if !addrOK || !maskOK {
		return Net{}, errors.New("want CLIENT::GATEWAY:NETMASK:HOSTNAME:DEVICE:off in IPv4")
	}
	prefixBits, totalBits := net.IPMask(mask.AsSlice()).Size()
	if totalBits == 0 {
		return Net{}, errors.New("the netmask is not valid")
	}
	parsed := Net{Device: fields[ipDevice], Addr: netip.PrefixFrom(addr, prefixBits)}

	if fields[ipGateway] != "" {
		gateway, ok := parseIPv4(fields[ipGateway])
		if !ok {
			return Net{}, errors.New("want an IPv4 gateway")
		}
		parsed.Gateway = gateway
	}

	for i, text := range fields[ipFirstDNS:] {
		if i == len(parsed.DNS) {
			break
		}
		if text == "" {
			continue
		}
		server, ok := parseIPv4(text)
		if !ok {
			return Net{}, errors.New("want the IPv4 address of a name server")
		}
		parsed.DNS[i] = server
	}
	return parsed, nil
}

func parseIPv4(text string) (addr netip.Addr, ok bool) {
	addr, err := netip.ParseAddr(text)
	return addr, err == nil && addr.Is4()
}

func (n *Nets) parseIfname(value string) error {
	device, mac, _ := strings.Cut(value, ":")
	hw, err := net.ParseMAC(mac)
	isEthernet := err == nil && len(hw) == 6
	if device == "" || !isEthernet {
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
	errFormat := errors.New("want DEVICE,IPV6/BITS,NETWORK")
	fields := strings.Split(value, ",")
	if len(fields) != 3 {
		return errFormat
	}
	device := fields[0]
	network := fields[2]
	if device == "" || network == "" {
		return errFormat
	}
	addr, err := netip.ParsePrefix(fields[1])
	if err != nil || !addr.Addr().Is6() {
		return errors.New("want an IPv6 address with a prefix length")
	}

	entry, err := n.findOrAdd(device)
	if err != nil {
		return err
	}
	entry.Addr6 = addr
	entry.Network = network
	return nil
}

// KernelArgs returns the parameters of n, for a guest with the given hostname.
func (n Net) KernelArgs(hostname string) (list []string) {
	if n.Addr.IsValid() {
		list = append(list, n.ipParam(hostname))
	}
	if n.MAC != "" {
		list = append(list, "ifname="+n.Device+":"+n.MAC)
	}
	if n.Network != "" {
		list = append(list, fmt.Sprintf("blixard.routed=%s,%s,%s", n.Device, n.Addr6, n.Network))
	}
	return list
}

// ipParam returns the parameter ip=, without empty fields at its end.
func (n Net) ipParam(hostname string) string {
	netmask := net.IP(net.CIDRMask(n.Addr.Bits(), 32))
	param := fmt.Sprintf("ip=%s::%s:%s:%s:%s:off", n.Addr.Addr(), formatOptional(n.Gateway), netmask, hostname, n.Device)
	for _, server := range n.DNS {
		param += ":" + formatOptional(server)
	}
	return strings.TrimRight(param, ":")
}

func formatOptional(addr netip.Addr) string {
	if !addr.IsValid() {
		return ""
	}
	return addr.String()
}
