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
	baseline := NewBaseline(frozen)
	for node := range frozen.Nodes {
		loss := baseline.Lose(node)
		switch {
		case !record.Responds(node):
			if slices.ContainsFunc(loss.VMs, VM.IsDown) {
				s.Awaited = append(s.Awaited, node.Name)
			}
		case !loss.Quorum:
			s.NoQuorum = append(s.NoQuorum, node.Name)
		default:
			s.add(node.Name, loss)
		}
	}
	return s
}

// add counts the loss of a responding node, after which the quorum remains.
func (s *Summary) add(node string, loss *Loss) {
	down := 0
	downWithFate := map[Fate]bool{}
	for _, vm := range loss.VMs {
		if vm.Fate == Waits && vm.Reason == Policy {
			s.HasPolicyWaits = true
		}
		if vm.IsDown() {
			down++
			downWithFate[vm.Fate] = true
		}
	}

	s.MostDown = max(s.MostDown, down)
	if downWithFate[NoHost] {
		s.NoHost = append(s.NoHost, node)
	}
	if downWithFate[Waits] {
		s.Waits = append(s.Waits, node)
	}
	if loss.LosesAddress() {
		s.NoAddress = append(s.NoAddress, node)
	}
}
