package check

import (
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// spreadChecker checks that a VM goes to the suitable host with the lowest load. A host that has the
// VM's Nix build comes first. For a replica among others, the hosts and zones with the fewest of them come first.
//
// The checker covers process VMs and nixos VMs without disks, in entries that change no other VM.
type spreadChecker struct{}

func (ck *spreadChecker) subscribe(w *env) {
	w.onEntry(ck.onEntry)
}

func (ck *spreadChecker) onEntry(w *env, n *newest.State) {
	if len(n.ChangedVMs) == 0 || slices.ContainsFunc(n.ChangedVMs, func(c newest.VMChange) bool { return c.Name != n.ChangedVMs[0].Name }) {
		return
	}
	was := n.ChangedVMs[0].Old
	vm := n.VMs[n.ChangedVMs[0].Name]
	p := vm.GetPlacement()
	if p.GetIncarnation().GetIndex() != n.Index || was.GetMigration() != nil || len(vm.StartFailures) > 0 || !runsAnywhere(vm) {
		return
	}
	w.checks["spread"]++
	chosen := n.Nodes[p.NodeId]
	isSpread := slices.ContainsFunc(world.SortedValues(n.Nodes), func(o *logv1.Node) bool { return crowding(n, vm, o) > 0 })
	rank := func(o *logv1.Node, without *logv1.Placement) float64 {
		c := o.Host.Facts.Capacity
		a := o.Host.Allocated
		load := max(
			float64(a.GetVcpus()-without.GetVcpus())*1000/float64(c.Vcpus*n.Meta.Settings.VcpuOvercommitMilli),
			float64(a.GetMemoryMib()-without.GetMemoryMib())/float64(c.MemoryMib),
			float64(a.GetDiskMib())/float64(c.DiskMib))
		if isSpread {
			return load + crowding(n, vm, o)
		}
		if slices.Contains(vm.Runner.GetNodes(), o.Id) {
			return load - 1
		}
		return load
	}
	const rounding = 2e-6
	for _, o := range world.SortedValues(n.Nodes) {
		if o != chosen && takesVMs(o) && fit.HasLabels(o, vm) && fit.HasFeatures(o, vm) &&
			!fit.MayBeCutOff(o, vm, func(id uint64) *logv1.Node { return n.Nodes[id] }) &&
			fit.HasFree(o, n.Meta.Settings, p.Vcpus, p.MemoryMib) && rank(o, nil) < rank(chosen, p)-rounding {
			w.FailRun("a VM goes to the emptiest host", "index %d: %s is placed on %s (%v), and not on %s (%v); the nodes %v have its build",
				n.Index, vm.Name, chosen.Name, chosen.Host.Allocated, o.Name, o.Host.Allocated, vm.Runner.GetNodes())
		}
	}
}

// runsAnywhere reports whether each host with the labels, features, CPUs and memory for a placed VM can run it.
func runsAnywhere(vm *logv1.VM) bool {
	s := vm.Spec
	if vm.Placement.HasDisks || vm.Restore != nil { // a clone starts on the host of its snapshot
		return false
	}
	if n := s.GetNixos(); n != nil {
		return vm.Placement.DiskMib == 0 && len(n.Disks)+len(s.NixosInterfaces())+len(s.Shares)+len(s.Volumes) == 0
	}
	return s.GetProcess() != nil
}

// takesVMs reports whether a node may get new VMs.
func takesVMs(n *logv1.Node) bool {
	h := n.Host
	if h.GetFacts().GetDiskHangs() {
		return false
	}
	return h.GetEpochState() == logv1.EpochState_EPOCH_STATE_ACTIVE && !h.Suspect && h.Shutdown == nil &&
		!n.Cordoned && !n.Lost && h.Facts.GetDiskShortage() == nil
}
