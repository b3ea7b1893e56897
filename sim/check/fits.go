package check

import (
	"slices"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/world/exemption"
)

// A horizon says which hosts count when a checker looks for one that fits a VM.
type horizon int

const (
	// eventually also counts the hosts that still have to get an epoch, or whose disk hangs.
	eventually horizon = iota
	// rightNow counts only the hosts on which the leader can place a VM at once.
	rightNow
)

// vmNeeds is what the next host of a VM must have.
type vmNeeds struct {
	size    fit.Size
	diskMiB uint64
	// volumeHosts has, for each existing volume, the hosts that have it.
	volumeHosts [][]uint64
}

// fitsNowhere reports whether no usable host has enough free resources for a VM, by a simple sum.
func (w *env) fitsNowhere(state *cluster.State, vm *logv1.VM, when horizon) bool {
	if w.awaitsRestore(vm) {
		return true
	}
	if staysOnHost(vm) && w.waitsForData(vm) && vocab.ReasonOf(vm.GetStatus()) == vocab.DiskMissing {
		w.Excuse(exemption.MissingDisk)
		return true
	}

	needs := needsOf(state, vm, when)
	for node := range state.Nodes {
		isSnapshotElsewhere := vm.Restore != nil && vm.Restore.NodeId != node.Id
		if isSnapshotElsewhere || !w.isCandidate(node, when) {
			continue
		}
		if needs.areMetBy(node, state.Settings()) && w.suits(state, node, vm) {
			return false
		}
	}
	return true
}

// isCandidate reports whether a node may get new VMs.
func (w *env) isCandidate(node *logv1.Node, when horizon) bool {
	if node.Host == nil || node.Cordoned || node.Host.Suspect {
		return false
	}
	if w.isStillBroken(w.ByID(node.Id)) {
		return false
	}
	if when == rightNow {
		return hasActiveEpoch(node) && !node.Host.Facts.GetDiskHangs()
	}
	return true
}

// areMetBy reports whether a host has the volumes, and enough free CPUs, memory and disk space.
func (needs vmNeeds) areMetBy(node *logv1.Node, settings *logv1.Settings) bool {
	for _, hosts := range needs.volumeHosts {
		if !slices.Contains(hosts, node.Id) {
			return false
		}
	}

	hasDisk := node.Host.Allocated.GetDiskMib()+needs.diskMiB <= node.Host.Facts.GetCapacity().GetDiskMib()
	return hasDisk && fit.HasFree(node, settings, needs.size)
}

// suits reports whether a host has the ports, devices, labels, features, peers and shares that a VM needs.
func (w *env) suits(state *cluster.State, node *logv1.Node, vm *logv1.VM) bool {
	isEquipped := fit.HasFreePortsAndDevices(state, node, vm) && fit.HasLabels(node, vm) && fit.HasFeatures(node, vm)
	if !isEquipped || fit.MayBeCutOff(node, vm, state.Node) || !hasAllSharesOn(state, node, vm) {
		return false
	}
	return canServeSharesOf(w.ByID(node.Id), vm)
}

func needsOf(state *cluster.State, vm *logv1.VM, when horizon) vmNeeds {
	needs := vmNeeds{size: fit.SizeOf(vm.Spec), diskMiB: placedMiB(vm.Spec)}
	for _, hold := range vm.Volumes {
		if !hold.Leaving {
			needs.addVolume(state, vm, state.Volume(hold.Volume), when)
		}
	}
	if fallback := fallbackOf(state, vm); fallback != nil {
		needs.size = needs.size.Max(fit.SizeOf(fallback))
		needs.diskMiB += scratchMiB(fallback) - min(scratchMiB(fallback), scratchMiB(vm.Spec))
	}
	return needs
}

// fallbackOf returns the last built spec of a VM, which runs until the newest is built, or nil.
func fallbackOf(state *cluster.State, vm *logv1.VM) *blixardv1.VMSpec {
	if vm.Runner != nil {
		return nil
	}

	for _, earlier := range slices.Backward(state.History(vm.Name)) {
		if earlier.Runner != nil {
			return earlier.Spec
		}
	}
	return nil
}

// hasAllSharesOn is hasSharesOn, and also requires the shared paths of the VM's fallback.
func hasAllSharesOn(state *cluster.State, host *logv1.Node, vm *logv1.VM) bool {
	fallback := &logv1.VM{Spec: fallbackOf(state, vm)}
	lacksPathOfFallback := vm.UsesSharedPaths && !declaresShares(host.Host.GetFacts().GetSharedPaths(), fallback)
	return hasSharesOn(host, vm) && !lacksPathOfFallback
}

// addVolume adds the space of a volume that the next host must create, or else the hosts that have it.
func (needs *vmNeeds) addVolume(state *cluster.State, vm *logv1.VM, volume *logv1.ClusterVolume, when horizon) {
	host := state.Node(volume.NodeId)
	mayBeReplaced := volume.Owner != "" && vm.Spec.OnHostLoss == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	mustBeKept := awaitsFirstUse(state.Meta(), vm, host, volume)
	getsNewFile := volume.NodeId == 0 || (mayBeReplaced && !mustBeKept)

	if getsNewFile || volume.Idle { // an idle writable layer reserves its space again
		needs.diskMiB += fit.ReservedMiB(volume, volume.Spec.SizeMib)
	}
	if getsNewFile {
		return
	}

	// A failed writer doesn't count beside other copies. Convergence requires an end of the failure.
	hosts := hostsOf(state, vm, volume)
	if when == rightNow && len(hosts) > 1 && volume.Status.Phase == logv1.VolumePhase_VOLUME_PHASE_FAILED {
		hosts = slices.DeleteFunc(hosts, func(id uint64) bool { return id == volume.NodeId })
	}
	needs.volumeHosts = append(needs.volumeHosts, hosts)
}
