package cluster

import (
	"fmt"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// NetworkCmd is 'blixard network'.
type NetworkCmd struct {
	Create networkCreateCmd `cmd:"" help:"Create a network: a bridge on each host and a pool of addresses."`
	Get    networkGetCmd    `cmd:"" help:"Show a network and the addresses of its VMs."`
	List   networkListCmd   `cmd:"" aliases:"ls" help:"List networks."`
	Delete networkDeleteCmd `cmd:"" aliases:"rm" help:"Delete networks that no VM uses."`
}

type networkCreateCmd struct {
	Name    string   `arg:"" help:"Name of the network."`
	CIDR    string   `arg:"" name:"cidr" help:"IPv4 range, such as 10.1.0.0/24."`
	Gateway string   `placeholder:"ADDRESS" help:"Address of the hosts in the network (default: the first)."`
	Bridge  string   `placeholder:"NAME" help:"Name of the bridge on each host. An existing bridge is used unchanged."`
	DNS     []string `name:"dns" placeholder:"ADDRESS" help:"Name server for guests. Repeatable."`
}

func (c *networkCreateCmd) Run(s *session.Session) error {
	return s.RunChange(func(id string) error {
		r, err := s.API.Network.CreateNetwork(s.Context(), &blixardv1.CreateNetworkRequest{
			RequestId: id, Name: c.Name, Spec: &blixardv1.NetworkSpec{Cidr: c.CIDR, Gateway: c.Gateway, Bridge: c.Bridge, Dns: c.DNS},
		})
		if err != nil {
			return err
		}
		return showNetwork(s, r)
	})
}

func showNetwork(s *session.Session, n *blixardv1.Network) error {
	return s.Print(n, networkTable(n))
}

func networkTable(list ...*blixardv1.Network) output.Table {
	t := output.Table{Head: []string{"NAME", "CIDR", "GATEWAY", "BRIDGE", "DNS", "AGE"}}
	for _, n := range list {
		t.AddRow(n.GetName(),
			n.GetName(), n.GetSpec().GetCidr(), n.GetSpec().GetGateway(), n.GetSpec().GetBridge(), strings.Join(n.GetSpec().GetDns(), " "),
			output.Age(n.GetCreateTime()),
		)
	}
	return t
}

type networkListCmd struct {
	Stale bool `help:"Read the local copy of the server, which may lag behind."`
}

func (c *networkListCmd) Run(s *session.Session) error {
	all, err := s.ListNetworks(c.Stale)
	if err != nil {
		return err
	}
	return s.Print(all, networkTable(all.GetNetworks()...))
}

type networkGetCmd struct {
	Name  string `arg:"" help:"Name of the network." predictor:"network"`
	Stale bool   `help:"Read the local copy of the server, which may lag behind."`
}

func (c *networkGetCmd) Run(s *session.Session) error {
	r, err := s.API.Network.GetNetwork(s.Context(), &blixardv1.GetNetworkRequest{Name: c.Name, Stale: c.Stale})
	if err != nil {
		return err
	}
	tab, st := networkTable(r), r.GetStatus()
	tab.Notes = append(tab.Notes, fmt.Sprintf("%d of %d addresses are in use", st.GetUsedAddresses(), st.GetAddressCount()))
	for _, a := range st.GetAddresses() {
		tab.Notes = append(tab.Notes, a.GetAddress()+" "+a.GetVm())
	}
	if more := int(st.GetUsedAddresses()) - len(st.GetAddresses()); more > 0 {
		tab.Notes = append(tab.Notes, fmt.Sprintf("and %d more", more))
	}
	return s.Print(r, tab)
}

type networkDeleteCmd struct {
	Names []string `arg:"" name:"name" help:"Names of networks." predictor:"network"`
}

func (c *networkDeleteCmd) Run(s *session.Session) error {
	return s.ChangeEach(c.Names, func(name string) error {
		return s.RunChange(func(id string) error {
			r, err := s.API.Network.DeleteNetwork(s.Context(), &blixardv1.DeleteNetworkRequest{RequestId: id, Name: name})
			if err != nil {
				return err
			}
			if s.Format.IsTable() {
				fmt.Fprintf(s.Out, "Network %s is deleted\n", name)
				return nil
			}
			return showNetwork(s, r)
		})
	})
}
