// Package sim simulates a whole cluster on one thread, injects faults, and checks Blixard's
// guarantees. One seed determines a run.
//
// # The model
//
// A [World] is a queue of events, ordered by time and sequence number. The world pops an event, adds
// it to the trace hash and handles it, which may push further events. There are no goroutines and no
// real clock, and every choice comes from the seed.
//
//	          chance (one seed, named streams)
//	             │
//	queue ──► World ──► Machine ──► Daemon ──► core.Node      the same code
//	  ▲          │         ├──────► Shim ─► shim.Machine   as production
//	  └──────────┤         ├──────► guest
//	             │         ├──────► Disk, clock, lease pages
//	             ├──► network, clients, faults
//	             └──► checkers
//
// Production code makes all decisions: [shim.Machine], and [core.Node] with Raft, the replicated
// state, leases and the VM manager. Only their environment is simulated: disks, networks, clocks,
// processes, kernel timers and users.
//
// A run has three phases. First the cluster is founded, as in production. Then clients work while
// faults occur. Finally all faults end, and the cluster must converge within a time limit.
//
// # Terms
//
//   - A checker (judge_*.go) is a checker. Checkers check events as they happen, and the whole run at
//     its end.
//   - A promise is the name of a guarantee that a checker checks.
//   - A [Fault] is injected at a point in time, such as a partition or a crash.
//   - A [Failpoint] is a fault of a single operation, such as a lost message.
//   - A [Story] is a scripted scenario, and a [Transcript] is a recorded run.
//   - An operator is the simulated operator of one machine.
//   - A mutant is a planted bug, which tests the checkers.
//   - The world is at rest when it has converged to the desired state.
//   - Real time is the world's simulated time, as opposed to the drifting clock of a machine.
//
// # Fault models
//
// Each simulated part documents how it can and can't fail: see disk.go, network.go, clock.go,
// process.go and hypervisor.go. The unchecked assumptions are in docs/simulation.md.
//
// # One world per process
//
// etcd's Raft draws its election timeouts from the global crypto/rand.Reader. A World replaces that
// reader, so a process can have only one at a time. cmd/blixard-sim runs seeds in parallel
// processes.
package sim
