// Package core implements one node as a deterministic state machine that combines Raft, the
// replicated state, leases and the VM manager.
//
// # Steps
//
//	           ┌──────────────────────── Node ────────────────────────┐
//	Tick       │   server (a Raft voter)           host (runs VMs)    │   Write
//	Receive    │  ┌────────────────────────┐      ┌─────────────────┐ │   Messages
//	Request  ──►  │ raft ► Apply ► replies │      │ Units ► Plan    │ ├─► Actions
//	Wrote      │  │ leader: fences, grants │ Sync │ leases, reports │ │   Replies
//	Observed   │  └────────────────────────┘◄────►└─────────────────┘ │
//	           └──────────────────────────────────────────────────────┘
//
// Every event reaches a node as an [Input], and every effect leaves it in an [Output]. Both are
// plain data. [Node.Step] never blocks, takes no lock, starts no goroutine and reads no clock. The
// daemon feeds it from an inbox, and the simulator from a queue of events.
//
// A node is a server, a host, or both. Even within one node, the two parts communicate by the
// messages that they would exchange over the network. The host sends a Sync, and the leader answers
// with a Grant. A host never reads assignments or leases from the state of its local server.
//
// # Disk writes
//
// At most one batch is in flight. During the write, Raft still gets messages and ticks, but its next
// Ready waits. All work that accumulates goes into the next batch, which makes commits cheap under
// load. A leader also holds back the commands of clients until the previous ones are committed.
//
// A batch contains log entries, the hard state, and a bounded part of the applied state with its
// index. A restart therefore loads the state and replays only the tail of the log. Votes,
// acknowledgements and replies are held back until [Wrote] reports the batch as durable. A leader
// sends its appends immediately (Ongaro's thesis, 10.2.1).
//
// # Files
//
//	env.go, input.go, output.go   the interface to the outside
//	node.go                       Step
//	disk.go, log.go               the layout of the disk, and batches
//	server.go                     Raft and Apply
//	request.go, watchers.go       client requests
//	round.go                      confirmation of leadership (ReadIndex)
//	leader.go, migration.go       the duties of a leader
//	granter.go, host.go           the leader's and the host's side of leases
//	shutdown.go                   the orderly shutdown of the machine
//	counts.go                     counters for metrics
package core
