package check

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/network"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/bootspec"
)

const addressIsAdmitted = "a floating address prefers hosts that admit its ports"

// firewallEffects reports whether the move of an address opens a port, and whether it may close one. Both are false
// unless both nodes, which may be nil, stay up.
func firewallEffects(latest *newest.State, floating *logv1.FloatingAddress, from, to *logv1.Node) (opens, closes bool) {
	for _, n := range []*logv1.Node{from, to} {
		if !fit.Responds(n) || n.Lost || n.Host.Shutdown != nil {
			return false, false
		}
	}

	before := blockedPorts(latest, floating, from)
	after := blockedPorts(latest, floating, to)
	becomesUnknown := from.Host.Network.GetFirewall() != nil && to.Host.Network.GetFirewall() == nil
	opens = missesPort(latest, floating, from) && !hasAllPorts(after, before...)
	return opens, becomesUnknown || !hasAllPorts(before, after...)
}

// blockedPorts returns the ports of an address that a node, which may be nil, has reported as blocked.
func blockedPorts(latest *newest.State, floating *logv1.FloatingAddress, n *logv1.Node) (list []*blixardv1.PortForward) {
	for _, verdict := range n.GetHost().GetNetwork().GetFirewall().GetPorts() {
		isOffered := verdict.Ports.Address == "" || verdict.Ports.Address == floating.Address
		if isOffered && verdict.Access == logv1.PortAccess_PORT_ACCESS_BLOCKED {
			list = append(list, verdict.Ports)
		}
	}
	if len(list) == 0 {
		return nil
	}

	followed := followedPorts(latest, floating)
	return slices.DeleteFunc(list, func(p *blixardv1.PortForward) bool { return len(followed) > 0 && !hasAllPorts(followed, p) })
}

func followedPorts(latest *newest.State, floating *logv1.FloatingAddress) (list []*blixardv1.PortForward) {
	for _, vm := range allContainers(latest) {
		if vm.Spec.Service == cmp.Or(floating.Service, bootspec.IngressService) {
			list = append(list, network.PublicPorts(vm)...)
		}
	}
	return list
}

// missesPort reports whether a node blocks a port of the address's service, one that is published at the address, or all.
func missesPort(latest *newest.State, floating *logv1.FloatingAddress, n *logv1.Node) bool {
	blocked := blockedPorts(latest, floating, n)
	if len(blocked) == 0 {
		return false
	}

	isOwn := func(ports *blixardv1.PortForward) bool { return ports.Address == floating.Address }
	admitsSome := slices.ContainsFunc(n.Host.Network.Firewall.Ports, func(verdict *logv1.PortVerdict) bool {
		return verdict.Access == logv1.PortAccess_PORT_ACCESS_OPEN && (verdict.Ports.Address == "" || isOwn(verdict.Ports))
	})
	return !admitsSome || slices.ContainsFunc(blocked, isOwn) || len(followedPorts(latest, floating)) > 0
}

func hasAllPorts(list []*blixardv1.PortForward, wanted ...*blixardv1.PortForward) bool {
	for _, ports := range wanted {
		if !slices.ContainsFunc(list, func(other *blixardv1.PortForward) bool { return logv1.Equal(other, ports) }) {
			return false
		}
	}
	return true
}
