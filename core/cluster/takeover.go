package cluster

import (
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// A take-over continues a VM of microvm.nix's host module. Only the host of the original has its data, and can check
// that it is off. So until the new VM has run, the directory ties it to that host as a share does (share.go), whether
// or not the VM has any disk. Each own volume that the VM gets in that time begins with the files of the directory.

// planTakeOver records a take-over, which may be nil, in a new VM and its own volumes. They are not stored yet.
func (s *State) planTakeOver(vm *logv1.VM, own []*logv1.ClusterVolume, takeOver *logv1.TakeOver) *logv1.Response {
	if takeOver == nil {
		return nil
	}

	directory := takeOver.Directory
	if directory == "" {
		directory = bootspec.MicrovmStateDir + "/" + vm.Name
	}
	if err := vmspec.ValidateTakeOver(vm.Spec, directory); err != nil {
		return &logv1.Response{Error: err}
	}

	node := s.NodeByName(takeOver.Node)
	if node == nil {
		return noNode(takeOver.Node)
	}
	if node.Host == nil {
		return refuseField("take_over.node", text.TargetNotHost, takeOver.Node)
	}
	if node.MaxClusterVersion < BlockingClusterVersion {
		return refuseField("take_over.node", text.TakeOverOnOldHost, node.Name)
	}
	if refusal := s.checkDiskSpace(node, s.ownDisksMiB(vm.Spec)+bootspec.ScratchMiB(vm.Spec)); refusal != nil {
		return refusal
	}

	// The new volumes are bound to the host at once, so the scheduler would take them for data that are there already.
	if shortage := node.Host.Facts.GetDiskShortage(); shortage != nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.TakeOverOnFullHost, node.Name, shortage.NeededMib)
	}

	vm.TakeOver = directory
	vm.Original = directory
	vm.ShareNodeId = node.Id
	for _, volume := range own {
		volume.SetTakeOver(directory)
		volume.Ephemeral = false
	}
	return nil
}

// completeTakeOver ends the take-over of a VM that has run. The caller must store the modified vm.
func (tx *tx) completeTakeOver(vm *logv1.VM, observed *logv1.Observation) {
	if vm.TakeOver == "" || !showsRun(observed) {
		return
	}

	// Another take-over of the directory would begin with the disks as they were before this run.
	if len(tx.OwnVolumes(vm)) > 0 {
		tx.recordOriginal(&logv1.ImportRecord{Path: vm.TakeOver, Node: tx.Node(vm.ShareNodeId).GetName(), TakeOver: true}, vm)
	}
	vm.TakeOver = ""
}
