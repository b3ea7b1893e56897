package cluster

import (
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// recordDiskHang adds an event when the disk of a host stops responding, and when it responds again. The caller must
// store the modified node.
func (tx *tx) recordDiskHang(node *logv1.Node, facts *logv1.HostFacts) {
	if facts.GetDiskHangs() == node.Host.Facts.GetDiskHangs() {
		return
	}

	node.Host.LivenessRevision = tx.index // WithDerivedStatus depends on the fact
	if facts.GetDiskHangs() {
		tx.addEvent(vocab.EventHostDiskHung, "", node.Name, text.NodeDiskHangs.With())
	} else {
		tx.addEvent(vocab.EventHostDiskResponds, "", node.Name, text.NodeDiskResponds.With())
	}
}

// showDiskHang returns a VM with the reason why it may not work, although it runs or starts on a host that responds.
func showDiskHang(vm *logv1.VM, host *logv1.Node) *logv1.VM {
	if !host.GetHost().GetFacts().GetDiskHangs() {
		return vm
	}

	switch vm.GetStatus().GetPhase() {
	case logv1.Phase_PHASE_STARTING, logv1.Phase_PHASE_RUNNING, logv1.Phase_PHASE_STOPPING:
		vm = clone(vm)
		vm.Status.Reason = string(vocab.DiskHung)
		vm.Status.Message = text.NodeDiskHangs.With()
	}
	return vm
}

// mustAbandon reports whether the request to abandon a VM is due. The VM may be nil.
func (s *State) mustAbandon(vm *logv1.VM) bool {
	placed := vm.GetPlacement()
	if placed == nil {
		return false
	}

	hasRemovalRequest := placed.Abandoned || placed.UnlessRun || vm.Deleting
	if hasRemovalRequest {
		return false
	}

	// Only a fence releases a VM from a host that does not respond.
	if isUnresponsive(s.Node(placed.NodeId)) {
		return false
	}
	return s.copyView().MustAbandon(vm)
}

// abandon tells the host of a VM to kill it, so that the VM starts beside a copy. vm and host must be copies.
func (tx *tx) abandon(vm *logv1.VM, host *logv1.Node) {
	placed := vm.Placement
	placed.Leaving = true
	placed.Evacuated = true
	placed.Abandoned = true
	placed.Held = false

	tx.putRecord(vmKey(vm.Name), vm)
	tx.addEvent(vocab.EventVMMoving, vm.Name, host.Name, text.LeavesFailedDisk.With())
}

// couldRun reports whether a host could run a placed VM now, if the VM had lost its own.
func (s *State) couldRun(vm *logv1.VM, host *logv1.Node) bool {
	return s.fitsNode(s.needAfterLoss(vm), host)
}

// needAfterLoss returns the requirements that a placed VM would have for a new host.
func (s *State) needAfterLoss(vm *logv1.VM) schedule.Requirements {
	released := logv1.Shallow(vm)
	released.Placement = nil
	released.HostLoss = &logv1.HostLoss{}
	return s.vmNeed(released)
}
