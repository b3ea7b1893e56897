// Package bolt stores the log and the state of a node in a bbolt file.
//
// # Model
//
// A disk has three ordered tables (core.Meta, core.Log, core.State), which are changed by batches.
// One goroutine writes all queued batches together, and then reports the last of them. So each
// batch is atomic, and batches become durable in order.
//
// A transaction of bbolt needs several scattered writes and two syncs. So batches go to a write-ahead
// log of 1 MiB, with one write and one sync. When that is full, one transaction stores its content:
// a checkpoint. Close ends with a checkpoint, and removes the log. If the log can't be created, as on a
// full disk, each write is a checkpoint.
//
// Open reads and checks everything, and returns it as core.DiskContents. After that the disk is only
// written, because a node answers reads from memory.
//
// # Detecting damage
//
// bbolt has checksums only on its two meta pages. A flipped bit, a lost page or a truncated file
// cause wrong data, an endless loop or a crash. If the newer meta page is damaged, bbolt uses the
// older one. This silently undoes an acknowledged transaction, such as a vote. So this package
// checks the file before bbolt opens it (page.go, load.go):
//
//   - both meta pages are valid, and one transaction apart;
//   - the file is as long as the high-water mark of its pages;
//   - every page is exactly what bbolt writes: its id, its size, the packing of
//     its elements, the order of the keys; branch key = first key below it; no
//     page is reached twice, and none is deeper than maxDepth;
//   - every record carries a CRC-32C over its table, key and value;
//   - every table's records are summed up (how many, and the sum of their
//     checksums), in the same transaction, so that a missing, an extra or an old
//     record is noticed too;
//   - every sector of the write-ahead log has a CRC-32C. A power cut leaves old sectors, and
//     only in the last frame, so a torn write differs from damage.
//
// A file that fails a check is rejected with ErrCorrupt, and left unchanged. Unused bytes are not
// checked: free pages, the rest of a page, and the file after the high-water mark.
//
// The drive must write a 512-byte sector atomically, and keep all data that it has synced. The loss
// of the last complete transactions is not detected. Package sim/files crashes this code at each operation.
//
// # File
//
// The file has four buckets. The free list is not stored: Open rebuilds it.
//
//	bucket   key        value
//	blixard  "version"  format version, 4 bytes big endian, crc
//	         "summary"  per table in order: count, sum; checkpoint; 8 bytes big endian each; crc
//	meta     key        value, crc
//	log      key        value, crc
//	state    key        value, crc
//
//	crc = CRC-32C(table, length of key in 4 bytes big endian, key, value),
//	      4 bytes big endian; the table is core.Table, or 255 in bucket blixard
//
// The first row is the same in all formats, so that another format can be rejected with ErrUnknownFormat.
//
// A new file gets its final name only when it is complete. So an empty or incomplete file always
// means damage.
//
// # Write-ahead log
//
// Each write is one frame of whole sectors. The first frame after a checkpoint begins at sector 0. The other
// sectors of its 4 KiB blocks are written again, unchanged.
//
//	sector   crc (4 bytes), checkpoint (8), first sector of the frame (2), sectors of the frame (2), payload (496)
//	payload  number of operations; for each: table, kind, key, and the value or the end of the range
//
// The id of a checkpoint is random, so the sectors of earlier checkpoints and of other databases are ignored.
// The usual libraries for such logs take damage in the last frame for a torn write, and would undo a vote.
// They also create files while they run, which fails on a full disk.
package bolt
