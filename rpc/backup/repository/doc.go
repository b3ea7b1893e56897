// Package repository stores backups in a repository of restic, and reads them back.
//
// A backup consists of snapshots of four kinds, which their first tag names:
//
//	blixard-backup    manifest.json; for the cluster also cluster.backup and secrets.key
//	   │
//	   ├─ by id ──────► blixard-volume    pieces/GROUP/NUMBER-SHA256, one file for each piece
//	   ├─ by id ──────► blixard-system    system.export, a Nix closure for `nix-store --import`
//	   └─ by digest ──► blixard-image     image
//
// The manifest is written last, so a backup exists completely or not at all, and nothing has to be changed or deleted to
// complete it. Its summary is repeated in its tags, so that one command lists all backups. Backups share the snapshots
// of images, of systems and of unchanged volumes. Snapshots with other tags belong to other programs, and are never touched.
//
// All I/O goes through [Parts], so the simulator runs this package over a restic in memory.
//
// # Pieces
//
// restic cuts a large file where its content suggests, and one changed block then costs about 1.5 MiB and a read of
// the whole file. So a volume is stored as files of 512 KiB, which restic never cuts. Pieces of zeros are left out,
// except the last one, which gives the volume its size.
//
// restic reads the pieces from a staging directory. A piece that the parent snapshot has is only a placeholder there: a
// file with the right name, size and time, but without data, which restic skips. When the new pieces fill their share of
// the server's disk, they are stored as a snapshot with the tag blixard-partial. That snapshot becomes the parent of the
// next round, and its pieces become placeholders.
//
// Two checks keep a placeholder from being taken for data. restic must report that it has skipped each one, and a reader
// compares each piece with the hash in its name, and the list of all names with the hash in the manifest.
//
// # Reading
//
// 'restic dump' sends one request for each piece, and waits for its answer. 'restic restore' is many times faster on a line
// with latency, but can only write files. So a reader lets it restore a batch of pieces at a time into a temporary directory.
package repository
