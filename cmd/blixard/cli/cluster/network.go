package cluster

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// NetworkCmd is 'blixard network'.
type NetworkCmd struct {
	Create networkCreateCmd `cmd:"" help:"Create a network. Its VMs reach each other, and no other network."`
	Get    networkGetCmd    `cmd:"" help:"Show a network and the addresses of its VMs."`
	List   networkListCmd   `cmd:"" aliases:"ls" help:"List networks."`
	Allow  networkAllowCmd  `cmd:"" help:"Let the VMs of a network connect to ports of the hosts."`
	Delete networkDeleteCmd `cmd:"" help:"Delete networks that no VM uses."`
	Rm     networkDeleteCmd `cmd:"" hidden:"" docker:"" names:"" help:"Delete networks that no VM uses."`
}

type networkCreateCmd struct {
	Name     string   `arg:"" help:"Name of the network."`
	CIDR     string   `arg:"" name:"cidr" optional:"" help:"IPv4 range, such as 10.1.0.0/24 (default: a free /22; with --bridge, none)."`
	Subnet   string   `hidden:"" help:"The range, as in Docker."`
	Internal bool     `help:"Block all traffic and DNS lookups that leave the network."`
	IPv6     bool     `name:"ipv6" help:"Resolve the names of VMs to their IPv6 addresses too."`
	Gateway  string   `placeholder:"ADDRESS" help:"Address of the guests' router (default: the first)."`
	Bridge   string   `placeholder:"NAME" help:"Bridge on each host to attach the VMs to. Without a range, guests use its DHCP server."`
	DNS      []string `name:"dns" placeholder:"ADDRESS" help:"With --bridge: name server for guests. Repeatable."`
	Project  string   `placeholder:"NAME" help:"Project that the network belongs to. Only admins can then use it."`
}

func (c *networkCreateCmd) Run(cli *cmdclient.Client) error {
	if c.CIDR != "" && c.Subnet != "" {
		return failure.Usagef("--subnet can't be combined with another range")
	}

	spec := &blixardv1.NetworkSpec{
		Cidr:     cmp.Or(c.CIDR, c.Subnet),
		Internal: c.Internal,
		Ipv6:     c.IPv6,
		Gateway:  c.Gateway,
		Bridge:   c.Bridge,
		Dns:      c.DNS,
	}
	return cli.RunChange(func(id string) error {
		network, err := cli.API.Network.CreateNetwork(cli.Context(), &blixardv1.CreateNetworkRequest{RequestId: id, Name: c.Name, Project: c.Project, Spec: spec})
		if err != nil {
			return err
		}
		return showNetwork(cli, network)
	})
}

func showNetwork(cli *cmdclient.Client, n *blixardv1.Network) error {
	return cli.Print(n, networkTable(n))
}

func networkTable(list ...*blixardv1.Network) output.Table {
	table := output.Table{Head: []string{"NAME", "KIND", "CIDR", "GATEWAY", "HOST PORTS", "AGE"}, Wide: []string{"IPV6", "DNS"}}
	for _, network := range list {
		spec := network.GetSpec()
		table.AddRow(network.GetName(),
			network.GetName(),
			networkKind(spec),
			spec.GetCidr(),
			spec.GetGateway(),
			hostPortsText(spec),
			output.Age(network.GetCreateTime()),
			network.GetStatus().GetCidr6(),
			strings.Join(spec.GetDns(), " "),
		)
	}
	return table
}

func networkKind(spec *blixardv1.NetworkSpec) string {
	switch {
	case spec.GetInternal():
		return "internal"
	case spec.GetBridge() != "":
		return "bridge " + spec.Bridge
	}
	return "routed"
}

func hostPortsText(spec *blixardv1.NetworkSpec) string {
	var texts []string
	for _, ports := range spec.GetHostPorts() {
		texts = append(texts, specfile.FormatPorts(ports.Port, ports.Count)+"/"+specfile.ProtocolName(ports.Protocol))
	}
	return strings.Join(texts, " ")
}

type networkAllowCmd struct {
	Name   string   `arg:"" help:"Name of the network." predictor:"network"`
	Ports  []string `arg:"" name:"port" help:"Ports of the hosts, such as 5432, 53/udp or 9000-9010."`
	Remove bool     `help:"Close the ports again."`
}

func (c *networkAllowCmd) Run(cli *cmdclient.Client) error {
	req := &blixardv1.AllowHostPortsRequest{Name: c.Name, Remove: c.Remove}
	for _, text := range c.Ports {
		ports, err := specfile.ParsePortRange(text)
		if err != nil {
			return failure.Usagef("%v: want PORT, PORT/udp or FIRST-LAST", err)
		}
		req.Ports = append(req.Ports, ports)
	}

	return cli.RunChange(func(id string) error {
		req.RequestId = id
		network, err := cli.API.Network.AllowHostPorts(cli.Context(), req)
		if err != nil {
			return err
		}
		if c.Remove {
			awaitFilters(cli)
		}
		return showNetwork(cli, network)
	})
}

type networkListCmd struct {
	Stale bool `help:"Accept an answer that may be out of date. Works without a quorum."`
}

func (c *networkListCmd) Run(cli *cmdclient.Client) error {
	all, err := cli.ListNetworks(c.Stale)
	if err != nil {
		return err
	}
	return cli.Print(all, networkTable(all.GetNetworks()...))
}

type networkGetCmd struct {
	Name  string `arg:"" help:"Name of the network." predictor:"network"`
	Stale bool   `help:"Accept an answer that may be out of date. Works without a quorum."`
}

func (c *networkGetCmd) Run(cli *cmdclient.Client) error {
	network, err := cli.API.Network.GetNetwork(cli.Context(), &blixardv1.GetNetworkRequest{Name: c.Name, Stale: c.Stale})
	if err != nil {
		return err
	}

	table := networkTable(network)
	table.Notes = append(table.Notes, addressNotes(network)...)
	return cli.Print(network, table)
}

// addressNotes returns how many addresses of a network are in use, and the owners of those that its status lists.
func addressNotes(network *blixardv1.Network) (notes []string) {
	status := network.GetStatus()
	if network.GetSpec().GetCidr() != "" {
		notes = append(notes, fmt.Sprintf("%d of %d addresses are in use", status.GetUsedAddresses(), status.GetAddressCount()))
	}

	for _, address := range status.GetAddresses() {
		var owner string
		switch {
		case address.GetNode() != "":
			owner = "host " + address.GetNode()
		case address.GetService() != "":
			owner = "service " + address.GetService()
		case address.GetVm() != "":
			owner = address.GetVm()
		default:
			owner = "floating address"
		}
		notes = append(notes, address.GetAddress()+" "+owner)
	}

	if more := int(status.GetUsedAddresses()) - len(status.GetAddresses()); more > 0 {
		notes = append(notes, fmt.Sprintf("and %d more", more))
	}
	return notes
}

type networkDeleteCmd struct {
	Names []string `arg:"" name:"name" help:"Names of networks." predictor:"network"`
}

func (c *networkDeleteCmd) Run(cli *cmdclient.Client) error {
	return cli.ChangeEach(c.Names, func(name string) error {
		return cli.RunChange(func(id string) error {
			network, err := cli.API.Network.DeleteNetwork(cli.Context(), &blixardv1.DeleteNetworkRequest{RequestId: id, Name: name})
			if err != nil {
				return err
			}
			if cli.Format.IsTable() {
				fmt.Fprintf(cli.Out, "Network %s is deleted\n", name)
				return nil
			}
			return showNetwork(cli, network)
		})
	})
}
