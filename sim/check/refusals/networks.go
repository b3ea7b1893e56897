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
)

func (p *prediction) networkOp(op proto.Message) {
	switch op := op.(type) {
	case *logv1.CreateNetworkOp:
		p.must(text.NetworkExists, p.Network(op.Name) != nil)
		p.must(text.NetworkOverlaps, p.overlapsNetwork(op.Spec.GetCidr()))
		p.may(text.HostRangeOverlaps, op.Spec.GetCidr() != "" && op.Spec.Bridge == "")
		p.must(text.HostRangeOverlaps, op.Spec.GetBridge() == "" && newest.Any(p.Records, func(n *logv1.Node) bool {
			return !n.Lost && slices.ContainsFunc(n.Host.GetNetwork().GetRoutes(), func(route string) bool { return rangesOverlap(route, op.Spec.GetCidr()) })
		}))
		p.must(text.PortIsPublished, slices.ContainsFunc(op.Spec.GetHostPorts(), p.isPublished))
	case *logv1.AllowHostPortsOp:
		n := p.Network(op.Name)
		p.must(text.NetworkNotFound, n == nil)
		p.must(text.HostPortsUnfiltered, n.GetSpec().GetBridge() != "" || n.GetSpec().GetInternal())
		p.must(text.HostPortNotAllowed, op.Remove && slices.ContainsFunc(op.Ports, func(r *logv1.PortRange) bool {
			return !slices.ContainsFunc(n.GetSpec().GetHostPorts(), func(o *logv1.PortRange) bool { return portsOf(o) == portsOf(r) })
		}))
		p.may(text.HostPortNotAllowed, op.Remove && len(op.Ports) > 1) // the request repeats a range
		p.must(text.PortIsPublished, !op.Remove && slices.ContainsFunc(op.Ports, p.isPublished))
	case *logv1.DeleteNetworkOp:
		p.must(text.NetworkNotFound, p.Network(op.Name) == nil)
		p.must(text.DefaultNetworkKept, op.Name == vmspec.DefaultNetwork)
		p.must(text.NetworkInUse, p.isAttached(nil, func(a *logv1.Attachment) bool { return a.Network == op.Name }))
	case *logv1.AddFloatingAddressOp:
		f := newest.Named[*logv1.FloatingAddress](p.Records, op.Address)
		p.must(text.FloatingExists, f != nil && f.UsedBy == "")
		count := newest.Count(p.Records, func(*logv1.FloatingAddress) bool { return true })
		p.must(text.FloatingLimit, f == nil && count >= record.CurrentLimits().FloatingAddresses)
		p.must(text.FloatingInNetwork, p.overlapsNetwork(op.Address+"/32"))
		p.floating(op.Address)
	case *logv1.DeleteFloatingAddressOp:
		f := newest.Named[*logv1.FloatingAddress](p.Records, op.Address)
		p.must(text.FloatingNotFound, f == nil)
		p.must(text.FloatingHasPorts, f.GetVerified() && p.hasPublisher(func(_ *logv1.VM, o ports) bool { return o.address == op.Address }))
	}
}

// floating has the refusals that compare a new floating address with the subnets of the nodes.
func (p *prediction) floating(address string) {
	a, _ := netip.ParseAddr(address)
	has := func(n *logv1.Node, matches func(netip.Prefix) bool) bool {
		return !n.Lost && slices.ContainsFunc(slices.Concat(n.MachineAddresses, n.Host.GetNetwork().GetAddresses()), func(own string) bool {
			subnet, _ := netip.ParsePrefix(own)
			return subnet.Contains(a) && matches(subnet)
		})
	}
	anyHas := func(matches func(netip.Prefix) bool) bool {
		return newest.Any(p.Records, func(n *logv1.Node) bool { return has(n, matches) })
	}
	p.must(text.FloatingOfNode, anyHas(func(s netip.Prefix) bool { return s.Addr() == a }))
	p.may(text.FloatingOfNode, newest.Any(p.Records, func(n *logv1.Node) bool { return strings.Contains(n.Address, address) }))
	p.may(text.FloatingReserved, anyHas(func(s netip.Prefix) bool { return !s.Contains(a.Prev()) || !s.Contains(a.Next()) }))
	p.must(text.FloatingNoHost, !anyHas(func(netip.Prefix) bool { return true }))
	p.may(text.FloatingNoHost, !newest.Any(p.Records, func(n *logv1.Node) bool {
		return takesVMs(n) && n.Host.Network.GetMode() == logv1.NetworkMode_NETWORK_MODE_ROOT && has(n, func(netip.Prefix) bool { return true })
	}))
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
	return newest.Any(p.Records, func(vm *logv1.VM) bool {
		return vm.Uid != except.GetUid() && slices.ContainsFunc(vm.Attachments, matches)
	})
}

func (p *prediction) interfaces(vm *logv1.VM, spec *blixardv1.VMSpec, rule rule) {
	p.portRights(vm, spec)
	for _, w := range spec.NetworkInterfaces() {
		if w.GetNetwork() == vmspec.NoNetwork {
			continue
		}
		n := p.Network(cmp.Or(w.GetNetwork(), vmspec.DefaultNetwork))
		subnet, _ := netip.ParsePrefix(n.GetSpec().GetCidr())
		address, err := netip.ParseAddr(w.Address)
		rule(text.SpecNetworkNotFound, n == nil)
		rule(text.NetworkWithoutRange, err == nil && !subnet.IsValid())
		rule(text.AddressOutside, err == nil && !subnet.Contains(address))
		rule(text.AddressIsGateway, err == nil && w.Address == n.GetSpec().GetGateway())
		rule(text.AddressInUse, (w.Address != "" || w.Mac != "") && p.isAttached(vm, func(a *logv1.Attachment) bool {
			return err == nil && strings.HasPrefix(a.Address+"/", w.Address+"/") || w.Mac != "" && a.Mac == w.Mac
		}))
		p.may(text.AddressInUse, (w.Address != "" || w.Mac != "") && len(spec.NetworkInterfaces())+len(vm.Attachments) > 1)
		p.may(text.NetworkFull, subnet.Bits() > 24)
		p.may(text.TooManyAddresses, len(vm.Attachments) > len(vm.Spec.NetworkInterfaces()))
		rule(text.PortsOnBridge, len(w.Ports) > 0 && n.GetSpec().GetBridge() != "")
		rule(text.PortsOnInternal, len(w.Ports) > 0 && n.GetSpec().GetInternal())
	}
	for _, wanted := range portsIn(spec) {
		p.port(vm, spec, wanted)
	}
}
