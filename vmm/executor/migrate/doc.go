// Package migrate transfers a running guest to another host. A [Source] drives the transfer, and [Relay]
// carries each stream between a hypervisor and the network:
//
//	source host                                    target host
//	QEMU ──► RUN/out.d0 ─► relay ══ Stream ══► relay ──► RUN/disks ─► QEMU, the disks
//	QEMU ──► RUN/out ────► relay ══ Stream ══► relay ──► RUN/in ────► QEMU (-S)
//	 ▲                                                              │
//	 └──────────────── loaded (the return path) ◄───────────────────┘
//
// The writable disks are mirrored first, and then the memory is copied. QEMU pauses the guest before
// the last of the memory (pre-switchover), and the mirrors are completed. Both hosts then have every
// acknowledged write, and neither copy changes. If a mirror fails, the guest continues with its
// local disks, which are always current.
//
// Until QEMU reports "completed", any failure makes QEMU resume the guest on the source. Afterwards
// the guest must never run on the source again. So instance.json records Offered before the
// switchover, and HandedOver before the cluster is informed. The target runs the guest only when the
// cluster allows it.
//
// The monitor of cloud-hypervisor is a [Sender] and a [Loader] instead, with the same records: see package cloudhv.
//
// Both machines must have the same shape: see [CompareShapes].
package migrate
