package cluster

import (
	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// otherReplicas returns the other VMs of a VM's service, as Shown does.
func (s *State) otherReplicas(vm *logv1.VM) (list []*logv1.VM) {
	for _, name := range s.addresses.Replicas(vm.Spec.GetService()) {
		if name != vm.Name {
			list = append(list, s.Shown(s.VM(name)))
		}
	}
	return list
}

func (s *State) replicaPlaces(vm *logv1.VM) []schedule.Replica {
	return network.ReplicaPlaces(s.otherReplicas(vm), func(id uint64) map[string]string { return placement.HostLabels(s.Node(id)) })
}

// prepareLeave reports whether a drain may now stop a VM that is to run on another host.
func (tx *tx) prepareLeave(vm *logv1.VM, r *room) bool {
	relief := network.ReliefFor(vm, tx.otherReplicas(vm))
	if relief.Await != "" {
		return false
	}
	if fits := r.claimHost(vm) != nil; !fits || relief.StandIn == nil {
		return fits || relief.Relieved
	}
	if tx.cmd.GetPlace() == nil || tx.subjectVM != nil { // a uid needs an entry of its own, which the leader proposes
		tx.retryPending()
		return false
	}
	standIn := tx.createVM(relief.StandIn).GetVm()
	if standIn != nil {
		standIn = copyVM(standIn)
		standIn.StandInFor = vm.Name
		tx.putRecord(vmKey(standIn.Name), standIn)
		tx.addEvent("VMStandsIn", standIn.Name, standIn.Placement.GetNode(), text.VMStandsIn.With(vm.Name))
		tx.retryPending() // the room may count the stand-in twice
	}
	return standIn == nil
}

// deleteStandIns deletes the stand-ins that are no longer needed.
func (tx *tx) deleteStandIns() {
	for _, name := range tx.addresses.StandIns() {
		if of := tx.One(tx.VM(name).StandInFor); !network.NeedsStandIn(tx.VM(name), of.VM, of.Node) {
			tx.deleteVM(&logv1.DeleteVMOp{Name: name})
		}
	}
}
