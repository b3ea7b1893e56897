package draft

import (
	"cmp"
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// replacements returns the interfaces that some changes need, which may be nil. That of the ingress has no tap.
func replacements(changes *blixardv1.InterfaceChanges) []*blixardv1.MovedTap {
	if ingress := changes.GetIngress(); ingress != nil {
		return append(slices.Clip(changes.MovedTaps), &blixardv1.MovedTap{Network: vmspec.DefaultNetwork, Mac: ingress.Mac})
	}
	return changes.GetMovedTaps()
}

// replacedBy returns a function that reports whether an interface of a spec is the one for a move, which may be nil.
func replacedBy(nic *blixardv1.Interface) func(*blixardv1.MovedTap) bool {
	return func(moved *blixardv1.MovedTap) bool { return moved != nil && strings.EqualFold(moved.Mac, nic.Mac) }
}

// AttachInterfaces gives a spec the interfaces for the InterfaceChanges of its flake, and removes those of earlier
// changes, which may be nil. An entry that the spec has for the same network, or without one, provides the ports and aliases.
// It returns the entries that it has removed.
func AttachInterfaces(spec *blixardv1.VMSpec, earlier *blixardv1.InterfaceChanges) (removed []*blixardv1.Interface) {
	old := replacements(earlier)
	others := slices.Clone(spec.Interfaces)
	var attached []*blixardv1.Interface
	for _, wanted := range replacements(spec.GetFlake().GetInterfaceChanges()) {
		i := slices.IndexFunc(others, func(nic *blixardv1.Interface) bool { return replacedBy(nic)(findMove(old, wanted.Tap)) })
		if i < 0 {
			i = slices.IndexFunc(others, func(nic *blixardv1.Interface) bool { return canServe(nic, wanted) })
		}

		nic := &blixardv1.Interface{}
		if i >= 0 {
			nic = others[i]
			others = slices.Delete(others, i, i+1)
		}
		nic.Kind = blixardv1.OnNetwork(wanted.Network)
		nic.Address = cmp.Or(wanted.Address, nic.Address)
		nic.Mac = wanted.Mac
		attached = append(attached, nic)
	}

	// The guest's own interfaces come first, because only the first one gets a default route by DHCP.
	spec.Interfaces = attached
	for _, nic := range others {
		if slices.ContainsFunc(old, replacedBy(nic)) {
			removed = append(removed, nic)
		} else {
			spec.Interfaces = append(spec.Interfaces, nic)
		}
	}
	return removed
}

// keepPortsAndAliases gives the ports and aliases of removed interfaces to the first interface of a spec on a network.
// It returns an error if they would be lost.
func keepPortsAndAliases(name string, spec *blixardv1.VMSpec, removed []*blixardv1.Interface) error {
	for _, nic := range removed {
		if len(nic.Ports) == 0 && len(nic.Aliases) == 0 {
			continue
		}

		remaining := spec.NetworkInterfaces()
		if len(remaining) == 0 || vmspec.HasNoNetwork(spec) {
			return &failure.Failure{
				Code: failure.ExitConflict,
				What: output.OneLine(name + " would lose its published ports or its aliases"),
				Why:  output.OneLine("they belong to its interface on the network " + nic.GetNetwork() + ", and no interface on a network would remain"),
				Next: "remove them with '--publish none --network-alias none'; nothing was changed",
			}
		}

		first := remaining[0]
		first.Ports = slices.Concat(first.Ports, nic.Ports)
		first.Aliases = slices.Compact(slices.Sorted(slices.Values(slices.Concat(first.Aliases, nic.Aliases))))
	}
	return nil
}

// canServe reports whether an entry of a spec's interfaces contradicts a wanted interface in nothing.
func canServe(nic *blixardv1.Interface, wanted *blixardv1.MovedTap) bool {
	fits := func(given, needed string) bool {
		return given == "" || needed == "" || strings.EqualFold(given, needed)
	}
	return fits(nic.GetNetwork(), wanted.Network) && fits(nic.Address, wanted.Address) && fits(nic.Mac, wanted.Mac)
}
