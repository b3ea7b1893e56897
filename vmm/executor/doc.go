// Package executor executes the actions of package vmm on this host, and reports the state of its VMs.
//
// # The model
//
//	Do(action) ──► queue of one VM ──► its goroutine ──► shim ──► QEMU, a program
//	                                        │               ▲
//	Observe(...) ◄── one goroutine ◄────────┘               │ deadline
//	Do(Extend) ──► queue of the leases ──► pages ───────────┘
//
// Every VM has a queue and a goroutine, so its actions run in order, and a hung VM blocks no other.
// Events, such as a booted guest or an exited shim, go into the same queue. Only that goroutine
// accesses the VM's state, which therefore needs no lock. A Probe and an Abandon bypass the queue.
//
// VMs run independently of the daemon. Closing or killing a [Host] affects no VM. The next Host
// recovers everything from two directories, and reports it in its first observation:
//
//	RUN = RUNROOT/<cluster and host, hashed>     on tmpfs; never copied with the data
//	RUN/host.lock                allows one daemon per host identity
//	RUN/host.json                which STATE the host uses: see earlier.go
//	RUN/boot, RUN/kvm.json       the host's boot id; whether KVM is usable
//	RUN/leases/*.lease           the lease pages, see package lease
//	RUN/b/                       the control sockets of block servers, see package blockserver
//	RUN/router/                  the router's sockets, log and table, see package router
//	RUN/v/<uid, hashed>/         a VM's run directory, see package vmdir, with:
//	    qmp con agent            QEMU's sockets
//	    h/                       the sockets of a hypervisor with its own user: see package isolate
//	    disk0, disk1, ...        the sockets or files of its block servers
//	    guest.json               the last report about the guest: see suspension.go
//	    pod.pb                   the containers of a pod: see pod.go
//	    qemu.log                 QEMU's own output
//	    api vmm.log              socket and log of cloud-hypervisor or Firecracker
//	    events                   output of cloud-hypervisor's event monitor
//	    *.pipe                   FIFOs from the hypervisor to the shim
//	    config.json              Firecracker's configuration
//	    jail                     Firecracker's private root directory: see package firecracker
//	STATE/host.json                 which host has used STATE last
//	STATE/vms/<uid>/lock            held while an instance may use the directory
//	STATE/vms/<uid>/instance.json   the instance, its lease and its last exit
//	STATE/vms/<uid>/disks/*.raw     the VM's read-only disks: see disks.go
//	STATE/vms/<uid>/vmlinux         the kernel, if it had to be unpacked
//	STATE/vms/<uid>/initrd          the initrd with a container's configuration
//	STATE/vms/<uid>/console.log     console output of all attempts; console.log.times has its times
//	STATE/vms/<uid>/container-<name>.log  the same for one container of a pod
//	STATE/vms/<uid>/build.log       output of the VM's build
//	STATE/vms/<uid>/vm/             working directory of a Nix runner or a program
//	STATE/garbage/                  removed files that are not deleted yet
//	STATE/originals/                the paths that this host has imported into disks: see import_outdated.go
//	STATE/paths/<uid>.json          the paths that a Nix runner has used: see nix_paths.go
//	STATE/share-grants/             the paths that local users have shared: see isolate.Grants
//	STATE/templates/                the default directory of package templates
//	STATE/wireguard.key             the host's key for the tunnel
//	STATE/...                       volumes, snapshots, orphaned disks and the trash: see package storage
//
// Resource limits are stored in cgroups: see package cgroup.
//
// RUN does not depend on STATE. A daemon on a clone of the data directory finds the same locks, and
// fails with [ErrTaken]. A node with a new identity has another RUN, and must call [EndEarlierHosts] first.
//
// # Liveness
//
// Only an instance's locks, process and cgroup determine whether it is alive: see processes.go. The file
// instance.json adds facts that those cannot show, such as the lease class of a page, or an exit
// that no shim recorded. Package vmrecord has the decisions that depend on them. The end of a lease proves nothing:
// a suspended instance is alive, and keeps its locks.
//
// # What the executor uses
//
// The executor decides the order of the steps, which vm.startInstance shows. Each step is in a package
// below the executor:
//   - storage has the disks, and network the taps and ports.
//   - isolate has the users and limits, and driver the hypervisor.
//   - migrate transfers a guest, and guestconn connects to agents and consoles.
//
// TestConformance runs the same scenarios against each hypervisor, and against the simulations of
// package fakevmm.
package executor
