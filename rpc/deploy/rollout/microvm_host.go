package rollout

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// The NixOS host of a VM may have units and networks around it, which neither the guest's options nor the cluster show.
// Reading a host takes seconds, so a routine deploy does not. The one fact that later plans need, a network that exists
// only inside of that host, is kept in Record.InternalNetworks.

// NeedsHosts reports whether a plan needs Service.Hosts for a service of a flake. existing is one of its VMs, or nil.
func (s *Service) NeedsHosts(existing *blixardv1.VM, o Options) bool {
	if existing == nil || s.TakeOver != nil {
		return true
	}
	if len(vmspec.OwnInterfaces(s.Spec)) == 0 {
		return false
	}

	// The plan is about to judge the network, because the user prepares a failover or has changed the interfaces.
	old := existing.Spec
	copyCount := cmp.Or(o.CopyCount, s.Spec.Copies)
	changesPolicy := (copyCount > max(old.Copies, 1)) || (s.Spec.OnHostLoss == replace && old.OnHostLoss != replace)
	if changesPolicy || !maps.Equal(s.Spec.Require, old.Require) || !slices.Equal(vmspec.OwnInterfaces(s.Spec), vmspec.OwnInterfaces(old)) {
		return true
	}

	// A label contradicts the record, and the host may have got an uplink since.
	return len(s.Spec.Require) > 0 && len(RecordOf(existing.Annotations).internalInterfaces(s.Spec)) > 0
}

// internalInterfaces returns the entries of InternalNetworks that a spec uses.
func (r Record) internalInterfaces(spec *blixardv1.VMSpec) []string {
	return filter(r.InternalNetworks, func(name string) bool { return slices.Contains(vmspec.OwnInterfaces(spec), name) })
}

// interfaceOf returns the subject of the tie to a network, or "" if the spec has moved the tap. An interface of the type
// bridge is known only by its bridge.
func interfaceOf(spec *blixardv1.VMSpec, network *blixardv1.TapNetwork) string {
	names := []string{network.Tap, network.Link}
	return find(names, func(name string) bool { return slices.Contains(vmspec.OwnInterfaces(spec), name) })
}

// recordInternalNetworks updates Record.InternalNetworks. An entry remains while the networks of the host are not read.
func (c *Change) recordInternalNetworks() {
	// A rollback brings a moved tap back, and reads no host.
	internal := slices.Clone(c.record.InternalNetworks)
	if len(c.Spec.GetFlake().GetInterfaceChanges().GetMovedTaps()) == 0 {
		internal = c.record.internalInterfaces(c.Spec)
	}

	for _, host := range c.group.Hosts {
		for _, network := range host.Networks {
			internal = reject(internal, func(name string) bool { return name == interfaceOf(c.Spec, network) })
		}
	}
	for _, network := range c.group.internalNetworks() {
		addOnce(&internal, "%s", network.subject)
	}
	c.record.InternalNetworks = slices.Sorted(slices.Values(internal))
}

// internalNetwork is a network of a VM that exists only inside of a host.
type internalNetwork struct {
	*blixardv1.TapNetwork
	host, subject string
}

func (s *Service) internalNetworks() (list []internalNetwork) {
	for _, host := range s.Hosts {
		for _, network := range host.Networks {
			if subject := interfaceOf(s.Spec, network); network.Internal && subject != "" {
				list = append(list, internalNetwork{TapNetwork: network, host: host.Name, subject: subject})
			}
		}
	}
	return list
}

// addInternalTies ties a VM to each network that no other host can have, whichever labels the VM requires. all has the
// networks of the whole plan.
func (p *Plan) addInternalTies(c *Change, all []internalNetwork) {
	own := c.group.internalNetworks()
	for _, subject := range c.record.internalInterfaces(c.Spec) {
		tie := find(c.Ties, func(tie *blixardv1.HostTie) bool { return isInterface(tie) && tie.Subject == subject })
		if tie == nil {
			tie = vmspec.NewTie(vmspec.TieInterface, subject)
			tie.Vm = c.Name
			c.Ties = append(c.Ties, tie)
		}

		tie.Advice = "no other host can have this network; --move-tap TAP=NETWORK moves to one that spans the hosts"
		if i := slices.IndexFunc(own, func(n internalNetwork) bool { return n.subject == subject }); i >= 0 {
			tie.Advice = own[i].adviseMove(all, p.networksAfterSetup(), c.adviseDeploy)
		}
		if refusal := c.Outcome.GetRefusal(); refusal.GetMessageKey() == text.InterfaceNeedsLabel.Name {
			refusal.Advice = "a label does not help, because " + tie.Advice
		}
	}
}

