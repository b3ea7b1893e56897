package vmspec

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// The names of networks that have a meaning.
const (
	// DefaultNetwork exists in each cluster.
	DefaultNetwork = "default"
	// NoNetwork, as the network of a VM's only interface, stands for no interface.
	NoNetwork = "none"
)

// MaxAliases is the number of further names that a VM can have at one interface.
const MaxAliases = 64

const (
	maxHostPorts  = 64
	maxInterfaces = 8
	maxForwards   = 256 // per interface
	maxNameserver = 3
	// cmdlinePerInterface is the number of bytes that an interface uses in the kernel's command line.
	cmdlinePerInterface = 160
)

// ValidateNetwork checks the name and spec of a network.
func ValidateNetwork(name string, spec *logv1.NetworkSpec) *logv1.Error {
	if err := ValidateName(name); err != nil {
		return err
	}
	if name == NoNetwork {
		return text.Invalid("name", text.NetworkNameReserved)
	}
	if err := checkNetworkKind(spec); err != nil {
		return err
	}
	if err := checkCIDR(spec); err != nil {
		return err
	}
	if err := ValidateHostPorts("spec.host_ports", spec.GetHostPorts()); err != nil {
		return err
	}
	if bridge := spec.GetBridge(); bridge != "" && !isBridgeName(bridge) {
		return text.Invalid("spec.bridge", text.BridgeNameInvalid, bridge)
	}

	if n := len(spec.GetDns()); n > maxNameserver {
		return text.Invalid("spec.dns", text.TooMany, n, maxNameserver)
	}
	for i, server := range spec.GetDns() {
		if _, err := parseIPv4(fmt.Sprintf("spec.dns[%d]", i), server); err != nil {
			return err
		}
	}
	return nil
}

// checkNetworkKind refuses the fields that a kind of network can't have.
func checkNetworkKind(spec *logv1.NetworkSpec) *logv1.Error {
	isBridge := spec.GetBridge() != ""
	hasRange := spec.GetCidr() != ""
	hasHostPorts := len(spec.GetHostPorts()) > 0
	hasDNS := len(spec.GetDns()) > 0

	switch {
	case spec.GetCidr6() != "":
		return text.Invalid("spec.cidr6", text.Range6IsChosen)
	case isBridge && spec.Internal:
		return text.Invalid("spec.internal", text.RoutedNetworkOnly)
	case isBridge && spec.Ipv6:
		return text.Invalid("spec.ipv6", text.RoutedNetworkOnly)
	case isBridge && hasHostPorts:
		return text.Invalid("spec.host_ports", text.RoutedNetworkOnly)
	case spec.GetInternal() && hasHostPorts:
		return text.Invalid("spec.host_ports", text.InternalHasNoHostPorts)
	case !isBridge && hasDNS:
		return text.Invalid("spec.dns", text.BridgeNetworkOnly)
	case !hasRange && spec.GetGateway() != "":
		return text.Invalid("spec.gateway", text.GatewayNeedsRange)
	case !hasRange && hasDNS:
		return text.Invalid("spec.dns", text.GatewayNeedsRange)
	}
	return nil
}

func isBridgeName(name string) bool {
	if name == "." || name == ".." {
		return false
	}
	bridgeRune := func(r rune) bool { return wordRune(r) || r == '.' }
	return isToken(name, interfaceNameLen, bridgeRune) && name[0] != '-'
}

// reservedRanges can't be the range of a network.
var reservedRanges = []string{"0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/3"}

// The prefix lengths of the largest and the smallest network.
const (
	minPrefixBits = 8
	maxPrefixBits = 30
)

// checkCIDR checks the range and the gateway of a network, if it has a range.
func checkCIDR(spec *logv1.NetworkSpec) *logv1.Error {
	if spec.GetCidr() == "" {
		return nil
	}

	prefix, err := netip.ParsePrefix(spec.Cidr)
	switch {
	case err != nil || !prefix.Addr().Is4():
		return text.Invalid("spec.cidr", text.RangeInvalid, spec.Cidr)
	case prefix.Bits() < minPrefixBits || prefix.Bits() > maxPrefixBits:
		return text.Invalid("spec.cidr", text.PrefixOutOfRange, prefix.Bits())
	case prefix != prefix.Masked():
		return text.Invalid("spec.cidr", text.RangeStart, prefix.Addr(), prefix.Masked().String())
	}
	for _, reserved := range reservedRanges {
		if netip.MustParsePrefix(reserved).Overlaps(prefix) {
			return text.Invalid("spec.cidr", text.RangeReserved, prefix.String())
		}
	}

	if spec.Gateway == "" {
		return nil
	}
	gateway, refusal := parseIPv4("spec.gateway", spec.Gateway)
	if refusal != nil {
		return refusal
	}

	// The gateway can be neither the first nor the last address of the range.
	isInside := prefix.Contains(gateway.Prev()) && prefix.Contains(gateway.Next())
	if !isInside {
		return text.Invalid("spec.gateway", text.GatewayOutside, spec.Gateway, spec.Cidr)
	}
	return nil
}

