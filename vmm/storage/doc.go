// Package storage keeps the disks of one host, and never loses one that a user has not deleted.
//
//	STATE/volumes/<uid>/          all that guests write     [Volumes]
//	STATE/snapshots/<uid>/        memory and disks          [Snapshots]
//	STATE/orphaned/<id>/          data that no VM uses      [Orphans]
//	STATE/deleted/<id>/           the trash: see trash.go   [Orphans]
//	STATE/purged.json             see trash_purge.go        [Orphans]
//	STATE/saved/<uid>.tar         regions that a copy lost  [Orphans]
//	STATE/reverts/<vm>/           an unsettled revert       [Volumes]
//
// Everything is written under a temporary name, synced, and then renamed. After a crash, a volume or a
// snapshot is complete or absent, and the Recover methods remove the temporary files.
//
// A file that is smaller than it was has lost data, and is never used or grown: see size.go.
//
// Data moves between hosts as a stream of logv1.VolumeData: a header, the chunks that are not zero, and
// a checksum. Each Send function has a Receive function, which creates nothing from a damaged stream.
//
// The cluster decides which volumes a host has, by a list of desired volumes: see volume_reconcile.go. A snapshot replaces all
// volumes of a VM, or none: see revert.go.
//
// Each volume has a label, which tells a restored cluster whether the file is the newest: see label.go.
//
// A Nix runner has its volumes as links in its working directory, and may replace them at its start: see workdir.go.
//
// A volume can be one of several copies. Package blockserver then writes it: see copies.go.
//
// Each process that writes a disk holds a lock, which all other changes respect: see lock.go.
//
// The package has no notion of a running VM. The executor acquires volumes before a start, and releases
// them after the exit.
package storage
