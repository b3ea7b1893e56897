package refusals

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/bootspec"
)

// networkOp has the refusals for the operations on networks and floating addresses.
func (p *prediction) networkOp(op proto.Message) {
	switch op := op.(type) {
	case *logv1.CreateNetworkOp:
		p.createNetwork(op)
	case *logv1.AllowHostPortsOp:
		p.allowHostPorts(op)
	case *logv1.DeleteNetworkOp:
		isOnNetwork := func(attachment *logv1.Attachment) bool { return attachment.Network == op.Name }
		p.must(text.NetworkNotFound, p.Network(op.Name) == nil)
		p.must(text.DefaultNetworkKept, op.Name == vmspec.DefaultNetwork)
		p.must(text.NetworkInUse, p.isAttached(nil, isOnNetwork))
	case *logv1.AddFloatingAddressOp:
		existing := p.floatingAddress(op.Address)
		count := newest.Count(p.Records, all[*logv1.FloatingAddress])
		p.must(text.FloatingExists, existing != nil && existing.UsedBy == "")
		p.must(text.FloatingLimit, existing == nil && count >= record.CurrentLimits().FloatingAddresses)
		p.must(text.FloatingInNetwork, p.overlapsNetwork(op.Address+"/32"))
		p.floating(op.Address)
	case *logv1.UpdateFloatingAddressOp:
		p.must(text.FloatingNotFound, p.floatingAddress(op.Address) == nil)
	case *logv1.DeleteFloatingAddressOp:
		existing := p.floatingAddress(op.Address)
		isAtAddress := func(_ *logv1.VM, published ports) bool { return published.address == op.Address }
		p.must(text.FloatingNotFound, existing == nil)
		p.must(text.FloatingHasPorts, existing.GetVerified() && p.hasPublisher(isAtAddress))
	}
}

func (p *prediction) createNetwork(op *logv1.CreateNetworkOp) {
	cidr := op.Spec.GetCidr()
	p.must(text.NetworkExists, p.Network(op.Name) != nil)
	p.must(text.NetworkOverlaps, p.overlapsNetwork(cidr))

	isRouted := op.Spec.GetBridge() == ""
	overlaps := func(route string) bool { return rangesOverlap(route, cidr) }
	hasRouteInRange := func(node *logv1.Node) bool {
		return !node.Lost && slices.ContainsFunc(node.Host.GetNetwork().GetRoutes(), overlaps)
	}
	p.must(text.HostRangeOverlaps, isRouted && p.anyNode(hasRouteInRange))

	p.must(text.PortIsPublished, slices.ContainsFunc(op.Spec.GetHostPorts(), p.isPublished))
}

func (p *prediction) allowHostPorts(op *logv1.AllowHostPortsOp) {
	network := p.Network(op.Name)
	spec := network.GetSpec()
	p.must(text.NetworkNotFound, network == nil)
	p.must(text.HostPortsUnfiltered, spec.GetBridge() != "" || spec.GetInternal())

	isNotAllowed := func(requested *logv1.PortRange) bool {
		return !slices.ContainsFunc(spec.GetHostPorts(), func(r *logv1.PortRange) bool { return portsOf(r) == portsOf(requested) })
	}
	p.must(text.HostPortNotAllowed, op.Remove && slices.ContainsFunc(op.Ports, isNotAllowed))
	p.must(text.PortIsPublished, !op.Remove && slices.ContainsFunc(op.Ports, p.isPublished))

	staysOpen := func(requested *logv1.PortRange) bool {
		closed := portsOf(requested)
		return slices.ContainsFunc(spec.GetHostPorts(), func(entry *logv1.PortRange) bool {
			open := portsOf(entry)
			isRemoved := slices.ContainsFunc(op.Ports, func(r *logv1.PortRange) bool { return portsOf(r) == open })
			contains := open.isUDP == closed.isUDP && open.has(closed.first) && open.has(closed.end-1)
			return contains && !isRemoved
		})
	}
	p.must(text.HostPortStaysOpen, op.Remove && slices.ContainsFunc(op.Ports, staysOpen))
}

