package cluster

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// A VM may fail to start because of its host: the disk is full, a port is taken, a program is
// missing. So a VM that has never run on its host is tried on another one:
//
//	placed ──► has failed startTries times ──► leaving ──► placed on a host that was not tried
//	              ▲                               │
//	              └── it runs after all ──────────┘
//
// The VM's disks are deleted, because no guest has written to them. Whether that is still true is
// decided on the host, when it takes the order (Assignment.unless_run): an attempt may have
// succeeded in the meantime. A VM that fails on all hosts stays on the last one, and so does one that
// its restart policy leaves down.

const (
	// startTries is how often a VM fails on a host before it is tried elsewhere.
	startTries = 2
	// retryHostAfter is how long a host on which a VM did not start is avoided, in nanoseconds.
	retryHostAfter = 600e9
)

// handleStartFailure orders a VM that repeatedly failed to start to leave its host, if an untried
// host fits. The order is withdrawn if the VM has started after all. The caller must store the
// modified n, vm and st.
func (tx *tx) handleStartFailure(n *logv1.Node, vm *logv1.VM, o *logv1.Observation, st *logv1.VMStatus) {
	p := vm.Placement
	if o.AssignmentRevision < vm.AssignmentRevision {
		return
	}
	if p.Leaving && p.UnlessRun && !o.NeverRun {
		p.Leaving = false
		p.UnlessRun = false
		vm.AssignmentRevision = tx.index
		n.Host.Revision = tx.index
		return
	}

	keepsFailing := o.NeverRun && o.Phase == logv1.Phase_PHASE_FAILED && o.Failures >= startTries
	if !keepsFailing || !vm.Run || isBeingRemoved(vm) {
		return
	}
	isMoving := n.Drain != nil || vm.GetMigration().GetOther() != nil || record.IsMigratingOffline(vm)
	if isMoving || p.Held || vm.Restore != nil {
		return
	}

	// A disk that is missing, or that was written before, is the VM's data: its owner decides.
	hasOnlyCopy := p.HasDisks && slices.ContainsFunc(tx.disksOf(vm), isPlainDisk)
	if hasOnlyCopy || vocab.ReasonOf(o) == vocab.DiskMissing || len(tx.MissingDisks(vm)) > 0 {
		return
	}

	need := tx.vmNeed(vm)
	tried := append(tx.failedHosts(vm), n.Id)
	untried := func(yield func(*schedule.Host) bool) {
		for h := range tx.emptiestFirst(need) {
			if !slices.Contains(tried, h.ID) && !yield(h) {
				return
			}
		}
	}
	if _, _, ok := schedule.Choose(untried, need); !ok {
		return
	}

	why := o.Reason + ": " + record.FirstLine(o.Message)
	vm.StartFailures = slices.DeleteFunc(vm.StartFailures, func(f *logv1.StartFailure) bool { return f.NodeId == n.Id })
	vm.StartFailures = append(vm.StartFailures, &logv1.StartFailure{NodeId: n.Id, Node: n.Name, Message: why, LoggedTime: tx.meta.LoggedTime})
	if k := len(vm.StartFailures); k > tx.retention.StartFailures {
		vm.StartFailures = vm.StartFailures[k-tx.retention.StartFailures:]
	}

	p.Leaving = true
	p.UnlessRun = true
	vm.AssignmentRevision = tx.index
	n.Host.Revision = tx.index
	st.Phase = logv1.Phase_PHASE_PENDING
	st.Reason = string(vocab.NotStarted)
	st.Message = text.DidNotStartOn.With(n.Name, why)
	tx.addEvent(vocab.EventVMNotStarted, vm.Name, n.Name, text.TriedElsewhereBecause.With(why))
}

// needsHostToLeave reports whether a VM may leave only when its host confirms that it has never run.
// A fence is not enough, because the VM may have started and written data.
func needsHostToLeave(vm *logv1.VM) bool {
	return vm.Placement.UnlessRun && !vm.Deleting && record.WaitsForHost(vm)
}

// failedHosts returns the hosts on which a VM did not start lately.
func (s *State) failedHosts(vm *logv1.VM) (list []uint64) {
	for _, f := range vm.StartFailures {
		if s.meta.LoggedTime < f.LoggedTime+retryHostAfter {
			list = append(list, f.NodeId)
		}
	}
	return list
}

// whyAvoided returns why a host is avoided for a VM; "" for one that is not.
func (s *State) whyAvoided(vm *logv1.VM, node uint64) string {
	for _, f := range vm.StartFailures {
		if f.NodeId == node && s.meta.LoggedTime < f.LoggedTime+retryHostAfter {
			return fmt.Sprintf("did not start the VM (%s)", f.Message)
		}
	}
	return ""
}

// lossOf returns the loss of the host that a VM is placed on; nil if the host is not lost.
func lossOf(vm *logv1.VM, n *logv1.Node) *logv1.HostLoss {
	if !vm.Run || record.HasFinished(vm) || n.Host.EpochState == logv1.EpochState_EPOCH_STATE_ACTIVE {
		return nil
	}
	return &logv1.HostLoss{Node: n.Name, Time: n.Host.SilentSince}
}
