package check

import (
	"fmt"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
)

// checkQuorum checks liveness while only a quorum is healed. A write must succeed within
// writeTimeLimit. Within convergenceLimit, every VM must run, fit on no host, or be reported as
// stuck on a broken machine.
//
// The broken machines don't respond at all: they are off, partitioned or paused. Nothing is
// guaranteed for permanent partial failures, such as a host that sends but doesn't receive.
func (w *env) checkQuorum() {
	w.checks["quorum"]++
	if !w.checkWrite("quorum") {
		return
	}
	w.awaitConvergence("a quorum is enough", "healing all but "+world.NamesOf(w.StillBroken))
}

// brokenHostMismatch describes what is wrong with a VM on a machine that stays broken, or returns
// "".
func (w *env) brokenHostMismatch(state *cluster.State, vm *logv1.VM, machine *world.Machine) string {
	status := state.WithDerivedStatus(vm).GetStatus()
	isShownAsDown := isOneOf(status.GetPhase(),
		logv1.Phase_PHASE_UNREACHABLE, logv1.Phase_PHASE_STOPPED, logv1.Phase_PHASE_FAILED, logv1.Phase_PHASE_DELETING)
	showsShutdown := status.GetPhase() == logv1.Phase_PHASE_PENDING && vocab.ReasonOf(status) == vocab.HostShutdown
	isShutDown := showsShutdown && state.Node(machine.ID).Host.Shutdown.GetComplete()
	if !isShownAsDown && !isShutDown {
		return fmt.Sprintf("is said to be %s on %s, which is broken", status.GetPhase(), machine.Name)
	}

	if vm.Placement.Lease != logv1.LeaseClass_LEASE_CLASS_SHORT {
		return w.stayingMismatch(vm, state.Node(machine.ID))
	}

	// Without a reason, the leader leaves a suspended VM where it is.
	node := state.Node(machine.ID)
	shouldRun := vm.Run && !record.HasFinished(vm)
	isToLeave := vm.Placement.Leaving || node.Drain != nil
	mustLeave := vm.Placement.Leaving || (node.Drain != nil && !node.Drain.LiveOnly)
	switch {
	case !hasActiveEpoch(node):
		return fmt.Sprintf("is kept on %s, which is broken, though its lease has ended", machine.Name)
	case node.Lost:
		return fmt.Sprintf("waits for the fence of %s, which was removed as lost", machine.Name)
	case vm.Deleting, !shouldRun && !vm.Deallocated:
		return fmt.Sprintf("is to end, and waits for the fence of %s", machine.Name)
	case !shouldRun && isToLeave:
		return fmt.Sprintf("has ended, is to leave, and waits for the fence of %s", machine.Name)
	// A fence would end a one-off, which otherwise can continue when its host returns.
	case shouldRun && (!vm.Spec.OneOff || mustLeave) && !w.fitsNowhere(state, vm, rightNow):
		return fmt.Sprintf("could start elsewhere, and waits for the fence of %s", machine.Name)
	}
	return ""
}

// stayingMismatch is brokenHostMismatch for a VM with the long lease, or with none.
func (w *env) stayingMismatch(vm *logv1.VM, node *logv1.Node) string {
	if record.EnforcedLease(vm, node) == logv1.LeaseClass_LEASE_CLASS_NONE {
		w.Excuse(exemption.VMWithoutLeaseStays)
		return ""
	}
	if node.Lost || vm.Deleting {
		return fmt.Sprintf("is to be released, and waits for the long fence of %s", node.Name)
	}

	w.Excuse(exemption.VMWithDataStays)
	return ""
}
