// Package migrate transfers a running guest to another host. That is the state SENDING of a live move, whose
// protocol and invariants are described at the head of core/cluster/migrate.go.
//
// Under QEMU, a [Source] drives the transfer, and [Relay] carries each stream between a hypervisor and the network:
//
//	source host                                    target host
//	QEMU ──► RUN/out.d0 ─► relay ══ Stream ══► relay ──► RUN/disks ─► QEMU, the disks
//	QEMU ──► RUN/out ────► relay ══ Stream ══► relay ──► RUN/in ────► QEMU (-S)
//	 ▲                                                              │
//	 └──────────────── loaded (the return path) ◄───────────────────┘
//
// The writable disks without copies are mirrored first, and then the memory is copied. QEMU pauses the guest before
// the last of the memory (pre-switchover), and the mirrors are completed. Both hosts then have every
// acknowledged write, and neither copy changes. If a mirror fails, the guest continues with its
// local disks, which are always current.
//
// Until QEMU reports "completed", a failure lets the guest continue on the source. Afterwards the guest must never
// run there again, even if the daemon restarts. So the host stores Offered in its record of the instance before the
// switchover, and HandedOver before it informs the cluster. A daemon that finds only Offered asks QEMU for the outcome.
//
// The monitor of cloud-hypervisor is a [Sender] and a [Loader] instead, with the same records: see package cloudhv.
//
// Both machines must have the same shape: see [CompareShapes].
package migrate