// networksAfterSetup returns the networks of the cluster, and those that the plan creates.
func (p *Plan) networksAfterSetup() []*blixardv1.Network {
	networks := slices.Clone(p.cluster.Networks)
	for _, network := range p.Project.Networks {
		if named(networks, network.Create.Name) == nil {
			networks = append(networks, &blixardv1.Network{Name: network.Create.Name, Spec: network.Create.Spec})
		}
	}
	return networks
}

// adviseDeploy returns the last steps of a move with some flags.
func (c *Change) adviseDeploy(flags string) []string {
	if c.Creates() {
		return []string{"deploy with " + flags}
	}
	return []string{"deploy with " + flags, "start the VMs that you have stopped"} // a deploy doesn't
}

func isInterface(tie *blixardv1.HostTie) bool { return vmspec.KindOfTie(tie) == vmspec.TieInterface }

// adviseMove returns the steps to a network that spans the hosts. They also cover the taps of all that are in the same network.
// lastSteps returns how the user applies the flags.
func (n internalNetwork) adviseMove(all []internalNetwork, existing []*blixardv1.Network, lastSteps func(flags string) []string) string {
	var steps []string
	name := n.nameAfterMove(all, existing)
	if named(existing, name) == nil {
		// The cluster refuses a range in which a host has an address.
		create := advice.Blixard("network", "create", name, cmp.Or(n.Subnet, "SUBNET"), "--gateway", n.usableGateway())
		steps = []string{"stop its guests", "remove " + cmp.Or(n.Gateway, "its address") + " from " + n.host, "run " + create.Quoted()}
	}

	var flags []string
	for _, other := range all {
		if other.isSame(n) {
			addOnce(&flags, "--move-tap %s", advice.Word(other.Tap+"="+name))
		}
	}
	steps = append(steps, lastSteps(strings.Join(flags, " "))...)
	return fmt.Sprintf("%s exists only inside of %s, so no other host can have this network. For one that spans the hosts, %s",
		describeNetwork(n.TapNetwork), n.host, listNames(steps))
}

// isSame reports whether two taps lead into one network.
func (n internalNetwork) isSame(other internalNetwork) bool {
	return other.host == n.host && other.Link == n.Link && other.Subnet == n.Subnet
}

// nameAfterMove returns the name of the network that replaces n. The user also follows the advice for the networks that precede
// n in all, so their names are taken.
func (n internalNetwork) nameAfterMove(all []internalNetwork, existing []*blixardv1.Network) string {
	networks := slices.Clone(existing)
	for i, other := range all {
		if other.isSame(n) {
			break
		}
		if !slices.ContainsFunc(all[:i], other.isSame) {
			networks = append(networks, &blixardv1.Network{Name: other.nameAmong(networks), Spec: &blixardv1.NetworkSpec{Cidr: other.Subnet}})
		}
	}
	return n.nameAmong(networks)
}

// nameAmong returns the name of the network that has the subnet of n, or else a free name.
func (n internalNetwork) nameAmong(networks []*blixardv1.Network) string {
	hasSubnet := func(other *blixardv1.Network) bool {
		return n.Subnet != "" && other.Spec.GetCidr() == n.Subnet && other.Spec.GetBridge() == ""
	}
	if replacement := find(networks, hasSubnet); replacement != nil {
		return replacement.Name
	}

	name := n.Link
	if vmspec.ValidateName(name) != nil || named(networks, name) != nil {
		name = "guests"
	}
	for i := 2; named(networks, name) != nil; i++ {
		name = fmt.Sprint("guests-", i)
	}
	return name
}

