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
// # Decisions
//
// Only the leader executes a command, on a fork of the state. The log carries the changed records, and
// all servers install them. So servers of different builds can't disagree. decide.go has the rules.
//
// # Disk writes
//
// At most one batch is in flight. During the write, Raft still gets messages and ticks, but its next
// Ready waits. All work that accumulates goes into the next batch, which makes commits cheap under
// load. A leader also holds back all commands until the previous ones are committed.
// Only Raft heartbeats and renewals of leases pass a write that is slow.
//
// A batch contains log entries, the hard state, and a bounded part of the applied state with its
// index. A restart therefore loads the state and replays only the tail of the log. Votes,
// acknowledgements and replies are held back until [Wrote] reports the batch as durable. A leader
// sends its appends immediately (Ongaro's thesis, 10.2.1).
//
// # Leases
//
// A host holds its leases in an epoch, which belongs to one boot of its machine:
//
//	host                                    leader
//	sends a heartbeat, notes the time  ──►  confirms its leadership with a quorum
//	extends its leases from that time  ◄──  sends a Grant, and notes the time
//	gets no more Grants: its VMs end        waits for the window, then proposes a fence
//
// The host counts from before the Grant, and the leader from the Grant. The window is longer than a
// lease, by the kill time and the drift of both clocks. So a VM has ended before a fence lets it
// start elsewhere. An expired lease is never extended: the host needs a new epoch.
//
// To read the protocol, begin with host_heartbeat.go, and follow the heartbeat to granter.go. The Grant returns in
// host_grant.go, and host_lease.go extends the leases. Without heartbeats, fence.go ends the epoch.
//
// # Files
//
//	env.go, input.go, output.go   the interface to the outside
//	node.go                       Step
//	disk.go, log.go               the layout of the disk, and batches
//	server.go, snapshot.go        Raft, and the installation of its entries
//	election.go, slow_disk.go     elections beside slow disks, and the reports of such disks
//	decide.go                     the leader's queue, and the entries that it makes of it
//	voters.go, cluster_version.go changes of the Raft configuration, and upgrades
//	sender.go, address.go         who may send a message; servers that move or are cloned
//	request.go, watchers.go       client requests
//	read_index.go, slow_write.go  confirmation of leadership: by ReadIndex, or beside a slow disk
//	leader.go, migration.go       the duties of a leader
//	granter.go, fence.go          the leader's side of leases: Grants, and the end of an epoch
//	host.go, host_disk.go         the VMs of a host, and the faults of its disk
//	host_heartbeat.go             a host's heartbeats
//	host_grant.go                 the desired state in the answers
//	host_lease.go                 the host's side of leases
//	network.go, withdrawal.go     the network table on its way to the hosts
//	shutdown.go                   the orderly shutdown of the machine
//	restart.go, quorum_stop.go    the longer lease before a daemon or the quorum stops
//	counts.go                     counters for metrics
package core
