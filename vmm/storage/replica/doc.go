// Package replica decides when a write to a volume with copies is durable, and which version of a block is believed.
// A block server runs a [Writer] for the guest, and a [Receiver] for each mirror. The simulator runs the same code.
//
// # In-sync copies
//
// The cluster's record names the in-sync copies, which have each write that a guest was told is durable.
//
//  1. Open: a session asks the cluster for an epoch. The guest may not even read until each other in-sync copy
//     is equal and synced, or dropped. Otherwise it could replay a journal that only one copy has.
//  2. Write: the data go to the local file, and into one ordered stream for each copy. The answer does not wait,
//     unless a mirror has more unsynced data than it syncs in about a second (flow.go).
//  3. Flush: the answer waits for the local file and for each counted copy. Counted are the in-sync copies, and each copy
//     whose Add may commit.
//  4. Drop: the writer proposes to drop a copy that leaves a flush unanswered for [Timeout]. Flushes wait until it
//     sees the commit.
//  5. Add: a copy catches up, is counted, and is flushed. The label then lists it, and the writer proposes it.
//  6. Fence: a copy rejects a lower epoch, and a new stream ends the old one. So a replaced writer gets no flush
//     answered, even if its lease has failed.
//
// # Disks that misbehave
//
// No copy is believed only because it is the writer's. Each copy has a label with its size, and with three points in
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
