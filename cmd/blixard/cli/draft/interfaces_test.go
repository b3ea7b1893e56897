package draft

import (
	"fmt"
	"strings"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestParseMovedTapsRefusesMistakes(t *testing.T) {
	for _, values := range []string{"vm-a", "=inner", "vm-a=", "vm-a=inner,", "vm-a=inner,10.9.0.2/24", "vm-a=inner,fd00::2", "vm-a=none,10.9.0.2", "a=x a=y"} {
		if moved, err := ParseMovedTaps(strings.Fields(values)); err == nil {
			t.Errorf("%s gives %v", values, moved)
		}
	}
}

func TestAddressOfMovedTap(t *testing.T) {
	inner := &blixardv1.NetworkSpec{Cidr: "10.9.0.0/24"}
	for name, c := range map[string]struct {
		network             *blixardv1.NetworkSpec
		static, named, want string
	}{
		"the one in the range":        {network: inner, static: "10.8.0.2 10.9.0.2", want: "10.9.0.2"},
		"DHCP with a named address":   {network: inner, static: "10.8.0.2", named: "10.9.0.7", want: "10.9.0.7"},
		"the named one of two":        {network: inner, static: "10.9.0.2 10.9.0.3", named: "10.9.0.3", want: "10.9.0.3"},
		"DHCP without an address":     {network: inner, want: "no static IPv4 address"},
		"two in the range":            {network: inner, static: "10.9.0.2 10.9.0.3", want: "only one address"},
		"outside of the range":        {network: inner, static: "10.8.0.2", want: "outside of the network's range 10.9.0.0/24"},
		"another than the guest's":    {network: inner, static: "10.9.0.2", named: "10.9.0.7", want: "configures 10.9.0.2, and not 10.9.0.7"},
		"a missing network":           {static: "10.9.0.2", want: "does not exist"},
		"a bridge":                    {network: &blixardv1.NetworkSpec{Bridge: "br0", Cidr: inner.Cidr}, static: "10.9.0.2", want: "is a bridge"},
		"a declared one has no range": {network: &blixardv1.NetworkSpec{}, static: "10.9.0.2", want: "no valid range"},
	} {
		moved := &blixardv1.MovedTap{Tap: "vm-a", Network: "inner", Address: c.named, NamedAddress: c.named != ""}
		got, refusal := addressIn(c.network, moved, strings.Fields(c.static))
		isRefusalWanted := strings.Contains(c.want, " ")
		if refusal != nil {
			got = refusal.why
		}
		if !strings.Contains(got, c.want) || (refusal != nil) != isRefusalWanted {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestAttachInterfaces(t *testing.T) {
	const mac = "02:00:00:00:06:01"
	movedTo := func(network, address string) *blixardv1.InterfaceChanges {
		return &blixardv1.InterfaceChanges{MovedTaps: []*blixardv1.MovedTap{{Tap: "vm-a", Network: network, Address: address, Mac: mac}}}
	}
	inner := movedTo("inner", "10.9.0.2")
	ingress := &blixardv1.InterfaceChanges{Ingress: &blixardv1.IngressInterface{Mac: "02:00:00:00:00:09"}}
	aliases := []string{"www"}
	attached := func() *blixardv1.Interface {
		return &blixardv1.Interface{Kind: blixardv1.OnNetwork("inner"), Address: "10.9.0.2", Mac: mac, Aliases: aliases}
	}

	for name, c := range map[string]struct {
		listed       *blixardv1.Interface
		earlier, now *blixardv1.InterfaceChanges
		want         string
	}{
		"an entry without a network serves": {listed: &blixardv1.Interface{Aliases: aliases}, now: inner, want: "inner 10.9.0.2 " + mac + " [www];"},
		"another network follows":           {listed: &blixardv1.Interface{Kind: blixardv1.OnNetwork("shop")}, now: inner, want: "inner 10.9.0.2 " + mac + " [];shop   [];"},
		"a repetition changes nothing":      {listed: attached(), now: inner, want: "inner 10.9.0.2 " + mac + " [www];"},
		"a second move keeps the aliases":   {listed: attached(), earlier: inner, now: movedTo("b", "10.8.0.2"), want: "b 10.8.0.2 " + mac + " [www];"},
		"a return removes the entry":        {listed: attached(), earlier: inner},
		"a return with domains":             {listed: attached(), earlier: inner, now: ingress, want: "default  02:00:00:00:00:09 [];"},
	} {
		spec := &blixardv1.VMSpec{
			Source:     &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{InterfaceChanges: c.now}},
			Interfaces: []*blixardv1.Interface{c.listed},
		}
		AttachInterfaces(spec, c.earlier)

		var got strings.Builder
		for _, nic := range spec.Interfaces {
			fmt.Fprintf(&got, "%s %s %s %v;", nic.GetNetwork(), nic.Address, nic.Mac, nic.Aliases)
		}
		if got.String() != c.want {
			t.Errorf("%s: got %q, want %q", name, &got, c.want)
		}
	}
}

func TestMoveOfATapThatAnOlderNodeHasEvaluatedAsksForTheUpgrade(t *testing.T) {
	flake := &blixardv1.Flake{Config: &blixardv1.MicrovmConfig{HasInterfaces: true, HostInterfaces: []string{"vm-a"}}}
	vm := &blixardv1.FlakeVM{Spec: &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Flake{Flake: flake}}}
	if err := (InterfacePlanner{}).CheckTapsExist(vm); err != nil {
		t.Errorf("without a move: %v", err)
	}

	planner := InterfacePlanner{Moves: []*blixardv1.MovedTap{{Tap: "vm-a", Network: "inner"}}}
	if err := planner.CheckTapsExist(vm); err == nil || !strings.Contains(err.Error(), "cluster version 2") {
		t.Errorf("with a move: %v", err)
	}
}

func TestRemovedInterfaceDoesNotLoseItsPortsAndAliases(t *testing.T) {
	moved := &blixardv1.InterfaceChanges{MovedTaps: []*blixardv1.MovedTap{{Tap: "vm-a", Network: "inner", Mac: "02:00:00:00:06:01"}}}
	ingress := &blixardv1.InterfaceChanges{Ingress: &blixardv1.IngressInterface{Mac: "02:00:00:00:00:09"}}
	ports := []*blixardv1.PortForward{{HostPort: 8080, GuestPort: 80}}
	aliases := []string{"www"}

	for name, c := range map[string]struct {
		earlier, now *blixardv1.InterfaceChanges
		ports        []*blixardv1.PortForward
		aliases      []string
		want         string
	}{
		"a move replaces the interface for domains": {ingress, moved, ports, aliases, "inner 1 [www];"},
		"a return with domains":                     {moved, ingress, ports, aliases, "default 1 [www];"},
		"a return with a port":                      {moved, nil, ports, nil, "refused"},
		"a return with an alias":                    {moved, nil, nil, aliases, "refused"},
		"a return with neither":                     {moved, nil, nil, nil, ""},
	} {
		flake := &blixardv1.Flake{InterfaceChanges: c.earlier}
		spec := &blixardv1.VMSpec{
			Source:     &blixardv1.VMSpec_Flake{Flake: flake},
			Interfaces: []*blixardv1.Interface{{Ports: c.ports, Aliases: c.aliases}},
		}
		AttachInterfaces(spec, nil)

		flake.InterfaceChanges = c.now
		var got strings.Builder
		if err := keepPortsAndAliases("app", spec, AttachInterfaces(spec, c.earlier)); err != nil {
			got.WriteString("refused")
		}
		for _, nic := range spec.Interfaces {
			fmt.Fprintf(&got, "%s %d %v;", nic.GetNetwork(), len(nic.Ports), nic.Aliases)
		}
		if got.String() != c.want {
			t.Errorf("%s: got %q, want %q", name, &got, c.want)
		}
	}
}
