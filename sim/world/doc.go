// Package world simulates the environment of a cluster: machines, disks, networks, clocks and guests,
// with their failure rates. The package imports no client, fault or checker.
//
// # The model
//
// A [World] is a queue, ordered by time and sequence number. The world pops the next item, adds it to
// the trace hash and handles it, which may push further items. There is no real clock, and the only
// goroutines are the coroutines of API calls (api.go). Times are nanoseconds of real time: the world's
// time, as opposed to the clock of a machine.
//
//	queue ──► World ──► Machine ──► Daemon ──► core.Node       the same code
//	  ▲          │         ├──────► Dir ──► Shim ──► shim.StateMachine   as production
//	  └──────────┤         │         └────► Guest
//	             │         └──────► Disk, Clock, lease pages, volumes, snapshots
//	             └──► events ──► checkers, reports
//
// A [Daemon] runs the real loop and inbox (stepper.go), the real gate and handlers (api.go, tickets.go), and the real
// storage (store.go). It executes the outputs of its node as vmm/executor would.
// The files call that part the adapter.
//
// # Who may do what
//
//   - Clients send a [Request], and schedule their own steps.
//   - Faults call methods such as [Machine.PowerOff], and set exported fields.
//   - Checkers subscribe to an [Event] with [Observe], and read exported fields. These fields show the
//     truth of the machines, not what the daemons report.
//
// # Failures
//
// A [Failpoint] makes a single operation fail, with a probability from [Rates] or at a scripted time.
// Each file describes how its part can and can't fail: see process.go, hypervisor.go, record.go, migrate.go
// and store.go. The unchecked assumptions are in docs/dev/simulation.md.
//
// # Determinism
//
// Each choice comes from a named stream of the seed ([World.Stream]). The name of a stream seeds it, and the texts
// of [World.TraceText] enter the trace hash, so a change to one changes the run of each seed.
//
// etcd's Raft draws its election timeouts from the global crypto/rand.Reader. A World replaces that
// reader, so a process can have only one at a time.
package world
