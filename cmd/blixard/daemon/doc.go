// Package daemon runs one node of a cluster as a process: 'blixard serve'.
//
//	files in the data directory ─► Config ─► daemon ─► core.Node
//	                                            │
//	    core/loop: inputs, one queue ◄──────────┤──────────► outputs
//	     from the API, peers, disk,             │            to peers, disk,
//	     clock and VMs                       rpc.Server      clients and VMs
//
// The node itself (package core) decides, and does no I/O. This package connects it with the
// real clock, disk (core/bolt), network (rpc, rpc/peer) and hypervisors (vmm/executor).
//
// One process can run several nodes, one after the other, because an init, a join, a promotion or a restore
// replaces the node without a restart (lifecycle.go). At any time, the daemon is in one of three states:
//
//   - In no cluster: there is no node, and the daemon waits for an init, a join or a restore.
//   - Live: a node runs, and only that node writes to the database (live_node.go).
//   - Behind: the database has a node that must not run, because the program is older than its cluster (behind.go),
//     or because the cluster was restored from a backup (superseded.go).
//
// VMs are processes of their own, so they outlive both the node and the daemon.
package daemon
