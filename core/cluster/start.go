package cluster

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
)

// A VM may fail to start because of its host: the disk is full, a port is taken, a program is
// missing. So a VM that has never run on its host is tried on another one:
//
//	placed ──► has failed startTries times ──► leaving ──► placed on a host that was not tried
//	              ▲                               │
//	              └── it runs after all ──────────┘
//
// The VM's disks are deleted, because no guest has written to them. Whether that is still true is
// decided on the host, when it takes the request (Assignment.unless_run): an attempt may have
// succeeded in the meantime. A VM that fails on all hosts, or has lately left Limits.StartFailures of them,
// stays on the last one. So does a VM that its restart policy leaves down.

const (
	// startTries is how often a VM fails on a host before it is tried elsewhere.
	startTries = 2
	// retryHostAfter is how long a host on which a VM did not start is avoided, in nanoseconds.
	retryHostAfter = 600e9
)

// handleStartFailure tells a VM that repeatedly failed to start to leave its host, if an untried
// host fits. The request is withdrawn if the VM has started after all. The caller must store the
// modified vm and status.
func (tx *tx) handleStartFailure(node *logv1.Node, vm *logv1.VM, observed *logv1.Observation, status *logv1.VMStatus) {
	// A report about an older assignment does not show what the host did with the newest request.
	if observed.AssignmentRevision < vm.AssignmentRevision {
		return
	}

	// The guest has run before the host took the request, so its disks may have data now.
	placed := vm.Placement
	shouldLeave := placed.Leaving && placed.UnlessRun
	if shouldLeave && !observed.NeverRun {
		placed.Leaving = false
		placed.UnlessRun = false
		return
	}

	keepsFailing := observed.NeverRun && observed.Phase == logv1.Phase_PHASE_FAILED && observed.Failures >= startTries
	if !keepsFailing {
		return
	}
	if !tx.mayTryOtherHost(node, vm, observed) {
		return
	}
	if !tx.fitsUntriedHost(vm, node.Id) {
		return
	}

	why := observed.Reason + ": " + record.FirstLine(observed.Message)
	tx.recordStartFailure(vm, node, why)

	placed.Leaving = true
	placed.UnlessRun = true

	status.Phase = logv1.Phase_PHASE_PENDING
	status.Reason = string(vocab.NotStarted)
	status.Message = text.DidNotStartOn.With(node.Name, why)
	tx.addEvent(vocab.EventVMNotStarted, vm.Name, node.Name, text.TriedElsewhereBecause.With(why))
}

// mayTryOtherHost reports whether a VM that does not start on its host may leave it, and lose its disks there.
func (s *State) mayTryOtherHost(node *logv1.Node, vm *logv1.VM, observed *logv1.Observation) bool {
	if !vm.Run || isBeingRemoved(vm) {
		return false
	}

	// A further failure would displace a recent one. That host would count as untried, and so the search would never end.
	if len(s.failedHosts(vm)) >= s.retention.StartFailures {
		return false
	}

	// A drain or a migration decides where the VM goes.
	isMoving := node.Drain != nil || vm.GetMigration().GetOther() != nil || record.IsMigratingOffline(vm)
	if isMoving || vm.Placement.Held {
		return false
	}

	// Another host would not see the original, and would start the VM beside it.
	if vocab.ReasonOf(observed) == vocab.OriginalOn {
		return false
	}

	// Only this host has the files of the snapshot.
	if vm.Restore != nil {
		return false
	}

	// A disk that was written before, or that is missing, is the VM's data: its owner decides.
	mayHaveData := vm.Placement.HasDisks || len(bootspec.Imports(vm.Spec)) > 0
	hasOnlyCopy := mayHaveData && slices.ContainsFunc(s.disksOf(vm), isPlainDisk)
	if hasOnlyCopy {
		return false
	}
	lacksDisk := vocab.ReasonOf(observed) == vocab.DiskMissing || len(s.MissingDisks(vm)) > 0
	return !lacksDisk
}

// fitsUntriedHost reports whether a VM fits on a host other than its present one, on which it has not failed lately.
func (s *State) fitsUntriedHost(vm *logv1.VM, presentHost uint64) bool {
	need := s.vmNeed(withoutShareHost(vm))
	tried := append(s.failedHosts(vm), presentHost)

	untried := func(yield func(*schedule.Host) bool) {
		for host := range s.emptiestFirst(&need) {
			if slices.Contains(tried, host.ID) {
				continue
			}
			if !yield(host) {
				return
			}
		}
	}
	_, _, fits := schedule.Choose(untried, &need)
	return fits
}

// recordStartFailure adds a host to vm.StartFailures, which has each host once and keeps only the newest ones.
func (tx *tx) recordStartFailure(vm *logv1.VM, node *logv1.Node, why string) {
	isOnNode := func(failure *logv1.StartFailure) bool { return failure.NodeId == node.Id }
	vm.StartFailures = slices.DeleteFunc(vm.StartFailures, isOnNode)
	vm.StartFailures = append(vm.StartFailures, &logv1.StartFailure{
		NodeId:     node.Id,
		Node:       node.Name,
		Message:    why,
		LoggedTime: tx.meta.LoggedTime,
	})

	excess := len(vm.StartFailures) - tx.retention.StartFailures
	if excess > 0 {
		vm.StartFailures = vm.StartFailures[excess:]
	}
}

// needsHostToLeave reports whether a VM may leave only when its host confirms that it has never run.
// A fence is not enough, because the VM may have started and written data.
func needsHostToLeave(vm *logv1.VM) bool {
	return vm.Placement.UnlessRun && !vm.Deleting && record.WaitsForHost(vm)
}

// isRecentStartFailure reports whether the host of a failure is still avoided.
func (s *State) isRecentStartFailure(failure *logv1.StartFailure) bool {
	return s.meta.LoggedTime < failure.LoggedTime+retryHostAfter
}

// failedHosts returns the hosts on which a VM did not start lately.
func (s *State) failedHosts(vm *logv1.VM) (list []uint64) {
	for _, failure := range vm.StartFailures {
		if s.isRecentStartFailure(failure) {
			list = append(list, failure.NodeId)
		}
	}
	return list
}

// whyAvoided returns why a host is avoided for a VM; "" for one that is not.
func (s *State) whyAvoided(vm *logv1.VM, node uint64) string {
	for _, failure := range vm.StartFailures {
		if failure.NodeId == node && s.isRecentStartFailure(failure) {
			return fmt.Sprintf("did not start the VM (%s)", failure.Message)
		}
	}
	return ""
}

// lossOf returns the loss of the host that a VM is placed on; nil if the host is not lost.
func lossOf(vm *logv1.VM, node *logv1.Node) *logv1.HostLoss {
	shouldRun := vm.Run && !record.HasFinished(vm)
	if !shouldRun || node.Host.EpochState == logv1.EpochState_EPOCH_STATE_ACTIVE {
		return nil
	}
	return &logv1.HostLoss{Node: node.Name, Time: node.Host.SilentSince}
}
