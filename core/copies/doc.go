// Package copies decides which hosts keep the copies of a replicated volume, and which copy is the writer. That is the
// cluster's part of replication. The comment of package vmm/storage/replica describes the protocol and its invariants,
// and package lifecycle has the states of a copy.
//
// An [Edit] is the next version of one volume. [Edit.Observe] applies a host's report, including the proposal of a
// replication session. [View.Plan] takes the steps that are due for the volumes of one VM: it adds mirrors, promotes one
// if the writer of an unused volume can't stay, and retires those that are no longer needed.
//
// Beyond the invariants of the protocol, these rules keep a plan from destroying data that a user may need:
//
//   - A mirror is retired only when enough others are in sync, and is deleted only after it has been dropped.
//     The disks of a VM give up a host together, because the VM can start only where all of them are in sync.
//   - A mirror that differs from the writer is not deleted when it retires, and is repaired only at a user's request.
//     Like a copy that may have newer data than the writer, it loses its record, so its host keeps it as an orphaned disk.
//   - A snapshot replaces the writer's file only after all mirrors are out of sync.
//   - A volume returns to one directly opened file only while no guest has it open.
//
// The package does no I/O. An Edit changes its own copy of the record.
package copies
