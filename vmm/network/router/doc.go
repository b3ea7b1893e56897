// Package router is the process that connects the VMs of a host to the routed networks, and the daemon's side of it.
//
//	daemon: Client ── table, attachments ──► router: Serve ──► Backend: package kernel, or package userspace
//	               ◄──────── report ────────
//
// The router is the daemon's executable under the name blixard-router. Like a shim, it has a session of its own and
// outlives the daemon. So packets flow and names resolve without a daemon and without a quorum.
//
// The router stores only where package kernel has turned forwarding on.
// The [Client] keeps the table and the attachments in the run directory. When
// the router has died, the client starts another one and sends both again.
//
// The router parses the packets of guests, so it gives up the daemon's user, files and most capabilities before
// the first one: see confine.go. The daemon does for it what needs more rights, as in broker.go.
//
// # The life of a router
//
// The client starts the router when it has work, or when other hosts probe this one (allHostsRoute).
// A daemon with another executable replaces a router in
// mode ROOT, whose connections live in the kernel. A router without root continues through an upgrade.
//
// The router removes everything that it has set up, and ends:
//   - when the client asks for that, because the host shuts down or has left the cluster,
//   - when it has no VM and no daemon, and another host starts under the same RUNROOT,
//   - when its directory is deleted, or
//   - when it has neither work nor a daemon for some seconds.
package router
