package rehearse

import (
	"slices"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
)

// Summary is the result of losing each node, one at a time. Each list has the names of the nodes
// whose loss has that effect. A loss that ends the quorum is only in NoQuorum.
type Summary struct {
	NoQuorum []string
	// NoHost: a VM finds no host. Waits: a VM is down for another reason.
	NoHost, Waits []string
	// NoAddress: a floating address finds no host.
	NoAddress []string
	// Awaited has the nodes that do not respond now, and for which a VM is down already.
	Awaited []string
	// MostDown is the largest number of VMs that are down after one loss with a quorum.
	MostDown int
	// HasPolicyWaits is set if a VM waits for its host because its spec asks for that.
	HasPolicyWaits bool
}

// Survey rehearses the loss of each node of a frozen state.
func Survey(frozen *cluster.State) (s Summary) {
	b := NewBaseline(frozen)
	for n := range frozen.Nodes {
		l := b.Lose(n)
		if !record.Responds(n) {
			if slices.ContainsFunc(l.VMs, VM.IsDown) {
				s.Awaited = append(s.Awaited, n.Name)
			}
			continue
		}
		if !l.Quorum {
			s.NoQuorum = append(s.NoQuorum, n.Name)
			continue
		}

		s.HasPolicyWaits = s.HasPolicyWaits || slices.ContainsFunc(l.VMs, func(vm VM) bool { return vm.Fate == Waits && vm.Reason == Policy })
		down := slices.DeleteFunc(l.VMs, func(vm VM) bool { return !vm.IsDown() })
		s.MostDown = max(s.MostDown, len(down))
		if slices.ContainsFunc(down, func(vm VM) bool { return vm.Fate == NoHost }) {
			s.NoHost = append(s.NoHost, n.Name)
		}
		if slices.ContainsFunc(down, func(vm VM) bool { return vm.Fate == Waits }) {
			s.Waits = append(s.Waits, n.Name)
		}
		if l.LosesAddress() {
			s.NoAddress = append(s.NoAddress, n.Name)
		}
	}
	return s
}
