package draft

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// ParseMovedTaps parses the values of --move-tap.
func ParseMovedTaps(values []string) (list []*blixardv1.MovedTap, _ error) {
	for _, value := range values {
		tap, target, _ := strings.Cut(value, "=")
		network, address, hasAddress := strings.Cut(target, ",")
		parsed, _ := netip.ParseAddr(address)
		switch {
		case tap == "" || network == "":
			return nil, failure.Usagef("--move-tap %q: want TAP=NETWORK or TAP=NETWORK,ADDRESS", value)
		case hasAddress && !parsed.Is4():
			return nil, failure.Usagef("--move-tap %q: want an IPv4 address without a prefix length after the comma", value)
		case hasAddress && network == vmspec.NoNetwork:
			return nil, failure.Usagef("--move-tap %q: none returns to the tap of the host, and takes no address", value)
		case findMove(list, tap) != nil:
			return nil, failure.Usagef("--move-tap names %q twice", tap)
		}
		list = append(list, &blixardv1.MovedTap{Tap: tap, Network: network, Address: address, NamedAddress: hasAddress})
	}
	return list, nil
}

func findMove(list []*blixardv1.MovedTap, tap string) *blixardv1.MovedTap {
	if i := slices.IndexFunc(list, func(moved *blixardv1.MovedTap) bool { return moved.Tap == tap }); i >= 0 {
		return list[i]
	}
	return nil
}

// MoveTaps applies the values of --move-tap at the next evaluation.
func (d *VM) MoveTaps(values []string) (err error) {
	d.movedTaps, err = ParseMovedTaps(values)

	// Later flags, such as -p, then belong to the moved tap, and add no interface on the default network.
	movesAny := slices.ContainsFunc(d.movedTaps, func(moved *blixardv1.MovedTap) bool { return moved.Network != vmspec.NoNetwork })
	if movesAny && len(d.Spec.Interfaces) == 0 {
		d.Spec.Interfaces = []*blixardv1.Interface{{}}
	}
	return err
}

// CheckTapsExist returns an error for a move whose tap none of some VMs has.
func (p InterfacePlanner) CheckTapsExist(vms ...*blixardv1.FlakeVM) error {
	var ids []string
	for _, vm := range vms {
		isFromOlderNode := vm.Spec.GetFlake().GetConfig().GetHasInterfaces() && len(vm.GuestInterfaces) == 0
		if isFromOlderNode && len(p.Moves) > 0 {
			return &failure.Failure{
				Code: failure.ExitConflict,
				What: "--move-tap needs cluster version 2, and a node with an older Blixard has evaluated the flake",
				Next: "finish the upgrade of the cluster; nothing was changed",
			}
		}
		for _, own := range movableInterfaces(vm) {
			ids = append(ids, own.Id)
		}
	}

	for _, move := range p.Moves {
		if slices.Contains(ids, move.Tap) {
			continue
		}
		return &failure.Failure{
			Code: failure.ExitNotFound,
			What: output.OneLine("--move-tap " + move.Tap + ": no selected VM has a tap, a macvtap or a bridge interface with this id"),
			Why:  output.OneLine("the ids in microvm.interfaces are: " + cmp.Or(strings.Join(ids, ", "), "none")),
			Next: "name one of those, or remove the flag; nothing was changed",
		}
	}
	return nil
}

// planMoves returns the moved taps of a VM in the guest's order. A flag takes precedence over an earlier move.
func (p InterfacePlanner) planMoves(vm *blixardv1.FlakeVM, kept []*blixardv1.MovedTap) (list []*blixardv1.MovedTap, _ error) {
	for _, own := range movableInterfaces(vm) {
		earlier := findMove(kept, own.Id)
		wanted := cmp.Or(findMove(p.Moves, own.Id), earlier)
		if wanted == nil || wanted.Network == vmspec.NoNetwork {
			continue
		}

		moved := proto.CloneOf(wanted)
		moved.Mac = strings.ToLower(own.Mac)
		if err := p.chooseAddress(vm, moved); err != nil {
			return nil, err
		}
		if err := checkKeepsPair(vm.Name, earlier, moved); err != nil {
			return nil, err
		}
		if !proto.Equal(moved, earlier) {
			p.describeMove(vm, moved)
		}
		list = append(list, moved)
	}

	for _, earlier := range kept {
		if findMove(list, earlier.Tap) == nil && findMove(p.Moves, earlier.Tap) == nil {
			p.Flake.Warn(p.Client, "%s loses its interface on the network %s, because the flake no longer has the tap %s.", vm.Name, earlier.Network, earlier.Tap)
		}
	}
	return list, nil
}

// checkKeepsPair refuses another address for the MAC address of an earlier move, which may be nil, and the reverse. The
// cluster reserves both together for the life of the VM, because its running guest and a rollback need them.
func checkKeepsPair(vm string, earlier, moved *blixardv1.MovedTap) error {
	if earlier == nil || (earlier.Mac == moved.Mac) == (earlier.Address == moved.Address) {
		return nil
	}
	return &failure.Failure{
		Code: failure.ExitConflict,
		What: output.OneLine(fmt.Sprintf("the tap %s of %s can't get the addresses %s and %s", moved.Tap, vm, moved.Address, moved.Mac)),
		Why:  output.OneLine(fmt.Sprintf("%s and %s stay reserved together as long as the VM exists", earlier.Address, earlier.Mac)),
		Next: "keep both, or change both the address and the mac of the interface; nothing was changed",
	}
}

