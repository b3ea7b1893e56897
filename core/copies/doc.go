// Package copies decides which hosts keep the copies of a replicated volume, and which copy is the writer.
// Package replica has the hosts' side.
//
//	planned ──► created ──► catching up ──Add──► in sync ─────promotion──► writer
//	                             ▲                   │  ▲                     │
//	                             └───────Drop────────┘  └─────────────────────┘
//
// These rules keep each write that a guest was told is durable:
//   - Only the writer's session adds to the in-sync copies, and only with the current version of their list.
//   - The cluster itself drops only a copy whose file or host is gone, or whose file lacks data. When a session begins,
//     it also drops those whose hosts don't respond.
//   - Each in-sync copy has had Replication.confirmed, so a copy with an earlier checkpoint has gone back in time.
//   - Only an in-sync copy becomes the writer, and only while no instance can use the volume.
//   - A copy that may have newer data than the writer loses its record. The host then keeps the file as an orphaned disk.
//   - A snapshot replaces the writer's file only after all mirrors are out of sync.
//   - A copy is removed only when it is out of sync, and enough others are in sync. The disks of a VM give up a host together.
//   - A volume returns to one directly opened copy only while no guest has it open.
//   - A copy that differs from the writer is never removed, and is repaired only at a user's request.
//
// The package does no I/O, and modifies no record that it is given.
package copies
