package cluster

import (
	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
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

// StoppedForMigration reports whether a VM must not run, because its disks are being copied.
func StoppedForMigration(vm *logv1.VM) bool {
	return record.IsMigrating(vm) && vm.Migration.Offline && vm.Migration.State != logv1.MigrationState_MIGRATION_STATE_PREPARING
}

// migrateWithDisks begins an offline move that copies the disks. A nil target means any host.
func (tx *tx) migrateWithDisks(vm *logv1.VM, to *logv1.Node, op *logv1.MigrateVMOp) *logv1.Response {
	r, need := tx.newRoom(vm.Placement.NodeId), placement.NeedOf(tx.vmNeed(vm), vm.Placement)
	target := r.claimTarget(vm, need, to, nil)
	if target == nil {
		return tx.refuseNoTarget(vm, to, r, need, false)
	}
	return vmResponse(tx.startLiveMigration(vm, target, op))
}
