// Package nix builds the runners of VMs, and copies store paths between hosts. A runner is a store path with
// bin/microvm-run. It is built from a derivation, or from the files that nixflake renders for a NixOS spec. Each runner
// is built once, and is a GC root while a VM holds it. The package does not run VMs.
//
// [Builder.Evaluate] evaluates a remote flake for a client. With Config.LimitInputs, each evaluation is kept from the files
// and the internal addresses of the host (inputs.go).
//
// # The model
//
//	Request ─► held here? ─── yes ──► hold, without running Nix
//	              │ no
//	   Want? ─────┤
//	     the store, a substituter, or the missing paths from a peer ──► root
//	              │ not available
//	   Derivation? ──► the store, or the missing paths from Source ──► build ──► root
//	              │ no
//	   Files ─► work directory ──► lock ──► evaluate ──► build ──► root
//	                                 └──────┬──────┘
//	                          memory limit: MemoryMiB
//
//	root ──► verify ──► sync ──► hold
//
// Invariant: a path has a holder only after its whole closure was verified and is on the disk. Nix registers a path before
// its files are synced, so after a power cut a valid path may be empty. Such a path was never held here. So each path
// that is not in a held closure is compared with its hash, and a damaged one is removed and copied again.
//
// The key of a request with files is a hash of Nix's input: every file's content, the lock, the attribute and the system.
// Host paths are not part of it. Concurrent requests with the same key share one build, which is
// cancelled when its last caller leaves.
//
// # Files
//
//	DIR/lock                      held by the builder and its running supervisors
//	DIR/work                      a directory per running build or evaluation; emptied by Open
//	DIR/evaluations               the cache of package eval
//	DIR/home                      the HOME of Nix, if the daemon has none
//	DIR/roots/N/root              link to the store path, registered as a GC root
//	DIR/roots/N/closure           the paths that it depends on
//	DIR/roots/N/root.json         metadata, cache keys, holders, and the end of KeepForADay
//
// The file root.json is written atomically, after the others. A crash can leave a root without that
// file or without holders, which Open removes.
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
