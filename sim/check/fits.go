package check

import (
	"slices"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/check/fit"
)

// fitsNowhere reports whether no usable host has enough free resources for a VM, by a simple sum. If
// now is set, a host also needs an active epoch.
func (w *env) fitsNowhere(v *cluster.State, vm *logv1.VM, now bool) bool {
	if now && v.Meta().Unsettled && (slices.ContainsFunc(vm.Attachments, fit.IsBridged) || w.Backup.VMByUID(vm.Uid) != nil) {
		return true
	}
	if staysOnHost(vm) && w.disks.lacksDisk(w, vm) && vm.GetStatus().GetReason() == "DiskMissing" {
		return true // its owner is to decide
	}
	ok, vcpus, memory := true, vm.Spec.Vcpus, vm.Spec.MemoryMiB()
	disk, only := max(reservedDisk(vm.Spec, v.Settings()), plainDiskMiB(vm.Spec)), [][]uint64(nil)
	for _, m := range vm.Spec.Volumes {
		switch vol := v.Volume(m.Volume); vol.GetNodeId() {
		case 0:
			disk += fit.ReservedMiB(vol, vol.GetSpec().GetSizeMib())
		default:
			hosts := hostsOf(v, vm, vol)
			if now && len(hosts) > 1 && vol.Status.Phase == logv1.VolumePhase_VOLUME_PHASE_FAILED { // convergence requires an end of the failure
				hosts = slices.DeleteFunc(hosts, func(id uint64) bool { return id == vol.NodeId })
			}
			only = append(only, hosts)
		}
	}
	for _, d := range vm.Disks {
		if (d.TakeOver != "" || (d.Made || d.Awaited) && staysOnHost(vm)) && v.Node(d.NodeId) != nil {
			only = append(only, []uint64{d.NodeId})
		}
	}
	if vm.Runner == nil {
		for _, g := range slices.Backward(v.History(vm.Name)) {
			if g.Runner != nil { // this spec runs until the newest is built
				vcpus, memory = max(vcpus, g.Spec.Vcpus), max(memory, g.Spec.MemoryMiB())
				break
			}
		}
	}
	v.Nodes(func(n *logv1.Node) bool {
		c, a := n.GetHost().GetFacts().GetCapacity(), n.GetHost().GetAllocated()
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
			(len(vm.Spec.AttachedShares()) == 0 || w.ByID(n.Id).CanServeShares(vm.Spec.AttachedShares()))
		ok = ok && !fits
		return true
	})
	return ok
}
