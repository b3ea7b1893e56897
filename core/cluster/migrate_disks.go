package cluster

import (
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// An offline move of a NixOS VM with data copies the VM's directory. The move has the states and the two
// placements of a live migration (migrate.go), so failures end it in the same way:
//
//	source                      state            target
//	runs                        PREPARING        reserved; gets the runner
//	shuts down                  SENDING          waits
//	stopped, serves its files   HANDED_OVER      copies and verifies the files
//	──────────────────────────── Switch ───────────────────────────
//	is removed                  SWITCHED         starts
//
// Until the switch, the source has all data, and starts the VM again when the move ends.

// copiesDisks reports whether an offline move of a VM copies its disks.
func copiesDisks(vm *logv1.VM) bool {
	return vmspec.NixBuilt(vm.Spec) && len(vm.Volumes) == 0 && staysWithData(vm)
}

// StoppedForMigration reports whether a VM must not run, because its disks are being copied.
func StoppedForMigration(vm *logv1.VM) bool {
	return isMigrating(vm) && vm.Migration.Offline && vm.Migration.State != logv1.MigrationState_MIGRATION_STATE_PREPARING
}

// whyDisksStay returns why a copy of its directory is not enough for a VM on another host, and what to do.
func whyDisksStay(vm *logv1.VM) (why, advice string) {
	if paths := bootspec.HostPaths(vm.Spec); len(paths) > 0 {
		return text.UsesHostPath.With(paths[0]), text.CreateElsewhereAndCopy.With()
	}
	names := vmspec.OwnDisks(vm.Spec)
	switch {
	case len(vm.Placement.GetDevices()) > 0:
		return text.DevicesStay.With(vm.Placement.Node), text.CreateElsewhereAndCopy.With()
	case vm.Runner == nil || vm.Fresh:
		return text.IsBeingBuilt.With(), text.WaitForBuild.With(vm.Name)
	case vm.Runner.SharesHost:
		return text.SharesStay.With(vm.Placement.GetNode()), text.CreateElsewhereAndCopy.With()
	case len(names) < len(vm.Disks): // the disk of an earlier spec would be missing after a rollback
		return text.DisksOnHost.With(vm.Placement.GetNode()), text.CreateElsewhereAndCopy.With()
	}
	for _, d := range vm.Disks {
		if !d.Made || d.Missing != "" {
			return text.DiskNotReady.With(d.Name), text.WaitUntilRunning.With()
		}
	}
	return "", ""
}

// migrateWithDisks begins an offline move that copies the disks. A nil target means any host.
func (tx *tx) migrateWithDisks(vm *logv1.VM, to *logv1.Node, op *logv1.MigrateVMOp) *logv1.Response {
	r, need, p := tx.newRoom(vm.Placement.NodeId), tx.vmNeed(vm), vm.Placement
	need.MilliCPU, need.MemoryMiB, need.DiskMiB = uint64(p.Vcpus)*1000, p.MemoryMib, p.DiskMib
	need.Ports = nil
	for _, port := range p.Ports { // the placement may still have those of an earlier spec
		need.Ports = append(need.Ports, schedulePort(port))
	}
	h, ok := r.claimMatching(vm, need, func(h *schedule.Host) bool { return to == nil || h.ID == to.Id })
	if !ok {
		return tx.refuseNoTarget(vm, to, r, need, false)
	}
	return vmResponse(tx.startLiveMigration(vm, tx.Node(h.ID), op))
}