func (p *prediction) floatingAddress(address string) *logv1.FloatingAddress {
	return newest.Named[*logv1.FloatingAddress](p.Records, address)
}

// floating has the refusals that compare a new floating address with the subnets of the nodes.
func (p *prediction) floating(written string) {
	address, _ := netip.ParseAddr(written)
	anySubnet := func(matches func(netip.Prefix) bool) bool {
		return p.anyNode(func(node *logv1.Node) bool { return slices.ContainsFunc(subnetsWith(node, address), matches) })
	}

	isOwnAddress := func(subnet netip.Prefix) bool { return subnet.Addr() == address }
	p.must(text.FloatingOfNode, anySubnet(isOwnAddress))

	p.must(text.FloatingNoHost, !anySubnet(all))
}

// subnetsWith returns the own addresses of a container, with their prefixes, whose subnets contain an address.
func subnetsWith(node *logv1.Node, address netip.Addr) (subnets []netip.Prefix) {
	if node.Lost {
		return nil
	}
	for _, own := range slices.Concat(node.MachineAddresses, node.Host.GetNetwork().GetAddresses()) {
		if subnet, _ := netip.ParsePrefix(own); subnet.Contains(address) {
			subnets = append(subnets, subnet)
		}
	}
	return subnets
}

func rangesOverlap(a, b string) bool {
	x, _ := netip.ParsePrefix(a)
	y, _ := netip.ParsePrefix(b)
	return x.Overlaps(y)
}

func (p *prediction) overlapsNetwork(cidr string) bool {
	return newest.Any(p.Records, func(n *logv1.ClusterNetwork) bool { return rangesOverlap(n.Spec.Cidr, cidr) })
}

// isAttached reports whether a VM other than except has a matching attachment.
func (p *prediction) isAttached(except *logv1.VM, matches func(*logv1.Attachment) bool) bool {
	return p.anyVM(func(vm *logv1.VM) bool {
		return vm.Uid != except.GetUid() && slices.ContainsFunc(vm.Attachments, matches)
	})
}

// interfaces has the refusals for the networks, addresses and ports of a spec.
func (p *prediction) interfaces(vm *logv1.VM, spec *blixardv1.VMSpec, rule rule) {
	p.portRights(vm, spec)
	for _, nic := range spec.NetworkInterfaces() {
		if nic.GetNetwork() != vmspec.NoNetwork {
			p.attachment(vm, spec, nic, rule)
		}
	}
	for _, container := range bootspec.Containers(spec) {
		p.domains(vm, container.Spec, rule)
		for _, wanted := range portsIn(container.Spec) {
			p.port(vm, container.Spec, wanted)
		}
	}
}

// attachment has the refusals for one interface of a spec.
func (p *prediction) attachment(vm *logv1.VM, spec *blixardv1.VMSpec, nic *blixardv1.Interface, rule rule) {
	network := p.Network(cmp.Or(nic.GetNetwork(), vmspec.DefaultNetwork))
	rule(text.SpecNetworkNotFound, network == nil)

	subnet, _ := netip.ParsePrefix(network.GetSpec().GetCidr())
	address, err := netip.ParseAddr(nic.Address)
	namesAddress := err == nil
	rule(text.NetworkWithoutRange, namesAddress && !subnet.IsValid())
	rule(text.AddressOutside, namesAddress && !subnet.Contains(address))
	rule(text.AddressIsGateway, namesAddress && nic.Address == network.GetSpec().GetGateway())

	isFixed := nic.Address != "" || nic.Mac != ""
	collides := func(a *logv1.Attachment) bool {
		hasAddress := namesAddress && strings.HasPrefix(a.Address+"/", nic.Address+"/") // with or without a prefix length
		hasMAC := nic.Mac != "" && a.Mac == nic.Mac
		return hasAddress || hasMAC
	}
	rule(text.AddressInUse, isFixed && p.isAttached(vm, collides))

	publishesPorts := len(nic.Ports) > 0
	rule(text.PortsOnBridge, publishesPorts && network.GetSpec().GetBridge() != "")
	rule(text.PortsOnInternal, publishesPorts && network.GetSpec().GetInternal())
}
