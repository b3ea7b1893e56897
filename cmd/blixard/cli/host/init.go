package host

import (
	"fmt"

	"github.com/blixard/blixard/cmd/blixard/cli/cluster"
	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/resource"
)

// NodeFlags configure the node that a command starts if none runs on this machine.
type NodeFlags struct {
	Allow      []string `enum:"process,nix" placeholder:"KIND" help:"VMs that may run programs on this host: process, nix or both (default: neither)."`
	AllowInput []string `placeholder:"PATH|HOST" help:"Path or internal server that flakes may use as an input, or any."`
}

// demand returns the node to start for a command that creates or joins a cluster.
func (f *NodeFlags) demand() cmdclient.Demand {
	return cmdclient.Demand{Policy: cmdclient.StartAlways, NoInit: true, Allow: f.Allow, AllowInputs: f.AllowInput}
}

// InitCmd is 'blixard cluster init'.
type InitCmd struct {
	CA          string `name:"ca" placeholder:"FILE" help:"PEM file with the certificate and the key of your own CA (default: a new CA)." predictor:"file"`
	NetworkCIDR string `name:"network-cidr" placeholder:"CIDR" help:"IPv4 range of the default network (default: a /16 that overlaps no route)."`
	cluster.AdvertiseFlag
	NodeFlags
	cluster.SettingsFlags
}

func (c *InitCmd) LocalNode() cmdclient.Demand { return c.demand() }

func (c *InitCmd) Run(cli *cmdclient.Client) error {
	settings, err := c.ToSettings("blixard cluster init", resource.DefaultSettings())
	if err != nil {
		return err
	}
	ca, err := cluster.ReadCA(c.CA)
	if err != nil {
		return err
	}

	created, err := cli.API.Cluster.CreateCluster(cli.Context(), &blixardv1.CreateClusterRequest{
		Settings:    settings,
		Ca:          ca,
		Advertise:   c.Advertise,
		NetworkCidr: c.NetworkCIDR,
	})
	if err != nil {
		return err
	}
	if err := awaitMember(cli, created, untilReady); err != nil {
		return err
	}

	if cli.Format.IsData() {
		return cli.PrintData(created)
	}
	fmt.Fprintf(cli.Out, "Cluster %s has its first node. 'blixard node invite' adds a machine, and 'blixard user invite NAME' a user.\n", created.GetId())
	return nil
}
