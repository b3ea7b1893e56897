// Package nix builds the runners of VMs. A runner is a store path with bin/microvm-run, built from
// the files that nixflake renders. Each runner is built once, and is a GC root while a VM holds it.
// The package does not run VMs.
//
// # The model
//
//	Request (files, uid) ─► key ─► cached here? ─── yes ──► hold, without running Nix
//	                                   │ no
//	       built elsewhere (Want)? ────┤
//	         substitute, or copy from a peer ──► root ──► hold
//	                                   │ not available
//	       a slot in the queue ───► work directory ──► lock ──► evaluate ──► build
//	                                                    └──────┬──────┘       │
//	                                             memory limit: MemoryMiB     root ──► hold
//
// The key is a hash of Nix's input: every file's content, the lock, the attribute and the system.
// Host paths are not part of it. Concurrent requests with the same key share one build, which is
// cancelled when its last caller leaves.
//
// # Files
//
//	DIR/lock                      held by the builder and its running supervisors
//	DIR/work                      a directory per running build; emptied by Open
//	DIR/runners/N/root            link to the store path, registered as a GC root
//	DIR/runners/N/runner.json     metadata, cache keys and holders
//
// The file runner.json is written atomically, after the root exists. A crash can leave a root
// without that file or without holders, which Open removes.
//
// # Processes
//
// Each nix process is the child of a supervisor, which is this program under another name (supervisor.go).
// Nix's builders have their own sessions, and would survive the kill of a process group. The supervisor
// adopts them, and kills them on cancellation, or when nix or the daemon exits.
//
// Evaluation and build are separate commands, because only evaluation has a memory limit
// (RLIMIT_AS). With a Nix daemon, builds run in that daemon, under its limits.
package nix
