package cluster

import (
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// recordDiskHang adds an event when the disk of a host stops responding, and when it responds again. The caller must
// store the modified n.
func (tx *tx) recordDiskHang(n *logv1.Node, facts *logv1.HostFacts) {
	if facts.GetDiskHangs() == n.Host.Facts.GetDiskHangs() {
		return
	}

	n.Host.HeardRevision = tx.index // Shown depends on the fact
	if facts.GetDiskHangs() {
		tx.addEvent(vocab.EventHostDiskHung, "", n.Name, text.NodeDiskHangs.With())
	} else {
		tx.addEvent(vocab.EventHostDiskResponds, "", n.Name, text.NodeDiskResponds.With())
	}
}

// showDiskHang returns a VM with the reason why it may not work, although it runs or starts on a host that responds.
func showDiskHang(vm *logv1.VM, host *logv1.Node) *logv1.VM {
	phase := vm.GetStatus().GetPhase()
	isActive := phase == logv1.Phase_PHASE_RUNNING || phase == logv1.Phase_PHASE_STARTING || phase == logv1.Phase_PHASE_STOPPING
	if !isActive || !host.GetHost().GetFacts().GetDiskHangs() {
		return vm
	}

	vm = clone(vm)
	vm.Status.Reason = string(vocab.DiskHung)
	vm.Status.Message = text.NodeDiskHangs.With()
	return vm
}

// mustAbandon reports whether the order to abandon a VM is due. The VM may be nil.
func (s *State) mustAbandon(vm *logv1.VM) bool {
	p := vm.GetPlacement()
	if p == nil || p.Abandoned || p.UnlessRun || vm.Deleting {
		return false
	}
	// Only a fence releases a VM from a host that does not respond.
	return !isUnresponsive(s.Node(p.NodeId)) && s.copySite().MustAbandon(vm)
}

// abandon orders the host of a VM to kill it, so that the VM starts beside a copy. vm and host must be copies.
func (tx *tx) abandon(vm *logv1.VM, host *logv1.Node) {
	p := vm.Placement
	p.Leaving = true
	p.Evacuated = true
	p.Abandoned = true
	p.Held = false
	tx.putAssignment(vm, host)
	tx.addEvent(vocab.EventVMMoving, vm.Name, host.Name, text.LeavesFailedDisk.With())
}

// couldRun reports whether a host could run a placed VM now, if the VM had lost its own.
func (s *State) couldRun(vm *logv1.VM, host *logv1.Node) bool {
	released := logv1.Shallow(vm)
	released.Placement = nil
	released.HostLoss = &logv1.HostLoss{}
	return s.fitsNode(s.vmNeed(released), host)
}