// parseIPv4 parses an IPv4 address, which must be in canonical form.
func parseIPv4(field, addr string) (netip.Addr, *logv1.Error) {
	a, err := netip.ParseAddr(addr)
	isCanonical := err == nil && a.Is4() && a.String() == addr
	if !isCanonical {
		return a, text.Invalid(field, text.AddressInvalid, addr)
	}
	return a, nil
}

// HasNoNetwork reports whether a spec asks for no interface, with the network none.
func HasNoNetwork(s *blixardv1.VMSpec) bool {
	list := s.NetworkInterfaces()
	return len(list) == 1 && logv1.Equal(list[0], &blixardv1.Interface{Kind: blixardv1.OnNetwork(NoNetwork)})
}

// namesNetwork reports whether a spec has an interface on a network other than none.
func namesNetwork(s *blixardv1.VMSpec) bool {
	return len(s.NetworkInterfaces()) > 0 && !HasNoNetwork(s)
}

// JoinsDefaultNetwork reports whether a spec leaves the choice of its interfaces to the cluster. The configuration of a
// guest with interfaces of its own may not expect another one. A flake that is only a runner may not accept one.
func JoinsDefaultNetwork(s *blixardv1.VMSpec) bool {
	if len(s.GetInterfaces()) > 0 || s.GetProcess() != nil || bootspec.IsPod(s) {
		return false
	}
	if flake := s.GetFlake(); flake != nil {
		return flake.Config != nil && !flake.Config.HasInterfaces
	}
	return true
}

// CompleteInterfaces fills in the interfaces of a valid spec. mayHaveRoot reports whether the cluster has or may get a
// host with root. Without one, only QEMU can join a network, so another hypervisor gets none unless the spec needs it.
func CompleteInterfaces(s *blixardv1.VMSpec, mayHaveRoot func() bool) {
	if HasNoNetwork(s) {
		s.Interfaces = s.NixosInterfaces()
	} else if JoinsDefaultNetwork(s) {
		mayBeQEMU := s.Hypervisor == blixardv1.Hypervisor_HYPERVISOR_UNSPECIFIED || s.Hypervisor == blixardv1.Hypervisor_HYPERVISOR_QEMU
		if mayBeQEMU || probesOwnAddress(s) || mayHaveRoot() {
			s.Interfaces = []*blixardv1.Interface{{}}
		}
	}

	// The effective spec has the order of the guest, whose built-in interfaces are first.
	if builtIn := s.NixosInterfaces(); len(builtIn) > 0 {
		s.Interfaces = append(builtIn, s.NetworkInterfaces()...)
	}

	for _, iface := range s.NetworkInterfaces() {
		iface.Kind = blixardv1.OnNetwork(networkOf(iface))
		for _, port := range iface.Ports {
			port.Protocol = ProtocolOf(port)
		}
	}
}

// networkOf returns the name of the network of an interface that is on one.
func networkOf(iface *blixardv1.Interface) string { return cmp.Or(iface.GetNetwork(), DefaultNetwork) }

// AsRequest returns a spec that CompleteInterfaces turns into the complete spec s. The result may be s.
func AsRequest(s *blixardv1.VMSpec) *blixardv1.VMSpec {
	if s != nil && JoinsDefaultNetwork(s) {
		s = proto.CloneOf(s)
		s.Interfaces = []*blixardv1.Interface{{Kind: blixardv1.OnNetwork(NoNetwork)}}
	}
	return s
}

// CheckInterfaces checks the interfaces on networks, and that only a NixOS system has others.
func CheckInterfaces(s *blixardv1.VMSpec) *logv1.Error {
	if err := checkInterfaceKinds(s); err != nil {
		return err
	}

	list := s.NetworkInterfaces()
	if len(list) == 0 || HasNoNetwork(s) {
		return nil
	}
	switch {
	case s.GetProcess() != nil:
		return text.Invalid("spec.interfaces", text.NetworksOfProcess)
	case s.GetBoot() == nil && !NixBuilt(s):
		return text.Invalid("spec.interfaces", text.NetworksNeedImage)
	case len(list) > maxInterfaces:
		return text.Invalid("spec.interfaces", text.TooMany, len(list), maxInterfaces)
	}

	cmdline := len(s.GetBoot().GetCmdline())
	longestCmdline := maxCmdline - cmdlinePerInterface*(len(list)-1)
	if cmdline > longestCmdline {
		return text.Invalid("spec.boot.cmdline", text.CmdlineWithInterfaces, cmdline, len(list), longestCmdline)
	}
	return checkEachAttached(s)
}

// checkEachAttached checks the interfaces of all containers that are on networks, and that they share no port and no address.
func checkEachAttached(s *blixardv1.VMSpec) *logv1.Error {
	var used usedByInterfaces
	for _, container := range bootspec.Containers(s) {
		for i, iface := range container.Spec.Interfaces {
			if !iface.IsOnNetwork() || HasNoNetwork(container.Spec) {
				continue
			}
			field := ContainerField(s, container.Name, fmt.Sprintf("spec.interfaces[%d]", i))
			if err := checkAttached(field, iface); err != nil {
				return err
			}
			if err := used.add(field, iface, container); err != nil {
				return err
			}
		}
	}
	return nil
}

