// Package sim simulates a whole cluster on one thread, injects faults, and checks Blixard's
// guarantees. One seed determines a run.
//
// # The model
//
// A [Simulation] joins four parts, each in a package of its own:
//
//	client ── requests ──►┐         ┌──► check    compares events with the promises
//	                      ├─ world ─┤
//	fault ─── failures ──►┘         └──► report   draws events as a timeline
//
// Production code makes all decisions: core.Node with Raft, the replicated state, leases and the VM
// manager, and shim.StateMachine. Package world simulates only their environment.
//
// [Run] has three phases. First the cluster is founded, as in production. Then clients work while
// faults occur. Finally all faults end, and the cluster must converge within a time limit. A drill
// (package drill) may follow. Some runs also lose all servers, and restore the cluster (disaster.go). Others have no
// cluster, and run only trials of files and backups (files.go) or of copies (replication.go).
//
// # Sources of a run
//
//   - A seed: [Profile] draws a [Config] from it. Most seeds get a small world about one subject (profiles.go).
//     A variation repeats a seed until a rare mark, and then makes other choices (package marks).
//   - A [Story]: a function that sends the requests and injects the faults itself.
//   - A [Transcript]: a recorded run as text, from which package shrink removes lines.
//   - The bytes of a fuzzer ([FromBytes]), or an enumeration of crashes ([CrashPoints]).
//
// A promise is the name of a guarantee, and a failed run names the promise that it has broken.
// Package mutants plants bugs, to show that each checker can fail.
//
// # One simulation per process
//
// A world replaces the global crypto/rand.Reader, so a process can have only one at a time.
// cmd/blixard-sim runs seeds in parallel processes.
package sim
