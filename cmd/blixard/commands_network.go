package main

import (
	"fmt"
	"strings"
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func (c *NetworkCreateCmd) Run(s *session) error {
	return s.runChange(func(id string) error {
		r, err := s.API.Network.CreateNetwork(s.ctx, &blixardv1.CreateNetworkRequest{
			RequestId: id, Name: c.Name, Spec: &blixardv1.NetworkSpec{Cidr: c.CIDR, Gateway: c.Gateway, Bridge: c.Bridge, Dns: c.DNS},
		})
		if err != nil {
			return err
		}
		return s.showNetwork(r)
	})
}

func (s *session) showNetwork(n *blixardv1.Network) error {
	return s.printResult(s.g, n, func() table { return networkTable([]*blixardv1.Network{n}, time.Now()) })
}

func networkTable(list []*blixardv1.Network, now time.Time) table {
	t := table{head: []string{"NAME", "CIDR", "GATEWAY", "BRIDGE", "DNS", "AGE"}}
	for _, n := range list {
		t.names = append(t.names, n.GetName())
		t.rows = append(t.rows, []string{
			n.GetName(), n.GetSpec().GetCidr(), n.GetSpec().GetGateway(), n.GetSpec().GetBridge(), strings.Join(n.GetSpec().GetDns(), " "), ageText(n.GetCreateTime(), now),
		})
	}
	return t
}

func (c *NetworkListCmd) Run(g *Globals, s *session) error {
	all, err := s.listNetworks(c.Stale)
	if err != nil {
		return err
	}
	return s.printResult(g, all, func() table { return networkTable(all.GetNetworks(), time.Now()) })
}

func (s *session) listNetworks(stale bool) (*blixardv1.ListNetworksResponse, error) {
	return fetchAllPages(func(token string) (*blixardv1.ListNetworksResponse, error) {
		return s.API.Network.ListNetworks(s.ctx, &blixardv1.ListNetworksRequest{PageToken: token, Stale: stale})
	})
}

func (c *NetworkGetCmd) Run(g *Globals, s *session) error {
	r, err := s.API.Network.GetNetwork(s.ctx, &blixardv1.GetNetworkRequest{Name: c.Name, Stale: c.Stale})
	if err != nil {
		return err
	}
	return s.printResult(g, r, func() table {
		tab, st := networkTable([]*blixardv1.Network{r}, time.Now()), r.GetStatus()
		tab.notes = append(tab.notes, fmt.Sprintf("%d of %d addresses are in use", st.GetUsedAddresses(), st.GetAddressCount()))
		for _, a := range st.GetAddresses() {
			tab.notes = append(tab.notes, a.GetAddress()+" "+a.GetVm())
		}
		if more := int(st.GetUsedAddresses()) - len(st.GetAddresses()); more > 0 {
			tab.notes = append(tab.notes, fmt.Sprintf("and %d more", more))
		}
		return tab
	})
}

func (c *NetworkDeleteCmd) Run(g *Globals, t *terminal, s *session) error {
	return s.changeEach(c.Names, func(name string) error {
		return s.runChange(func(id string) error {
			r, err := s.API.Network.DeleteNetwork(s.ctx, &blixardv1.DeleteNetworkRequest{RequestId: id, Name: name})
			if err != nil {
				return err
			}
			if g.Output == "table" || g.Output == "wide" {
				fmt.Fprintf(t.out, "Network %s is deleted\n", name)
				return nil
			}
			return s.showNetwork(r)
		})
	})
}

// networkNotes returns a line with the addresses and ports of each interface of a VM.
func networkNotes(vm *blixardv1.VM) (notes []string) {
	for i, w := range vm.GetEffectiveSpec().GetInterfaces() {
		if i >= len(vm.GetStatus().GetInterfaces()) {
			break
		}
		a := vm.GetStatus().GetInterfaces()[i]
		note := fmt.Sprintf("eth%d: %s on network %s, %s", i, a.GetAddress(), a.GetNetwork(), a.GetMac())
		if w.GetUser() != nil {
			note = fmt.Sprintf("eth%d: user network, %s", i, a.GetMac())
		}
		for _, p := range w.GetPorts() {
			note += fmt.Sprintf("; host port %d is forwarded to guest port %d", p.GetHostPort(), p.GetGuestPort())
			if p.GetProtocol() == blixardv1.Protocol_PROTOCOL_UDP {
				note += "/udp"
			}
		}
		notes = append(notes, note)
	}
	return notes
}
