package check

import (
	"slices"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/check/fit"
)

// fitsNowhere reports whether no usable host has enough free resources for a VM, by a simple sum. If
// now is set, a host also needs an active epoch.
func (w *env) fitsNowhere(v *cluster.State, vm *logv1.VM, now bool) bool {
	if w.awaitsRestore(vm) {
		return true
	}
	if staysOnHost(vm) && w.waitsForData(vm) && vocab.ReasonOf(vm.GetStatus()) == vocab.DiskMissing {
		return true // its owner is to decide
	}
	ok := true
	vcpus := vm.Spec.Vcpus
	memory := vm.Spec.MemoryMiB()
	disk, only := volumeNeeds(v, vm, now)
	disk += readOnlyMiB(vm.Spec)
	if vm.Runner == nil {
		for _, g := range slices.Backward(v.History(vm.Name)) {
			if g.Runner != nil { // this spec runs until the newest is built
				vcpus = max(vcpus, g.Spec.Vcpus)
				memory = max(memory, g.Spec.MemoryMiB())
				break
			}
		}
	}
	v.Nodes(func(n *logv1.Node) bool {
		c := n.GetHost().GetFacts().GetCapacity()
		a := n.GetHost().GetAllocated()
		if vm.Restore != nil && vm.Restore.NodeId != n.Id {
			return true // the snapshot is on another host
		}
		if now && n.GetHost().GetFacts().GetDiskHangs() {
			return true
		}
		if n.Host == nil || n.Cordoned || n.Host.Suspect || slices.Contains(w.StillBroken, w.ByID(n.Id)) ||
			now && n.Host.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE {
			return true
		}
		fits := fit.HasFree(n, v.Settings(), vcpus, memory) && a.GetDiskMib()+disk <= c.GetDiskMib() &&
			!slices.ContainsFunc(only, func(ids []uint64) bool { return !slices.Contains(ids, n.Id) }) && fit.HasFreePortsAndDevices(v, n, vm) &&
			fit.HasLabels(n, vm) && fit.HasFeatures(n, vm) && !fit.MayBeCutOff(n, vm, v.Node) &&
			hasSharesOn(n, vm) && (len(vm.Spec.AttachedShares()) == 0 || w.ByID(n.Id).CanServeShares(vm.Spec.AttachedShares()))
		ok = ok && !fits
		return true
	})
	return ok
}

// volumeNeeds returns the space for the volumes that a VM's next host must create, and for each other volume the hosts that have it.
func volumeNeeds(state *cluster.State, vm *logv1.VM, now bool) (mib uint64, only [][]uint64) {
	for _, hold := range vm.Volumes {
		v := state.Volume(hold.Volume)
		if hold.Leaving {
			continue
		}

		awaitsTakeOver := v.TakeOver != "" && state.Node(v.NodeId) != nil
		isReplaceable := v.Owner != "" && vm.Spec.OnHostLoss == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE && !awaitsTakeOver
		if awaitsFirstUse(state.Meta(), vm, state.Node(v.NodeId), v) {
			isReplaceable = false
		}
		if v.NodeId == 0 || isReplaceable || v.Idle {
			mib += fit.ReservedMiB(v, v.Spec.SizeMib)
		}
		if v.NodeId == 0 || isReplaceable {
			continue
		}

		hosts := hostsOf(state, vm, v)
		if now && len(hosts) > 1 && v.Status.Phase == logv1.VolumePhase_VOLUME_PHASE_FAILED { // convergence requires an end of the failure
			hosts = slices.DeleteFunc(hosts, func(id uint64) bool { return id == v.NodeId })
		}
		only = append(only, hosts)
	}
	return mib, only
}
