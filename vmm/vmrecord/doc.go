// Package vmrecord is the record that a host keeps of a VM's newest instance, and each decision that depends on it. The
// package is pure, so the executor and the simulator run the same code.
//
// # The model
//
// An instance outlives the daemon that has started it. The next daemon has three sources, and [Adopt] combines them:
//
//	the record           in the VM's state directory, on a disk     the lease, the right to run, the exit
//	the run directory    in memory, so a reboot removes it          the start file, and the shim with its present lease
//	the traces           locks that the kernel releases             whether a process exists
//
// Each of the first two can be lost while the instance runs, so neither proves an end.
//
// # The rules
//
//  1. Files are used, removed or handed over, and an end is reported, only after [Traces.CheckNoProcess].
//  2. The reported lease is at least as loose as each lease that the shim has, or may still get.
//  3. A guest runs only while the stored record gives it the right: after its takeover, and before its offer.
//  4. A hand-over is reported only after it is stored, and is never undone.
//
// A change on which a rule depends takes a [Store], and has no effect unless the write succeeds. The other changes only
// make the record more exact. Their caller stores the record afterwards, and continues if that fails.
//
// attempt.go has the start and the end of an instance, lease.go the rebind, handover.go both sides of a move, and adopt.go
// the start of a daemon.
package vmrecord
