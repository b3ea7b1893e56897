package cluster

import (
	"fmt"
	"math"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// A host that is cut off can't report that it has suspended its VMs, so the cluster derives that from its silence.
// The machine may also be off, and each sentence here allows for that. The host reports a suspension after its end.

// Suspends reports whether the end of its lease suspends the instance of a placed VM. An instance keeps the
// on_lease_end with which it was started.
func (s *State) Suspends(vm *logv1.VM) bool {
	return record.Suspends(s.startedSpec(vm), s.Node(vm.Placement.NodeId).GetHost().GetFacts())
}

// startedSpec returns the spec with which a VM was last started, or the newest one if that is unknown.
func (s *State) startedSpec(vm *logv1.VM) *blixardv1.VMSpec {
	started := vm.GetStatus().GetSpecGeneration()
	if started == vm.SpecGeneration {
		return vm.Spec
	}
	return s.specOfGeneration(vm, started)
}

// maySuspend reports whether a VM has an instance on a suspect host, which is suspended at the end of its lease and may continue later.
func (s *State) maySuspend(vm *logv1.VM, node *logv1.Node) bool {
	host := node.Host
	mayRenew := host.EpochState == logv1.EpochState_EPOCH_STATE_ACTIVE && !node.Lost
	if !host.Suspect || !mayRenew || host.Shutdown.GetComplete() {
		return false
	}
	if vm.Deleting || vm.Placement.Lease == logv1.LeaseClass_LEASE_CLASS_NONE {
		return false
	}

	switch vm.GetStatus().GetPhase() {
	case logv1.Phase_PHASE_STARTING, logv1.Phase_PHASE_RUNNING, logv1.Phase_PHASE_PAUSED, logv1.Phase_PHASE_STOPPING:
		return s.Suspends(vm)
	}
	return false
}

// isShownSuspended reports whether a VM has the reason Suspended. The state has no clock, so a VM that runs for
// long after its host has become suspect is only shown as unreachable. That includes the VMs of a host that restarts.
func (s *State) isShownSuspended(vm *logv1.VM, node *logv1.Node) bool {
	hasShortLease := vm.Placement.Lease == logv1.LeaseClass_LEASE_CLASS_SHORT
	return hasShortLease && vm.Placement.LeaseMs < record.RestartLeaseMs && s.maySuspend(vm, node)
}

// showSuspended is WithDerivedStatus for a VM with isShownSuspended.
func (s *State) showSuspended(vm *logv1.VM, node *logv1.Node) *logv1.VM {
	vm = clone(vm)
	vm.Status.Phase = logv1.Phase_PHASE_UNREACHABLE
	vm.Status.Reason = string(vocab.Suspended)
	vm.Status.Message = describeSuspectHost(node) + "; " + describeLeaseEnd(vm, node)
	return vm
}

// describeSuspectHost returns why a host renews no lease.
func describeSuspectHost(node *logv1.Node) string {
	if node.Host.Lapsed {
		return fmt.Sprintf("the host %s responds, but the answers of the servers do not reach it", node.Name)
	}
	return text.HostSilent.With(node.Name, record.DescribeSilence(node))
}

// describeLeaseEnd returns from when a VM with maySuspend is suspended.
func describeLeaseEnd(vm *logv1.VM, node *logv1.Node) string {
	lease := text.Millis(vm.Placement.LeaseMs)
	silentSince := node.Host.SilentSince
	if silentSince == nil { // the host responds, so its machine is on
		return fmt.Sprintf("the VM is suspended from the end of its lease of %s", lease)
	}

	end := &timestamppb.Timestamp{Seconds: silentSince.Seconds + int64(lease/1000)}
	return fmt.Sprintf("if the machine is still on, the VM is suspended from the end of its lease of %s, %s",
		lease, text.AboutTime.With(record.DescribeTime(end)))
}

// addEventsOfSuspectVMs adds the events of the VMs on a host that has just become suspect. A fence adds others, but may never come.
func (tx *tx) addEventsOfSuspectVMs(node *logv1.Node) {
	for _, vm := range tx.placedOn(node.Id) {
		if !record.IsMigrationStandbyOn(vm, node.Id) {
			// The fence needs the suspicion, so a bug for one VM must not discard it.
			tx.runTask(task{kind: EventsTask, vm: vm.Name}, func() { tx.addEventOfSuspectVM(vm, node) })
		}
	}
}

func (tx *tx) addEventOfSuspectVM(vm *logv1.VM, node *logv1.Node) {
	isSilent := !node.Host.Lapsed && !node.Host.Shutdown.GetComplete()
	shouldRun := vm.Run && !record.HasFinished(vm)
	switch {
	case tx.isShownSuspended(vm, node):
		tx.addEvent(vocab.EventVMSuspended, vm.Name, node.Name, text.VMSuspended.With())
	case isSilent && shouldRun && record.WaitsForHost(vm):
		tx.addEvent(vocab.EventVMUnreachable, vm.Name, node.Name, text.VMUnreachable.With())
	}
}

// recordContinuation adds an event when a host reports that a suspension of an instance has ended.
func (tx *tx) recordContinuation(node *logv1.Node, vm *logv1.VM, observed *logv1.Observation) {
	var known uint32
	if vm.GetStatus().GetAttempt() == observed.Attempt {
		known = vm.GetStatus().GetSuspensions().GetCount()
	}

	if observed.Suspensions.GetCount() > known {
		tx.addEvent(vocab.EventVMContinued, vm.Name, node.Name, text.VMContinued.With(asMillis(observed.Suspensions.LastMs)))
	}
}

// describeSuspensions returns how often the instance of a VM was suspended, or "".
func describeSuspensions(vm *logv1.VM) string {
	suspensions := vm.GetStatus().GetSuspensions()
	switch suspensions.GetCount() {
	case 0:
		return ""
	case 1:
		return fmt.Sprintf("the VM was suspended for %s, because its host had no lease", asMillis(suspensions.LastMs))
	}
	return fmt.Sprintf("the VM was suspended %d times, for at most %s, because its host had no lease", suspensions.Count, asMillis(suspensions.LongestMs))
}

func asMillis(ms uint64) text.Millis { return text.Millis(min(ms, math.MaxUint32)) }
