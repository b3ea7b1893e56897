// Package lifecycle has the states of a volume and of its copies, and the transitions between them. The leader
// discards a decision with any other transition.
//
// # A volume
//
//	        ┌──────────────────────────┐
//	        │                          ▼
//	──► pending ──► created ──────► deleting
//	     │   ▲       │   ▲             ▲
//	     ▼   ┊       ▼   │             │
//	     l o c a t i n g ──────────────┘
//
// A host creates a file only for a pending volume. So a volume never becomes pending again: an empty disk
// would take the place of its data. After a restore of the cluster, each volume is locating until one of its files is
// chosen. If an operator gives the files up instead (┊), the volume gets a new uid, and counts as another one.
//
// Independently of that, a volume has a role, which says whether VMs know it by its name:
//
//	staged ──► current ──► replaced
//
// The host of a volume, its reported condition and its reservation are facts beside the state. A lost volume
// stays created, for example.
//
// # A file
//
// Each file of a volume is on another host. The one that guests use is the writer, and the others are its copies.
//
//	a move:      ──► arriving ──► writer ──► old
//	                               ▲  │
//	                               │  ▼
//	a mirror:    ──► planned ──► out of sync ◄──► in sync (both can swap places with the writer)
//
//	any copy     ──► removing
//
// A host may have acted on a removal, so nothing follows the states deleting and removing. From any state, a volume or
// a file can lose its record. That deletes no data, because the host keeps such a file as an orphaned disk.
package lifecycle