// usableGateway returns the gateway for the new network. The host of routed taps may have the first address of the range, which
// no network accepts. Any other one then serves, because Blixard answers ARP for each address. The last one is least likely a guest's.
func (n internalNetwork) usableGateway() string {
	subnet, err := netip.ParsePrefix(n.Subnet)
	if err != nil || !subnet.Addr().Is4() || n.Gateway != subnet.Addr().String() {
		return cmp.Or(n.Gateway, "ADDRESS")
	}

	broadcast := subnet.Addr().As4()
	for bit := subnet.Bits(); bit < subnet.Addr().BitLen(); bit++ {
		broadcast[bit/8] |= 0x80 >> (bit % 8)
	}
	return netip.AddrFrom4(broadcast).Prev().String()
}

// describeNetwork returns a phrase such as "the bridge br0 (10.0.0.0/24, with NAT)".
func describeNetwork(network *blixardv1.TapNetwork) string {
	phrase := "the routed network"
	if network.Link != "" {
		phrase = "the bridge " + network.Link
	}

	var details []string
	if network.Subnet != "" {
		details = append(details, network.Subnet)
	}
	if network.Nat {
		details = append(details, "with NAT")
	}
	if len(details) == 0 {
		return phrase
	}
	return phrase + " (" + strings.Join(details, ", ") + ")"
}

// noteHosts adds what the hosts of the new VMs configure around them. For an existing VM, only a failure is news.
func (p *Plan) noteHosts() {
	for _, g := range p.Services() {
		isNew := g.TakeOver != nil || !g.has(func(c *Change) bool { return !c.Creates() })
		for _, host := range g.Hosts {
			noteFailureOfHost(&p.Notes, host)
			if isNew {
				noteHost(&p.Notes, host, g.Spec)
			}
		}
	}
}

// HostNotes returns the notes that a plan has about the hosts of a new VM, for a command without a plan.
func HostNotes(s *Service, networks []*blixardv1.Network) (notes []string) {
	for _, host := range s.Hosts {
		noteFailureOfHost(&notes, host)
		noteHost(&notes, host, s.Spec)
	}

	internal := s.internalNetworks()
	update := func(flags string) []string {
		return []string{"add " + flags + " to 'vm create', or later to 'vm update --flake'"}
	}
	for _, network := range internal {
		addOnce(&notes, "%s is tied to its host by the interface %s: %s.", s.Name, network.subject, network.adviseMove(internal, networks, update))
	}
	return notes
}

// noteFailureOfHost avoids the word host, because the search for hosts also returns a guest that is too broken to classify.
func noteFailureOfHost(notes *[]string, host *blixardv1.MicrovmHost) {
	if host.Error != "" {
		addOnce(notes, "The configuration %s can't be evaluated, so this plan may lack units and networks that it defines for VMs: %s.",
			host.Name, strings.TrimSuffix(host.Error, "."))
	}
}

func noteHost(notes *[]string, host *blixardv1.MicrovmHost, spec *blixardv1.VMSpec) {
	for _, unit := range host.Settings {
		addOnce(notes, "Blixard does not apply what %s sets for %s: %s.", host.Name, unit.Name, strings.Join(unit.Options, ", "))
	}

	var units []string
	for _, unit := range host.Units {
		details := strings.Join(unit.Options, ", ")
		if len(unit.Triggers) > 0 {
			details += "; started by " + listNames(unit.Triggers)
		}
		units = append(units, unit.Name+" ("+details+")")
	}
	if len(units) > 0 {
		addOnce(notes, "These units of %s refer to the old service or files of %s, and Blixard does not run them: %s.", host.Name, host.Vm, strings.Join(units, ", "))
	}

	for _, network := range host.Networks {
		switch {
		case interfaceOf(spec, network) == "":
		case network.AttachedBy != "":
			addOnce(notes, "Only %s attaches %s to %s, so %s would have no network: attach the tap in the network configuration of %s.",
				network.AttachedBy, network.Tap, network.Link, host.Vm, host.Name)
		case network.Internal:
		case network.Uplink == "":
			addOnce(notes, "The configuration of %s does not show where %s leads. If that network exists only inside of %[1]s, a label does not help, but --move-tap does.",
				host.Name, network.Tap)
		case network.Nat:
			addOnce(notes, "%s is the router of %s, so its loss cuts off that network on all hosts.", host.Name, describeNetwork(network))
		}
	}
}