// usedByInterfaces has the ports and the fixed addresses of a VM's interfaces.
type usedByInterfaces struct {
	ports           []usedPort
	macs, addresses []string
}

type usedPort struct {
	forward   *blixardv1.PortForward
	container bootspec.Container
}

// add adds a valid interface, or returns what an earlier one has too.
func (u *usedByInterfaces) add(field string, iface *blixardv1.Interface, container bootspec.Container) *logv1.Error {
	if n := len(u.ports) + len(iface.Ports); n > maxInterfaces*maxForwards {
		return text.Invalid(field+".ports", text.TooMany, n, maxInterfaces*maxForwards)
	}

	service := container.Spec.Service
	for i, port := range iface.Ports {
		for _, earlier := range u.ports {
			isOtherReplica := service != "" && earlier.container.Spec.Service == service && earlier.container.Name != container.Name
			if !isOtherReplica && ForwardsOverlap(earlier.forward, port) {
				firstShared := max(port.HostPort, earlier.forward.HostPort)
				return text.Invalid(fmt.Sprintf("%s.ports[%d]", field, i), text.PortForwardedTwice, firstShared)
			}
		}
		u.ports = append(u.ports, usedPort{port, container})
	}

	if mac := strings.ToLower(iface.Mac); mac != "" {
		if slices.Contains(u.macs, mac) {
			return text.Invalid(field+".mac", text.InterfaceValueTaken)
		}
		u.macs = append(u.macs, mac)
	}

	if iface.Address != "" {
		address := networkOf(iface) + " " + iface.Address
		if slices.Contains(u.addresses, address) {
			return text.Invalid(field+".address", text.InterfaceValueTaken)
		}
		u.addresses = append(u.addresses, address)
	}
	return nil
}

func checkInterfaceKinds(s *blixardv1.VMSpec) *logv1.Error {
	if s.GetNixos() != nil {
		return nil
	}
	for i, iface := range s.GetInterfaces() {
		if iface.GetTap() != nil {
			return text.Invalid(fmt.Sprintf("spec.interfaces[%d].tap", i), text.TapNeedsNixos)
		}
		if iface.GetUser() != nil {
			return text.Invalid(fmt.Sprintf("spec.interfaces[%d].user", i), text.UserNetworkNeedsNixos)
		}
	}
	return nil
}

// checkAttached checks one interface on a network.
func checkAttached(field string, iface *blixardv1.Interface) *logv1.Error {
	if err := ValidateName(networkOf(iface)); err != nil {
		err.Field = field + ".network"
		return err
	}
	if iface.GetNetwork() == NoNetwork {
		return text.Invalid(field, text.NoneIsAlone)
	}

	if len(iface.Aliases) > MaxAliases {
		return text.Invalid(field+".aliases", text.TooMany, len(iface.Aliases), MaxAliases)
	}
	for i, alias := range iface.Aliases {
		if err := ValidateName(alias); err != nil {
			err.Field = fmt.Sprintf("%s.aliases[%d]", field, i)
			return err
		}
	}

	if iface.Address != "" {
		if _, err := parseIPv4(field+".address", iface.Address); err != nil {
			return err
		}
	}
	if err := checkBandwidths(field, iface); err != nil {
		return err
	}
	if iface.Mac != "" && !unicastMAC(iface.Mac) {
		return text.Invalid(field+".mac", text.MACInvalid, iface.Mac)
	}

	if n := len(iface.Ports); n > maxForwards {
		return text.Invalid(field+".ports", text.TooMany, n, maxForwards)
	}
	for i, port := range iface.Ports {
		if err := checkPort(fmt.Sprintf("%s.ports[%d]", field, i), port); err != nil {
			return err
		}
	}
	return nil
}

// unicastMAC reports whether s is a MAC address with colons that is neither zero nor one of a group.
func unicastMAC(s string) bool {
	isZero := strings.Trim(s, "0:") == ""
	if len(s) != len("00:00:00:00:00:00") || isZero {
		return false
	}

	const groupBit = 1 // of the first byte
	for i, part := range strings.Split(s, ":") {
		value, err := strconv.ParseUint(part, 16, 8)
		if err != nil || len(part) != 2 {
			return false
		}
		if i == 0 && value&groupBit != 0 {
			return false
		}
	}
	return true
}

func checkService(s *blixardv1.VMSpec) *logv1.Error {
	return ValidateService("spec.service", s.Service)
}

// ValidateService returns an INVALID error about a field, unless its value is empty, NAME or PROJECT/NAME.
func ValidateService(field, service string) *logv1.Error {
	if service != "" && !isServiceName(service) {
		return text.Invalid(field, text.ServiceInvalid, service)
	}
	return nil
}

// isServiceName reports whether a string is one name, or two with a slash between them.
func isServiceName(name string) bool {
	isInvalid := func(part string) bool { return ValidateName(part) != nil }
	return !slices.ContainsFunc(strings.SplitN(name, "/", 2), isInvalid)
}
