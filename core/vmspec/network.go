package vmspec

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// The names of networks that have a meaning.
const (
	// DefaultNetwork exists in each cluster.
	DefaultNetwork = "default"
	// NoNetwork, as the network of a VM's only interface, stands for no interface.
	NoNetwork = "none"
)

const (
	maxAliases    = 16 // per interface
	maxHostPorts  = 64
	maxInterfaces = 8
	maxForwards   = 32 // per interface
	maxNameserver = 3
	// cmdlinePerInterface is the number of bytes that an interface uses in the kernel's command line.
	cmdlinePerInterface = 160
)

// ValidateNetwork checks the name and spec of a network.
func ValidateNetwork(name string, spec *logv1.NetworkSpec) *logv1.Error {
	if err := ValidateName(name); err != nil {
		return err
	}
	switch bridged := spec.GetBridge() != ""; {
	case name == NoNetwork:
		return text.Invalid("name", text.NetworkNameReserved)
	case spec.GetCidr6() != "":
		return text.Invalid("spec.cidr6", text.Range6IsChosen)
	case bridged && spec.Internal:
		return text.Invalid("spec.internal", text.RoutedNetworkOnly)
	case bridged && len(spec.HostPorts) > 0:
		return text.Invalid("spec.host_ports", text.RoutedNetworkOnly)
	case spec.GetInternal() && len(spec.HostPorts) > 0:
		return text.Invalid("spec.host_ports", text.InternalHasNoHostPorts)
	case !bridged && len(spec.GetDns()) > 0:
		return text.Invalid("spec.dns", text.BridgeNetworkOnly)
	case spec.GetCidr() == "" && spec.GetGateway() != "":
		return text.Invalid("spec.gateway", text.GatewayNeedsRange)
	case spec.GetCidr() == "" && len(spec.GetDns()) > 0:
		return text.Invalid("spec.dns", text.GatewayNeedsRange)
	}
	if err := cmp.Or(checkCIDR(spec), ValidateHostPorts("spec.host_ports", spec.GetHostPorts())); err != nil {
		return err
	}
	if b := spec.GetBridge(); b != "" {
		bad := !consistsOf(b, func(r rune) bool {
			return r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || strings.ContainsRune("_.-", r)
		})
		if bad || len(b) > 15 || b == "." || b == ".." || b[0] == '-' {
			return text.Invalid("spec.bridge", text.BridgeNameInvalid, b)
		}
	}
	if n := len(spec.GetDns()); n > maxNameserver {
		return text.Invalid("spec.dns", text.TooMany, n, maxNameserver)
	}
	for i, d := range spec.GetDns() {
		if _, err := parseIPv4(fmt.Sprintf("spec.dns[%d]", i), d); err != nil {
			return err
		}
	}
	return nil
}

// reservedRanges can't be the range of a network.
var reservedRanges = []string{"0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/3"}

// checkCIDR checks the range and the gateway of a network, if it has a range.
func checkCIDR(spec *logv1.NetworkSpec) *logv1.Error {
	prefix, err := netip.ParsePrefix(spec.GetCidr())
	switch {
	case spec.GetCidr() == "":
		return nil
	case err != nil || !prefix.Addr().Is4():
		return text.Invalid("spec.cidr", text.RangeInvalid, spec.Cidr)
	case prefix.Bits() < 8 || prefix.Bits() > 30:
		return text.Invalid("spec.cidr", text.PrefixOutOfRange, prefix.Bits())
	case prefix != prefix.Masked():
		return text.Invalid("spec.cidr", text.RangeStart, prefix.Addr(), prefix.Masked().String())
	case slices.ContainsFunc(reservedRanges, func(r string) bool { return netip.MustParsePrefix(r).Overlaps(prefix) }):
		return text.Invalid("spec.cidr", text.RangeReserved, prefix.String())
	case spec.Gateway == "":
		return nil
	}
	a, refusal := parseIPv4("spec.gateway", spec.Gateway)
	if refusal == nil && (!prefix.Contains(a.Prev()) || !prefix.Contains(a.Next())) { // also the first and the last address
		return text.Invalid("spec.gateway", text.GatewayOutside, spec.Gateway, spec.Cidr)
	}
	return refusal
}

// parseIPv4 parses an IPv4 address, which must be in canonical form.
func parseIPv4(field, addr string) (netip.Addr, *logv1.Error) {
	a, err := netip.ParseAddr(addr)
	if err != nil || !a.Is4() || a.String() != addr {
		return a, text.Invalid(field, text.AddressInvalid, addr)
	}
	return a, nil
}

// HasNoNetwork reports whether a spec asks for no interface, with the network none.
func HasNoNetwork(s *blixardv1.VMSpec) bool {
	list := s.NetworkInterfaces()
	return len(list) == 1 && logv1.Equal(list[0], &blixardv1.Interface{Kind: blixardv1.OnNetwork(NoNetwork)})
}

// JoinsDefaultNetwork reports whether a spec leaves the choice of its interfaces to the cluster. The configuration of a
// guest with interfaces of its own may not expect another one. A flake that is only a runner may not accept one.
func JoinsDefaultNetwork(s *blixardv1.VMSpec) bool {
	if len(s.GetInterfaces()) > 0 || s.GetProcess() != nil {
		return false
	}
	return s.GetFlake() == nil || s.GetFlake().Config != nil && !s.GetFlake().Config.HasInterfaces
}

