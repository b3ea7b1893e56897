package check

import (
	"slices"
	"time"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// PlacedPromptly is the promise against missed wake-ups.
const PlacedPromptly = "work does not wait for an unrelated event"

// promptChecker finds VMs that wait although a host could take them. The checker judges single entries, so it also
// works while faults overlap.
type promptChecker struct{ checkedAt int64 }

func (ck *promptChecker) subscribe(w *env) {
	on(w, func(e world.EntryApplied) {
		if e.State.Revision() != w.Newest.Index {
			return
		}
		checkPromptEvacuation(w.World, e.State)

		isDue := w.Now-ck.checkedAt > int64(time.Second)
		if isDue && checkPrompt(w.World, e.State) {
			ck.checkedAt = w.Now
			w.checks["prompt"]++
		}
	})
}

// checkPrompt applies an unrelated request to a copy of the newest state s. The request must not place or move a VM.
// checkPrompt reports whether any work was waiting.
func checkPrompt(w *world.World, s *cluster.State) bool {
	n, isDraining, node := &w.Newest, false, ""
	for o := range s.Nodes {
		isDraining, node = isDraining || o.Drain != nil && !o.Drain.Done, o.Name
	}
	if n.Meta.PlaceMore || n.Meta.DrainMore || len(n.Waiting) == 0 && !isDraining {
		return false
	}
	fork, index := s.Freeze(), n.Index
	if op := s.DueRepairs(n.Meta.LoggedTime); op != nil { // the leader proposes them within a second
		index++
		fork.Apply(index, n.Meta.AppliedTerm, &logv1.Command{Op: &logv1.Command_RepairCopies{RepairCopies: op}})
		if fork.Meta().PlaceMore || fork.Meta().DrainMore || fork.DueRepairs(n.Meta.LoggedTime) != nil {
			return false
		}
	}
	fork.Apply(index+1, n.Meta.AppliedTerm, client.NewOperation(&logv1.TagOnlyOp{Kind: logv1.Kind_KIND_NODE, Name: node}).Command)
	fork.Events(index, func(e *logv1.Event) bool {
		w.FailRun(PlacedPromptly, "index %d: only a change of a label leads to %s of %s on %s: %s", n.Index, e.Type, e.Vm, e.Node, text.Sentence(e.Message))
		return false
	})
	return true
}

// checkPromptEvacuation checks that no VM without data stays down on a host that shuts down, if another host has room.
// A new VM with the same spec, in a copy of the newest state s, shows whether one has.
func checkPromptEvacuation(w *world.World, s *cluster.State) {
	n := &w.Newest
	for _, c := range n.ChangedVMs {
		vm := c.New
		if !isStranded(n, vm) || n.Meta.PlaceMore || n.Meta.DrainMore || n.Meta.Unsettled || len(n.Waiting) > 0 ||
			slices.ContainsFunc(world.SortedValues(n.VMs), func(o *logv1.VM) bool { return o.Placement.GetLeaving() }) { // those VMs have the first claim
			continue
		}
		if slices.ContainsFunc(world.SortedValues(n.Nodes), func(o *logv1.Node) bool { return len(o.Host.GetNetwork().GetUnreachablePeers()) > 0 }) {
			return // the new VM would count the old one among the VMs that it can reach
		}
		fork := s.Freeze()
		fork.Apply(n.Index+1, n.Meta.AppliedTerm, client.NewOperation(&logv1.CreateVMOp{Name: "twin", Spec: vm.Spec}).Command)
		if p := fork.VM("twin").GetPlacement(); p != nil && p.NodeId != vm.Placement.NodeId {
			w.FailRun(PlacedPromptly, "index %d: %s stays on %s, which shuts down, and %s has room for it", n.Index, vm.Name, vm.Placement.Node, p.Node)
		}
	}
}

// isStranded reports whether a shutdown has stopped a VM that any host could start. The VM may be nil.
func isStranded(n *newest.State, vm *logv1.VM) bool {
	if vm.GetPlacement() == nil || vm.Status.Reason != "HostShutdown" || vm.Status.Phase != logv1.Phase_PHASE_PENDING {
		return false
	}
	host, spec := n.Nodes[vm.Placement.NodeId], vm.Spec
	hasData := spec.GetBoot() == nil || world.HasWritableDisks(spec) || len(vm.Disks)+len(vm.Volumes)+len(spec.Shares) > 0
	return host.Host.Shutdown != nil && fit.Responds(host) && vm.Run && !hasData && spec.OnHostLoss != blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT &&
		vm.Restore == nil && vm.Migration.GetOther() == nil && len(vm.StartFailures) == 0
}
