// Package replica decides when a write to a volume with copies is durable. A block server runs a [Writer] for the
// guest, and a [Receiver] for each mirror. The simulator runs the same code.
//
// The cluster's record names the set: the copies that have each write which a guest was told is durable.
//
//  1. Open: a session asks the cluster for an epoch. The guest may not even read until each other copy in the set
//     is equal and synced, or dropped. Otherwise it could replay a journal that only one copy has.
//  2. Write: the data go to the local file, and into one ordered stream for each copy. The answer does not wait.
//  3. Flush: the answer waits for the local file and for each counted copy. Counted are the set, and each copy
//     whose Add may commit.
//  4. Drop: the writer proposes to drop a copy that does not respond. Flushes wait until it sees the commit.
//  5. Add: a copy catches up, is counted, and is flushed. The label then lists it, and the writer proposes it.
//  6. Fence: a copy rejects a lower epoch, and a new stream ends the old one. So a replaced writer gets no flush
//     answered, even if its lease has failed.
//  7. Close: the labels record that the copies are equal, and the next session compares nothing. After a crash,
//     the next session drops the others, opens, and compares the whole disk in the background. A whole copy
//     gets its first write only after that comparison.
//
// The package has no clock, goroutines or I/O of its own. The types are not safe for concurrent use.
package replica
