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
	case "none", "bridge", "default":
		name := strings.Replace(in.NetworkMode, "bridge", "default", 1)
		c.spec.Interfaces = []*blixardv1.Interface{{Kind: &blixardv1.Interface_Network{Network: name}}}
	default:
		c.refuse(c.at("network_mode"), ownKernel+", and shares no network interface", "remove the key and publish ports: services find each other by name")
		return
	}
	config := func(key string) *types.ServiceNetworkConfig {
		return cmp.Or(in.Networks[key], &types.ServiceNetworkConfig{})
	}
	keys := in.NetworksByPriority()
	slices.SortStableFunc(keys, func(a, b string) int { return cmp.Compare(config(b).GatewayPriority, config(a).GatewayPriority) })
	var internal []*blixardv1.Interface // come last, because the first interface has the published ports
	for _, key := range keys {
		n := config(key)
		network := c.model.Networks[key]
		aliases := slices.DeleteFunc(append(c.otherNames(), n.Aliases...), func(name string) bool { return name == "" || name == in.Name })
		i := &blixardv1.Interface{Kind: &blixardv1.Interface_Network{Network: network.Name}, Address: n.Ipv4Address, Mac: n.MacAddress,
			Aliases: slices.Compact(slices.Sorted(slices.Values(aliases)))}
		if i.Address+i.Mac+in.MacAddress != "" && in.GetScale() > 1 {
			c.refuse(c.at("networks", key), "replicas can't share a fixed address", "remove the address, and use the name of the service")
		}
		if network.Internal {
			internal = append(internal, i)
		} else {
			c.spec.Interfaces = append(c.spec.Interfaces, i)
		}
	}
	if len(in.Ports) > 0 && (len(c.spec.Interfaces) == 0 || in.NetworkMode == "none") {
		c.refuse(c.at("ports"), "no network of the service is reachable from outside", "add a network that is not internal")
	}
	c.spec.Interfaces = append(c.spec.Interfaces, internal...)
	if len(c.spec.Interfaces) > 0 {
		first := c.spec.Interfaces[0]
		first.Ports = c.convertPorts()
		first.Mac = cmp.Or(first.Mac, in.MacAddress)
	}
}

// otherNames returns the names that Docker resolves to a service in all its networks.
func (c converter) otherNames() []string {
	names := []string{c.in.ContainerName}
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
		at := func() specfile.Position { return c.at("ports", fmt.Sprint(in.Target)) }
		p := &blixardv1.PortForward{Address: in.HostIP, GuestPort: in.Target}
		if in.Protocol == "udp" {
			p.Protocol = blixardv1.Protocol_PROTOCOL_UDP
		} else if in.Protocol != "tcp" {
			c.allow(at(), in.Protocol, "use tcp or udp")
		}
		if in.Published != "" && in.Published != "0" {
			r, err := specfile.ParsePortRange(in.Published)
			p.HostPort = r.GetPort()
			if err != nil {
				c.errors.Add(at(), err)
			} else if r.Count > 1 {
				c.Notes = append(c.Notes, fmt.Sprintf("%s: all replicas share the port %d of %s", at(), r.Port, in.Published))
			}
		}
		if in.Mode == "host" {
			c.noteNoEffect(c.at("ports", "mode"), "each host publishes the port")
		}
		n := max(last.Count, 1)
		if last.HostPort != 0 && p.HostPort == last.HostPort+n && p.GuestPort == last.GuestPort+n && p.Address == last.Address && p.Protocol == last.Protocol {
			last.Count = n + 1
		} else {
			ports = append(ports, p)
			last = p
		}
	}
	return ports
}
