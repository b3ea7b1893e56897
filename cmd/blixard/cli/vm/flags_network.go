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
	hasAddress := f.IP != "" || f.MacAddress != ""
	if slices.Contains(f.Network, noNetwork) {
		if len(f.Network)+len(f.Publish)+len(f.Alias) > 1 || hasAddress {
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
	if len(ports)+len(aliases) > 0 || hasAddress {
		first := ensureNetwork(spec)
		first.Address = cmp.Or(f.IP, first.Address)
		first.Mac = cmp.Or(f.MacAddress, first.Mac)
	}

	if len(f.Network)+len(f.Publish) > 0 {
		setPorts(spec, ports)
	}
	if len(f.Network)+len(f.Alias) > 0 {
		setAliases(spec, slices.Compact(slices.Sorted(slices.Values(aliases))))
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
	host := ":" + text[:strings.LastIndex(text, ":")+1]
	return host == ":" || strings.HasSuffix(host, "::") || strings.HasSuffix(host, ":0:")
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
	address := host[:strings.LastIndex(host, ":")+1]
	first := free.Take(max(ports.Count, 1))
	return address + specfile.FormatPorts(first, ports.Count) + ":" + guest
}

func portsOf(spec *blixardv1.VMSpec) (ports []*blixardv1.PortForward) {
	for _, n := range spec.Interfaces {
		ports = append(ports, n.Ports...)
	}
	return ports
}

// setPorts replaces all ports of a spec. The new ones go to the interface that has ports, or else to the first
// one on a network.
func setPorts(s *blixardv1.VMSpec, ports []*blixardv1.PortForward) {
	i := slices.IndexFunc(s.Interfaces, func(n *blixardv1.Interface) bool { return len(n.Ports) > 0 })
	if i < 0 {
		i = slices.IndexFunc(s.Interfaces, isOnNetwork)
	}
	for _, n := range s.Interfaces {
		n.Ports = nil
	}
	if i >= 0 {
		s.Interfaces[i].Ports = ports
	}
}

func aliasesOf(spec *blixardv1.VMSpec) (aliases []string) {
	for _, n := range spec.Interfaces {
		aliases = append(aliases, n.Aliases...)
	}
	return aliases
}

// setAliases replaces the aliases of each interface on a network.
func setAliases(s *blixardv1.VMSpec, aliases []string) {
	for _, n := range s.Interfaces {
		if isOnNetwork(n) {
			n.Aliases = aliases
		}
	}
}
