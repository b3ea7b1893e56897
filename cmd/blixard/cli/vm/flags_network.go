package vm

import (
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// The names of networks that have a meaning.
const (
	defaultNetwork = "default"
	noNetwork      = "none"
)

// applyNetworks applies --network, --port and --network-alias. A VM that changes its networks keeps its ports and
// its aliases.
func (c *SpecFlags) applyNetworks(s *blixardv1.VMSpec) error {
	var ports []*blixardv1.PortForward
	var aliases []string
	for _, n := range s.Interfaces {
		ports, aliases = append(ports, n.Ports...), append(aliases, n.Aliases...)
	}
	if len(c.Network) > 0 {
		s.Interfaces = parseInterfaces(c.Network)
	}
	if slices.Contains(c.Network, noNetwork) {
		if len(c.Network)+len(c.Port)+len(c.Alias) > 1 {
			return failure.Usagef("--network none can't be combined with other networks, ports or aliases")
		}
		return nil
	}
	if len(c.Port) > 0 {
		var err error
		if ports, err = parsePorts(c.Port); err != nil {
			return err
		}
	}
	if len(c.Alias) > 0 {
		aliases = slices.DeleteFunc(slices.Clone(c.Alias), func(alias string) bool { return alias == "none" })
	}
	if len(ports)+len(aliases) > 0 && !slices.ContainsFunc(s.Interfaces, isOnNetwork) {
		s.Interfaces = append(s.Interfaces, parseInterfaces([]string{defaultNetwork})...)
	}
	if len(c.Network)+len(c.Port) > 0 {
		setPorts(s, ports)
	}
	if len(c.Network)+len(c.Alias) > 0 {
		setAliases(s, slices.Compact(slices.Sorted(slices.Values(aliases))))
	}
	return nil
}

func parseInterfaces(flags []string) (list []*blixardv1.Interface) {
	for _, text := range flags {
		name, address, _ := strings.Cut(text, ",")
		list = append(list, &blixardv1.Interface{Kind: &blixardv1.Interface_Network{Network: name}, Address: address})
	}
	return list
}

func parsePorts(flags []string) (list []*blixardv1.PortForward, err error) {
	if slices.Equal(flags, []string{"none"}) {
		return nil, nil
	}
	for _, text := range flags {
		p, err := specfile.ParsePort(text)
		if err != nil {
			return nil, failure.Usagef("-p %s: %v", text, err)
		}
		list = append(list, p)
	}
	return list, nil
}

func isOnNetwork(n *blixardv1.Interface) bool { return n.GetTap() == nil && n.GetUser() == nil }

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

// setAliases replaces the aliases of each interface on a network.
func setAliases(s *blixardv1.VMSpec, aliases []string) {
	for _, n := range s.Interfaces {
		if isOnNetwork(n) {
			n.Aliases = aliases
		}
	}
}
