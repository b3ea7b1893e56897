package vm

import (
	"cmp"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// NetworkFlags are the part of [SpecFlags] for interfaces and ports.
type NetworkFlags struct {
	Publish    []string `short:"p" sep:"none" placeholder:"[[ADDRESS:]HOST:]GUEST[/udp]" help:"Port or range to publish. Repeatable."`
	Network    []string `aliases:"net" sep:"none" placeholder:"NAME[,ADDRESS]" help:"Network or none (default: default). Repeatable." predictor:"network"`
	Alias      []string `name:"network-alias" aliases:"net-alias" placeholder:"NAME" help:"Additional name of the VM in its networks. Repeatable."`
	Domain     []string `placeholder:"NAME[:PORT][/PATH]" help:"Serve the guest's PORT at https://NAME; needs 'blixard ingress enable'. Write http://NAME for plain HTTP. Repeatable."`
	IP         string   `name:"ip" placeholder:"ADDRESS" help:"IPv4 address in the first network (default: a free one)."`
	MacAddress string   `placeholder:"MAC" help:"MAC address in the first network."`
}

// The names of networks that have a meaning.
const (
	defaultNetwork = "default"
	noNetwork      = "none"
)

// applyNetworks applies the NetworkFlags. A VM that changes its networks keeps its ports and its aliases.
func (f *SpecFlags) applyNetworks(d *draft.VM) error {
	spec := d.Spec
	setList(&spec.Domains, f.Domain)

	hasAddress := f.IP != "" || f.MacAddress != ""
	if slices.Contains(f.Network, noNetwork) {
		hasOtherFlags := len(f.Network) > 1 || len(f.Publish) > 0 || len(f.Alias) > 0
		if hasOtherFlags || hasAddress {
			return failure.Usagef("--network none can't be combined with other networks, ports, aliases or addresses")
		}
		spec.Interfaces = []*blixardv1.Interface{newInterface(noNetwork)}
		return nil
	}

	ports := portsOf(spec)
	if err := f.parsePublish(&ports); err != nil {
		return err
	}
	aliases := aliasesOf(spec)
	setList(&aliases, f.Alias)

	if err := parseList(&spec.Interfaces, f.Network, parseInterface); err != nil {
		return err
	}
	if len(f.Network) > 0 { // the guest's configuration relies on a moved tap
		draft.AttachInterfaces(spec, nil)
	}
	needsNetwork := len(ports) > 0 || len(aliases) > 0 || hasAddress
	if needsNetwork {
		first := ensureNetwork(spec)
		first.Address = cmp.Or(f.IP, first.Address)
		first.Mac = cmp.Or(f.MacAddress, first.Mac)
	}

	replacesInterfaces := len(f.Network) > 0
	if replacesInterfaces || len(f.Publish) > 0 {
		setPorts(spec, ports)
	}
	if replacesInterfaces || len(f.Alias) > 0 {
		sorted := slices.Sorted(slices.Values(aliases))
		setAliases(spec, slices.Compact(sorted))
	}
	return nil
}

// parseInterface parses NAME[,ADDRESS].
func parseInterface(text string) (*blixardv1.Interface, error) {
	name, address, _ := strings.Cut(text, ",")
	if name == "host" || strings.HasPrefix(name, "container:") {
		return nil, &failure.Failure{
			Code: failure.ExitUsage,
			What: "--network " + name + " is not supported",
			Why:  "a VM has its own kernel, and shares no network interface",
			Next: "publish ports with -p; VMs of one network find each other by name",
		}
	}
	if name == "bridge" { // Docker's name
		name = defaultNetwork
	}

	parsed := newInterface(name)
	parsed.Address = address
	return parsed, nil
}

func newInterface(network string) *blixardv1.Interface {
	return &blixardv1.Interface{Kind: &blixardv1.Interface_Network{Network: network}}
}

func isOnNetwork(n *blixardv1.Interface) bool { return n.GetTap() == nil && n.GetUser() == nil }

// ensureNetwork returns the first interface on a network. A spec without one gets an interface on the default network.
func ensureNetwork(spec *blixardv1.VMSpec) *blixardv1.Interface {
	if i := slices.IndexFunc(spec.Interfaces, isOnNetwork); i >= 0 {
		return spec.Interfaces[i]
	}

	added := newInterface(defaultNetwork)
	spec.Interfaces = append(spec.Interfaces, added)
	return added
}

// parsePublish replaces ports with those of --publish. A missing host port is chosen at random, so that
// the draft can be validated; complete replaces it with one that is free in the cluster.
func (f *SpecFlags) parsePublish(ports *[]*blixardv1.PortForward) error {
	var random draft.Ports
	return parseList(ports, f.Publish, func(text string) (*blixardv1.PortForward, error) {
		port, err := specfile.ParsePort(withHostPort(text, &random))
		if err != nil {
			return nil, failure.Usagef("-p %s: %v", text, err)
		}
		if lacksHostPort(text) {
			f.randomPorts = append(f.randomPorts, port)
		}
		return port, nil
	})
}

// publishExposed gives a free host port to each exposed port that a spec does not publish yet.
func publishExposed(spec *blixardv1.VMSpec, exposed []string, free *draft.Ports) error {
	if len(exposed) == 0 {
		return nil
	}
	if ensureNetwork(spec).GetNetwork() == noNetwork {
		return failure.Usagef("--network none can't be combined with --publish-all")
	}

	ports := portsOf(spec)
	for _, text := range exposed {
		port, err := specfile.ParsePort(withHostPort(text, free))
		if err != nil {
			return failure.Usagef("--publish-all: the exposed port %s: %v", text, err)
		}
		isPublished := slices.ContainsFunc(ports, func(other *blixardv1.PortForward) bool { return haveSameGuestPorts(port, other) })
		if !isPublished {
			ports = append(ports, port)
		}
	}
	setPorts(spec, ports)
	return nil
}

func haveSameGuestPorts(a, b *blixardv1.PortForward) bool {
	const tcp = blixardv1.Protocol_PROTOCOL_TCP
	isSameProtocol := cmp.Or(a.Protocol, tcp) == cmp.Or(b.Protocol, tcp)
	isSameRange := a.GuestPort == b.GuestPort && max(a.Count, 1) == max(b.Count, 1)
	return isSameProtocol && isSameRange
}

// lacksHostPort reports whether a value of -p is GUEST, :GUEST or ADDRESS::GUEST, or has the host port 0.
func lacksHostPort(text string) bool {
	fields := strings.Split(text, ":")
	if len(fields) == 1 {
		return true
	}
	hostPort := fields[len(fields)-2]
	return hostPort == "" || hostPort == "0"
}

// withHostPort completes a value of -p that lacks a host port, with a free one.
func withHostPort(text string, free *draft.Ports) string {
	if !lacksHostPort(text) {
		return text
	}

	lastColon := strings.LastIndex(text, ":")
	guest := text[lastColon+1:]
	ports, err := specfile.ParsePortRange(guest)
	if err != nil || ports.Count >= draft.FreePorts {
		return text // ParsePort reports the mistake
	}

	host := text[:max(lastColon, 0)]
	address := host[:strings.LastIndex(host, ":")+1] // with its colon, or empty
	first := free.Take(max(ports.Count, 1))
	return address + specfile.FormatPorts(first, ports.Count) + ":" + guest
}

func portsOf(spec *blixardv1.VMSpec) (ports []*blixardv1.PortForward) {
	for _, nic := range spec.Interfaces {
		ports = append(ports, nic.Ports...)
	}
	return ports
}

// setPorts replaces all ports of a spec. The new ones go to the interface that has ports, or else to the first
// one on a network.
func setPorts(spec *blixardv1.VMSpec, ports []*blixardv1.PortForward) {
	target := slices.IndexFunc(spec.Interfaces, func(nic *blixardv1.Interface) bool { return len(nic.Ports) > 0 })
	if target < 0 {
		target = slices.IndexFunc(spec.Interfaces, isOnNetwork)
	}

	for _, nic := range spec.Interfaces {
		nic.Ports = nil
	}
	if target >= 0 {
		spec.Interfaces[target].Ports = ports
	}
}

func aliasesOf(spec *blixardv1.VMSpec) (aliases []string) {
	for _, nic := range spec.Interfaces {
		aliases = append(aliases, nic.Aliases...)
	}
	return aliases
}

// setAliases replaces the aliases of each interface on a network.
func setAliases(spec *blixardv1.VMSpec, aliases []string) {
	for _, nic := range spec.Interfaces {
		if isOnNetwork(nic) {
			nic.Aliases = aliases
		}
	}
}
