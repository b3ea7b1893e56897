package owndisk

import logv1 "github.com/blixard/blixard/proto/blixard/log/v1"

// Keeper returns a host with a disk of a VM that was deleted with keep_disks, or 0. The tombstone of the VM has
// that id, so that a lost host keeps the files when it returns.
func Keeper(vm *logv1.VM) (node uint64) {
	for _, d := range vm.Disks {
		if vm.KeepDisks {
			node = max(node, d.NodeId, 1) // a disk without a host may have an older file on any
		}
	}
	return node
}