// chooseAddress sets the address of a moved tap, unless its network or its guest doesn't suit the move.
func (p InterfacePlanner) chooseAddress(vm *blixardv1.FlakeVM, moved *blixardv1.MovedTap) error {
	network, err := p.findNetwork(moved.Network)
	if err != nil {
		return err
	}

	address, refusal := addressIn(network, moved, staticAddresses(vm, netip.Addr.Is4))
	if refusal != nil {
		return &failure.Failure{
			Code: failure.ExitConflict,
			What: output.OneLine(fmt.Sprintf("the tap %s of %s can't be on the network %s", moved.Tap, vm.Name, moved.Network)),
			Why:  output.OneLine(refusal.why),
			Next: output.OneLine(refusal.next + "; nothing was changed"),
		}
	}
	moved.Address = address
	return nil
}

type moveRefusal struct{ why, next string }

// addressIn returns the address of a guest in a network, which may be nil. static are the guest's IPv4 addresses. The range
// tells which one belongs to the tap, so the rules by which the guest matches its interfaces don't matter.
func addressIn(network *blixardv1.NetworkSpec, moved *blixardv1.MovedTap, static []string) (string, *moveRefusal) {
	create := "run 'blixard network create " + advice.Word(moved.Network) + " CIDR --gateway ADDRESS' with the subnet and the gateway of the guest"
	nameAddress := "use --move-tap " + advice.Word(moved.Tap+"="+moved.Network) + ",ADDRESS"
	subnet, err := netip.ParsePrefix(network.GetCidr())
	switch {
	case network == nil:
		return "", &moveRefusal{"the network does not exist", create}
	case network.Bridge != "":
		return "", &moveRefusal{"the network is a bridge, which Blixard doesn't connect between hosts", "use a network without --bridge"}
	case err != nil:
		return "", &moveRefusal{"the flake gives the network no valid range", "set its cidr to the subnet of the guest"}
	}

	isOutside := func(address string) bool { return !subnet.Contains(netip.MustParseAddr(address)) }
	inside := slices.DeleteFunc(slices.Clone(static), isOutside)
	switch {
	case moved.NamedAddress && (len(inside) == 0 || slices.Contains(inside, moved.Address)):
		return moved.Address, nil // the cluster checks that it is in the range, and free
	case moved.NamedAddress:
		why := fmt.Sprintf("the guest configures %s, and not %s", strings.Join(inside, " and "), moved.Address)
		return "", &moveRefusal{why, "use --move-tap " + advice.Word(moved.Tap+"="+moved.Network) + " without that address"}
	case len(inside) == 1:
		return inside[0], nil
	case len(inside) > 1:
		why := fmt.Sprintf("the guest configures %s, and an interface can have only one address", strings.Join(inside, " and "))
		return "", &moveRefusal{why, nameAddress + " with the address that the guest keeps"}
	case len(static) > 0:
		why := fmt.Sprintf("the guest configures %s, outside of the network's range %s", strings.Join(static, " and "), subnet)
		return "", &moveRefusal{why, "use a network with the guest's subnet; if the tap has another address, as by DHCP, " + nameAddress}
	}

	// A free address could be the static one of a neighbour that moves later, and the neighbours know the guest by its present one.
	return "", &moveRefusal{"the guest's configuration has no static IPv4 address", nameAddress + " with its present address, which it then gets by DHCP"}
}

// staticAddresses returns the addresses of one family in a guest's configuration, sorted and without their prefix lengths.
func staticAddresses(vm *blixardv1.FlakeVM, isOfFamily func(netip.Addr) bool) (list []string) {
	for _, written := range vm.StaticAddresses {
		text, _, _ := strings.Cut(written, "/")
		if address, err := netip.ParseAddr(text); err == nil && isOfFamily(address) && address.IsGlobalUnicast() {
			list = append(list, address.String())
		}
	}
	slices.Sort(list)
	return slices.Compact(list)
}

// describeMove tells the user about a new or a changed move, and about what no longer works after it.
func (p InterfacePlanner) describeMove(vm *blixardv1.FlakeVM, moved *blixardv1.MovedTap) {
	fmt.Fprintln(p.Client.Err, output.OneLine(fmt.Sprintf("%s: the tap %s becomes an interface on the network %s, with the addresses %s and %s.",
		vm.Name, moved.Tap, moved.Network, moved.Address, moved.Mac)))
	p.Flake.Warn(p.Client, "The host's own rules for a moved tap no longer apply. Publish the ports that clients or programs of the hosts use, "+
		"and open the hosts' ports to the guests with 'blixard network allow %s PORT'.", advice.Word(moved.Network))
	if lost := staticAddresses(vm, netip.Addr.Is6); len(lost) > 0 {
		p.Flake.Warn(p.Client, "%s can't use its own IPv6 addresses at a moved tap, and configures %s.", vm.Name, strings.Join(lost, " and "))
	}
}
