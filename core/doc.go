// Package core implements one node as a deterministic state machine that combines Raft, the
// replicated state, leases and the VM manager.
//
// # Steps
//
//	           ┌──────────────────────── Node ────────────────────────┐
//	Tick       │   server (a Raft voter)           host (runs VMs)    │   Write
//	Receive    │  ┌────────────────────────┐      ┌─────────────────┐ │   Messages
//	Request  ──►  │ raft ► state ► replies │      │ Units ► Plan    │ ├─► Actions
//	Wrote      │  │ leader: fences, grants │      │ leases, reports │ │   Replies
//	Observed   │  └────────────────────────┘◄────►└─────────────────┘ │
//	           └──────────────────────────────────────────────────────┘
//
// Every event reaches a node as an [Input], and every effect leaves it in an [Output]. Both are
// plain data. [Node.Step] never blocks, takes no lock, starts no goroutine and reads no clock. The
// daemon feeds it from an inbox, and the simulator from a queue of events.
//
// A node is a server, a host, or both. Even within one node, the two parts communicate by the
// messages that they would exchange over the network. The host sends a heartbeat, and the leader answers
// with a Grant. A host never reads assignments or leases from the state of its local server.
//
// # Protocols
//
// Only the leader executes a command, and the log carries the changed records to all servers. The head of decide.go
// describes that, and how a request is executed at most once.
//
// A host may execute a VM only while it holds a lease, so the leader can start the VM elsewhere once that has certainly
// ended. The head of leases.go describes that.
//
// # Disk writes
//
// At most one [Batch] is on its way to the disk. During the write, Raft still gets messages and ticks, but its next
// Ready waits. All work that accumulates goes into the next batch, which makes commits cheap under
// load. Only Raft heartbeats and renewals of leases pass a write that is slow.
//
// A batch contains log entries, the hard state, and a bounded part of the applied state with its
// index. A restart therefore loads the state and replays only the tail of the log. Votes,
// acknowledgements and the entries that Raft commits wait until [Wrote] reports their batch as durable. A leader
// sends its appends immediately (Ongaro's thesis, 10.2.1).
//
// # Files
//
//	env.go, input.go, output.go   the interface to the outside
//	node.go                       Step
//	disk.go, log.go               the layout of the disk, and batches
//	server.go, snapshot.go        Raft, and the installation of its entries
//	append.go                     repeated appends to a follower that is behind
//	election.go, slow_disk.go     elections beside slow disks, and the reports of such disks
//	decide.go                     the leader's queue, and the entries that it makes of it
//	voters.go, cluster_version.go changes of the Raft configuration, and upgrades
//	sender.go, address.go         who may send a message; servers that move or are cloned
//	request.go, watchers.go       client requests
//	read_index.go, slow_write.go  confirmation of leadership: by ReadIndex, or beside a slow disk
//	leader.go, migration.go       the duties of a leader
//	leases.go                     the protocol of leases, and its invariants
//	granter.go, fence.go          the leader's side of leases: Grants, and the end of an epoch
//	machine_probe.go, outage.go   reasons to postpone a fence: a machine that answers, and a lost quorum
//	host.go, host_disk.go         the VMs of a host, and the faults of its disk
//	host_heartbeat.go             a host's heartbeats
//	host_grant.go                 the desired state in the answers
//	host_lease.go                 the host's side of leases
//	host_suspension.go            the suspended instances in a host's status
//	dependencies.go               when the dependencies of a VM let it start
//	network.go, withdrawal.go     the network table on its way to the hosts
//	shutdown.go                   the orderly shutdown of the machine
//	restart.go, quorum_stop.go    the longer lease before a daemon or the quorum stops
//	counts.go                     counters for metrics
package core