// CompleteInterfaces fills in the interfaces of a valid spec. mayHaveRoot reports whether the cluster has or may get a
// host with root. Without one, only QEMU can join a network, so another hypervisor gets none unless the spec needs it.
func CompleteInterfaces(s *blixardv1.VMSpec, mayHaveRoot func() bool) {
	isQEMU := cmp.Or(s.Hypervisor, blixardv1.Hypervisor_HYPERVISOR_QEMU) == blixardv1.Hypervisor_HYPERVISOR_QEMU
	if HasNoNetwork(s) {
		s.Interfaces = s.NixosInterfaces()
	} else if JoinsDefaultNetwork(s) && (isQEMU || probesOwnAddress(s) || mayHaveRoot()) {
		s.Interfaces = []*blixardv1.Interface{{}}
	}

	// The effective spec has the order of the guest, whose built-in interfaces are first.
	if builtIn := s.NixosInterfaces(); len(builtIn) > 0 {
		s.Interfaces = append(builtIn, s.NetworkInterfaces()...)
	}

	for _, w := range s.NetworkInterfaces() {
		w.Kind = blixardv1.OnNetwork(cmp.Or(w.GetNetwork(), DefaultNetwork))
		for _, p := range w.Ports {
			p.Protocol = ProtocolOf(p)
		}
	}
}

// AsRequest returns a spec that CompleteInterfaces turns into the complete spec s. The result may be s.
func AsRequest(s *blixardv1.VMSpec) *blixardv1.VMSpec {
	if s != nil && JoinsDefaultNetwork(s) {
		s = logv1.Clone(s)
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
	if most := maxCmdline - cmdlinePerInterface*(len(list)-1); len(s.GetBoot().GetCmdline()) > most {
		return text.Invalid("spec.boot.cmdline", text.CmdlineWithInterfaces, len(s.GetBoot().GetCmdline()), len(list), most)
	}
	var ports []*blixardv1.PortForward
	macs := map[string]bool{}
	addresses := map[string]bool{}
	for i, w := range s.Interfaces {
		if !w.IsOnNetwork() {
			continue
		}

		field := fmt.Sprintf("spec.interfaces[%d]", i)
		if err := checkAttached(field, w); err != nil {
			return err
		}
		for j, p := range w.Ports {
			if i := slices.IndexFunc(ports, func(o *blixardv1.PortForward) bool { return ForwardsOverlap(o, p) }); i >= 0 {
				return text.Invalid(fmt.Sprintf("%s.ports[%d]", field, j), text.PortForwardedTwice, max(p.HostPort, ports[i].HostPort))
			}
			ports = append(ports, p)
		}
		mac := strings.ToLower(w.Mac)
		address := cmp.Or(w.GetNetwork(), DefaultNetwork) + " " + w.Address
		if mac != "" && macs[mac] {
			return text.Invalid(field+".mac", text.InterfaceValueTaken)
		}
		if w.Address != "" && addresses[address] {
			return text.Invalid(field+".address", text.InterfaceValueTaken)
		}
		macs[mac] = true
		addresses[address] = true
	}
	return nil
}

func checkInterfaceKinds(s *blixardv1.VMSpec) *logv1.Error {
	if s.GetNixos() != nil {
		return nil
	}
	for i, w := range s.GetInterfaces() {
		if w.GetTap() != nil {
			return text.Invalid(fmt.Sprintf("spec.interfaces[%d].tap", i), text.TapNeedsNixos)
		}
		if w.GetUser() != nil {
			return text.Invalid(fmt.Sprintf("spec.interfaces[%d].user", i), text.UserNetworkNeedsNixos)
		}
	}
	return nil
}

func checkAttached(field string, w *blixardv1.Interface) *logv1.Error {
	if err := ValidateName(cmp.Or(w.GetNetwork(), DefaultNetwork)); err != nil {
		err.Field = field + ".network"
		return err
	}
	if w.GetNetwork() == NoNetwork {
		return text.Invalid(field, text.NoneIsAlone)
	}
	if len(w.Aliases) > maxAliases {
		return text.Invalid(field+".aliases", text.TooMany, len(w.Aliases), maxAliases)
	}
	for i, alias := range w.Aliases {
		if err := ValidateName(alias); err != nil {
			err.Field = fmt.Sprintf("%s.aliases[%d]", field, i)
			return err
		}
	}
	if w.Address != "" {
		if _, err := parseIPv4(field+".address", w.Address); err != nil {
			return err
		}
	}
	if err := checkBandwidths(field, w); err != nil {
		return err
	}
	if w.Mac != "" && !unicastMAC(w.Mac) {
		return text.Invalid(field+".mac", text.MACInvalid, w.Mac)
	}
	if n := len(w.Ports); n > maxForwards {
		return text.Invalid(field+".ports", text.TooMany, n, maxForwards)
	}
	for i, p := range w.Ports {
		if err := checkPort(fmt.Sprintf("%s.ports[%d]", field, i), p); err != nil {
			return err
		}
	}
	return nil
}

func checkService(s *blixardv1.VMSpec) *logv1.Error {
	for _, part := range strings.SplitN(s.Service, "/", 2) {
		if s.Service != "" && ValidateName(part) != nil {
			return text.Invalid("spec.service", text.ServiceInvalid, s.Service)
		}
	}
	return nil
}
