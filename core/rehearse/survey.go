package rehearse

import (
	"slices"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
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

	// displaced has the VMs that get no host, or one without their system, only because of other VMs. The key is the name.
	displaced map[string]VM
}

// HostLossRisk is the forecast for one VM: that of the state for the VM alone, or else what the other VMs of its host
// would leave to it. survey returns a summary of this state or of an earlier one, and is called only if that matters.
func HostLossRisk(view *cluster.State, vm *logv1.VM, survey func() Summary) copies.Risk {
	if risk := view.HostLossRisk(vm); risk != "" || !view.ExpectsFailover(vm) {
		return risk
	}

	rehearsed := survey().displaced[vm.Name]
	if rehearsed.From != vm.Placement.Node { // the VM has moved since, or finds a host
		return ""
	}
	return copies.Risk(rehearsed.Reason)
}

// Survey rehearses the loss of each node of a frozen state.
func Survey(frozen *cluster.State) (s Summary) {
	s.displaced = map[string]VM{}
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
			s.addDisplaced(frozen, loss)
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

// addDisplaced leaves out the risks that a VM has alone, because a later state shows sooner that those have ended.
func (s *Summary) addDisplaced(frozen *cluster.State, loss *Loss) {
	for _, vm := range loss.VMs {
		mayBeDisplaced := vm.Reason == NoHostFits || vm.Reason == NoSystem
		if mayBeDisplaced && frozen.HostLossRisk(frozen.VM(vm.Name)) == "" {
			s.displaced[vm.Name] = vm
		}
	}
}
