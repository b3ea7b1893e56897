// Package disktest tests the contract of core.Disk. The real and the simulated disk both pass it, so
// the simulator's results apply to the real one.
//
// # Model
//
// A disk contains a prefix of all batches ever written to it. The model stores the tables as maps,
// with a copy after every batch. After a crash the disk must equal one of these copies, and not be
// older than the last reported batch.
//
// # Guarantees
//
//   - Reports ascend, name only written batches, and eventually include the last one.
//   - A batch is atomic, and batch n+1 is never stored without batch n.
//   - A reported batch survives every crash. All batches survive an orderly close.
//   - The operations of a batch take effect in order.
//   - A nil value deletes a key, and an empty value is stored. Deleting a missing key is allowed.
//   - A range is [Key, End). An empty Key is the start of the table, and an empty End its end.
//   - An image lists each table in the byte order of its keys.
//
// # Not guaranteed
//
// Any number of unreported batches may survive a crash. One report may cover several batches, with
// the Seq of the last one.
package disktest
