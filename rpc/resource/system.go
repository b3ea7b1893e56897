package resource

import (
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// AddHolders sets the hosts that have the result of a build, which may be nil.
func AddHolders(view *cluster.State, build *blixardv1.VMBuild) {
	if build.GetPath() != "" {
		build.Nodes = Each(view.Holders(build.Path), func(id uint64) string { return view.Node(id).GetName() })
	}
}

// DrainSystem converts a hand-over of a drained node.
func DrainSystem(handOver cluster.HandOver) *blixardv1.DrainSystem {
	return &blixardv1.DrainSystem{Vm: handOver.VM, Target: handOver.Target, Error: handOver.Error}
}

// SystemFulfils is the part of Fulfils that depends on which hosts have the Nix system of a VM.
func SystemFulfils(view *cluster.State, vm *logv1.VM, condition blixardv1.VMCondition) (bool, *logv1.Error) {
	awaitsAll := condition == blixardv1.VMCondition_VM_CONDITION_PREBUILT
	awaitsFailover := condition == blixardv1.VMCondition_VM_CONDITION_COPIED && view.ExpectsFailover(vm)
	if !vmspec.NixBuilt(vm.Spec) || (!awaitsAll && !awaitsFailover) {
		return true, nil
	}

	isPending, failed := view.SystemCopies(vm)
	if isPending {
		return false, nil
	}

	w := waitedVM{VM: vm}
	problem := "is not prepared on all its standbys"
	if awaitsFailover {
		if view.HostLossRisk(vm) != copies.NoSystem {
			return true, nil
		}
		problem = "would not survive the loss of its host"
	}

	switch {
	case failed != nil:
		host := view.Node(failed.NodeId).GetName()
		return w.failWaitBecause(problem, host+" can't copy its system: "+failed.Error,
			"repair the Nix store of "+host+", which keeps trying; 'blixard vm get VMNAME' shows which hosts have the system")
	case awaitsAll:
		return true, nil
	case vm.Runner == nil: // the copy begins after the build
		_, refusal := w.isBuilt()
		return false, refusal
	}
	return w.failWaitBecause(problem, "no responding host has its system", "'blixard node list' shows the hosts; if their stores are lost, deploy the VM again")
}
