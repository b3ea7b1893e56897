package compose

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

func (c converter) convertNetworks() {
	in := c.in
	switch in.NetworkMode {
	case "":
	case "none":
		c.spec.Interfaces = []*blixardv1.Interface{{Kind: &blixardv1.Interface_Network{Network: "none"}}}
	case "bridge", "default":
		c.spec.Interfaces = []*blixardv1.Interface{{Kind: &blixardv1.Interface_Network{Network: "default"}}}
	default: // see convertLinks
		if owner := c.out.Links.Network; owner != "" && len(in.Ports) > 0 {
			c.refuse(c.at("ports"), "the service uses the network of "+owner, "publish the ports there")
		}
		return
	}

	keys := in.NetworksByPriority()
	slices.SortStableFunc(keys, func(a, b string) int {
		return cmp.Compare(c.networkConfig(b).GatewayPriority, c.networkConfig(a).GatewayPriority)
	})

	// Internal networks come last, because the first interface has the published ports.
	var internal []*blixardv1.Interface
	for _, key := range keys {
		nic := c.convertInterface(key)
		if c.model.Networks[key].Internal {
			internal = append(internal, nic)
		} else {
			c.spec.Interfaces = append(c.spec.Interfaces, nic)
		}
	}
	isReachable := len(c.spec.Interfaces) > 0 && in.NetworkMode != "none"
	if len(in.Ports) > 0 && !isReachable {
		c.refuse(c.at("ports"), "no network of the service is reachable from outside", "add a network that is not internal")
	}
	c.spec.Interfaces = append(c.spec.Interfaces, internal...)

	if len(c.spec.Interfaces) > 0 {
		first := c.spec.Interfaces[0]
		first.Ports = c.convertPorts()
		first.Mac = cmp.Or(first.Mac, in.MacAddress)
	}
}

// networkConfig returns the settings of the service in a network, which may be empty.
func (c converter) networkConfig(key string) *types.ServiceNetworkConfig {
	return cmp.Or(c.in.Networks[key], &types.ServiceNetworkConfig{})
}

func (c converter) convertInterface(key string) *blixardv1.Interface {
	config := c.networkConfig(key)
	hasFixedAddress := config.Ipv4Address != "" || config.MacAddress != "" || c.in.MacAddress != ""
	if hasFixedAddress && c.in.GetScale() > 1 {
		c.refuse(c.at("networks", key), "replicas can't share a fixed address", "remove the address, and use the name of the service")
	}

	aliases := append(c.otherNames(), config.Aliases...)
	aliases = slices.DeleteFunc(aliases, func(name string) bool { return name == "" || name == c.in.Name })
	aliases = slices.Sorted(slices.Values(aliases))
	return &blixardv1.Interface{
		Kind:    &blixardv1.Interface_Network{Network: clusterName(c.model.Networks[key].Name)},
		Address: config.Ipv4Address,
		Mac:     config.MacAddress,
		Aliases: slices.Compact(aliases),
	}
}

// otherNames returns the names that Docker resolves to a service in all its networks.
func (c converter) otherNames() []string {
	names := []string{clusterName(c.in.ContainerName)}
	if vmspec.ValidateName(c.in.Hostname) == nil {
		names = append(names, c.in.Hostname)
	}
	for _, other := range c.model.Services {
		for _, link := range other.Links {
			if alias, ok := strings.CutPrefix(link, c.in.Name+":"); ok {
				names = append(names, alias)
			}
		}
	}
	return names
}

// convertPorts joins the ranges again that compose-go has divided. A host port of 0 stands for a free one.
func (c converter) convertPorts() (ports []*blixardv1.PortForward) {
	last := &blixardv1.PortForward{}
	for _, in := range c.in.Ports {
		port := c.convertPort(in)
		if continuesRange(last, port) {
			last.Count = max(last.Count, 1) + 1
			continue
		}
		ports = append(ports, port)
		last = port
	}
	return ports
}

// continuesRange reports whether a port directly follows a range, on the host and in the guest.
func continuesRange(ports, next *blixardv1.PortForward) bool {
	if ports.HostPort == 0 || ports.HostMode != next.HostMode {
		return false
	}
	count := max(ports.Count, 1)
	follows := next.HostPort == ports.HostPort+count && next.GuestPort == ports.GuestPort+count
	return follows && next.Address == ports.Address && next.Protocol == ports.Protocol
}

func (c converter) convertPort(in types.ServicePortConfig) *blixardv1.PortForward {
	at := func() specfile.Position { return c.at("ports", fmt.Sprint(in.Target)) }
	port := &blixardv1.PortForward{Address: in.HostIP, GuestPort: in.Target, HostMode: in.Mode == "host"}
	if in.Protocol == "udp" {
		port.Protocol = blixardv1.Protocol_PROTOCOL_UDP
	} else if in.Protocol != "tcp" {
		c.allow(at(), in.Protocol, "use tcp or udp")
	}

	if in.Published != "" && in.Published != "0" {
		published, err := specfile.ParsePortRange(in.Published)
		port.HostPort = published.GetPort()
		if err != nil {
			c.errors.Add(at(), err)
		} else if published.Count > 1 {
			c.Notes = append(c.Notes, fmt.Sprintf("%s: all replicas share the port %d of %s", at(), published.Port, in.Published))
		}
	}
	return port
}
