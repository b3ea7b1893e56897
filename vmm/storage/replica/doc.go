// Package replica decides when a write to a volume with copies is durable, and which version of a block is trusted.
// This comment describes the whole protocol of replication, including the cluster's part, which package core/copies decides.
// docs/spec/copies.md has the behaviour that users rely on.
//
// # The protocol
//
// A replicated volume has a file on each of several hosts. The file on the VM's host is the writer, and the others are
// mirrors. A block server runs a [Writer] for the guest, and each mirror has a [Receiver]. One run of a Writer is a
// replication session. The simulator runs the same code.
//
// The copies don't vote. Instead, the cluster's record of the volume lists the copies that are in sync, so two copies
// are enough to survive the loss of one. A session changes that list with proposals, which travel in its host's reports.
//
//   - Open: the session asks the cluster for an epoch, and then makes the other in-sync copies equal to the writer.
//   - Write: the data go to the local file, and into one ordered stream for each mirror. The guest does not wait for
//     a mirror, unless that has more unsynced data than it syncs in about a second (flow.go).
//   - Flush: the answer waits for the local file and for each counted mirror. Counted are the in-sync mirrors, and those
//     that have caught up and are about to join them. Flushes share the syncs of the local file (flush.go).
//   - Drop: the session proposes to drop a mirror that leaves a flush unanswered for [Timeout]. Flushes wait for that
//     mirror until the session sees the commit.
//   - Add: a mirror catches up, is counted, and is flushed. The writer's label then lists it, and the session proposes it.
//   - Promotion: the cluster makes a mirror the writer, after a failure or for a move.
//
// The cluster also drops a mirror without a proposal: if its file is gone or lacks data, if its host has left the cluster,
// or if its host does not respond when a session opens. A drop only shortens the list, so it can't break invariant 1.
//
// # Invariants
//
//  1. Each in-sync copy has every write that a guest was told is durable.
//  2. A guest neither reads nor writes until each other in-sync copy is equal to the writer and synced, or is dropped.
//     Otherwise the guest could replay a journal that only one copy has.
//  3. A mirror joins the in-sync copies only by an Add of the current session, after it has synced all those writes.
//     The Add counts only at the version of the list for which it was proposed.
//  4. Only an in-sync mirror becomes the writer, unless a user has accepted the loss with 'volume recover'. No instance
//     may be able to write the old writer's file at that time.
//  5. A volume has at most one current session. A promotion ends it, and each new session has a higher epoch. A mirror
//     rejects a lower epoch than it has seen, and a new stream ends the old one.
//  6. An in-sync mirror is deleted only with its volume, or when its own host reports that the file is gone or replaced.
//
// Suppose that db runs on n1, and has an in-sync mirror on n2. The guest flushes at 0 s, just after n2 has been cut off.
// At 4 s the session proposes to drop n2. The flush still waits, because n1 could lose its power now, and the cluster would
// promote n2 without that write. Only when the session sees the committed Drop does it answer the flush. If n1 is lost at
// this point, db waits for n1, because n2 is out of sync.
//
// Instead, n2 returns. The session sends it what has changed, counts it, flushes it, and proposes the Add. Flushes wait for
// n2 from the moment it is counted, because the Add may commit at any time without the session seeing that.
//
// Later n1 is cut off. After the fence, the cluster places db on n2 and promotes that copy in the same entry. The new
// session opens with a higher epoch, and n1 is dropped because it does not respond. The guest boots with every write that
// it had flushed. Even if the old instance still ran, it would get no flush answered: n2 takes no stream of the old epoch,
// and the cluster ignores a Drop from the old session.
//
// # Where the invariants are asserted
//
// invariants.go asserts 1 and 2 before each answer to a flush, each opening and each clean end, and 3 before each Add.
// A violation ends the session. core/cluster/invariants_copies.go asserts the cluster's part of 3 to 6, and the leader
// discards a decision that violates one. Both fail the simulator.
//
// A process can only assert what its peers have answered. What the files of several hosts really contain, whether an Add
// was outdated, and whether two sessions write at once, shows only in the simulator: see sim/check/replicas.go.
//
// # Disks that misbehave
//
// No copy is trusted only because it is the writer's. Each copy has a label with its size, and with three points in
// the history of the writes (checkpoint.go):
//
//	log.since ≤ confirmed ≤ checkpoint
//
//	checkpoint   this copy has durably all writes up to here
//	confirmed    all in-sync copies have had this checkpoint
//	log.since    the activity log has each region in which this copy has changed after this checkpoint
//
// A file that is smaller than its label says has shrunk. A copy whose checkpoint is before the confirmed one of
// another copy, or of the cluster, has gone back in time. Neither may write: see [Fault].
//
// If each of two copies has the checkpoint at which the other's log begins, then writes have made them differ only
// in the logged regions. Only those are reconciled, so a block that has rotted elsewhere stays on its disk. Otherwise
// the whole volume is compared, and the mirror saves what it loses (connect.go). The log is the write-intent bitmap of
// Linux's md and the activity log of DRBD (Reisner and Ellenberg, "DRBD v8", 2005).
//
// A scrub finds the remaining differences. Two copies can't vote, so it overwrites nothing until a user has chosen a
// version (scrub.go). A block that can't be read needs no choice, and comes from another copy (fetch.go).
//
// # The cost of a catch-up
//
// A catch-up and a comparison need one round trip for each hole of up to 1 GiB that both copies have, and a comparison
// needs one for each MiB of data. A range that the guest has discarded while the mirror was out of sync is sent in
// pieces of 64 MiB.
//
// # Scattered writes
//
// The first write to a region waits for a sync of the label. With regions of a fixed size, random writes to a large
// volume would each pay that. So a log has at most [Config.MaxLogged] regions, and merges neighbours when it needs more.
// The syncs for a burst of writes are then bounded, however many requests the hypervisor has in flight.
// The next log starts with small regions again, and grows by the same rule in memory until it replaces this one.
//
// Invariant: at each moment, the stored log of a copy covers each byte that has changed there after log.since.
//
//   - A copy changes a range only after StoreLabel has returned with a log that covers it (logRange). Suppose that the
//     power fails during that store. The old label then remains, or the new one, and the range is unchanged under both.
//   - A merge only adds bytes to a log. The size of the regions is stored atomically with the bitmap, so no crash
//     pairs a bitmap with another size.
//   - A log loses bytes only when one with a later start replaces it, and all copies have that checkpoint.
//   - The copies need not agree on the size, because a session reconciles the union of both logs, in bytes.
//
// No flush relies on the log. The price of a merge is that the next crash has more to compare, and that the writer's
// version wins in more places.
//
// The package has no clock, goroutines or I/O of its own. The types are not safe for concurrent use.
package replica
