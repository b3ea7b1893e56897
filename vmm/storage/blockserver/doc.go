// Package blockserver has the processes that run package replica, and the daemon's side of them.
// The comment of package replica describes the protocol of replication and its invariants.
//
//	QEMU ── NBD ──► session ══ TLS, through the port of the other node ══► receiver
//	                   ▲                                                      ▲
//	              Supervisor ◄────── desired state and proposals ──────► Supervisor
//
// Other hypervisors get a file instead of NBD: see package fusedisk. A session also keeps the content of one moment for
// a backup: see capture.go. A proxy does only that, for a volume without copies.
//
// Each process serves one file of one volume, and is the program blixard-disk. Where that is not installed, or an upgrade
// has replaced it under a running daemon, the process is the daemon's executable under that name.
// The [Supervisor] passes the descriptors of a copy over a control socket, and locks on the disk and the label admit one
// process at a time. A proxy opens its file itself, and needs no Supervisor.
//
//	role                     started by       user                ends
//	session for a guest      the VM's shim    the VM's            with the VM, and the VM with it
//	proxy                    the VM's shim    the VM's            with the VM, and the VM with it
//	session without a guest  the Supervisor   an unprivileged one when it is not needed, or the daemon ends
//	receiver                 the Supervisor   an unprivileged one when it is not needed, or has neither a daemon nor a stream
//
// A seccomp filter limits a receiver to its descriptors. The daemon treats labels and statuses as untrusted.
//
// A program that has a Supervisor must begin with
//
//	if blockserver.IsReexec() {
//		os.Exit(blockserver.Main())
//	}
package blockserver
