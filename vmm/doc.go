// Package vmm decides what a host must do next so that its VMs match their assignments.
//
// # The model
//
//	assignments (from the cluster) ──►┐
//	                                  ├─► Unit ──► Plan ──► Actions ──► the executor
//	reports (from the executor)  ────►┘    │                                │
//	     ▲                                 └──► Observation (to the cluster)│
//	     └──────────────────────────────────────────────────────────────────┘
//
// A [Unit] is one VM on this host. [Unit.Plan] compares its assignment with its newest report, and
// returns the next action. The executor (package vmm/executor, or the simulator) executes the action and
// reports the result. Plan can be called at any time, and any number of times.
//
// An incarnation is one placement of a VM on a host. An attempt is one start of an incarnation, and
// an instance is the processes and files of an attempt. The spec generation counts changes of the
// spec. The run generation counts the starts and restarts that the user has requested.
//
//	           ┌──────────── backoff ───────────┐
//	           ▼                                │
//	Pending ─► Building ─► Starting ─► Running ─┴► Failed
//	                          │         │   ▲
//	                          │         │   └─► Paused
//	                          │         ▼
//	                          └────► Stopping ─► Stopped, Deleting
//
// The containers of a pod are supervised in the same way, inside a running instance: see pod.go. Health checks and
// services apply to a workload, which is a whole VM or one such container.
//
// # Guarantees
//
//   - Plan never starts a VM that has a process, or may get one from a pending action. Attempt
//     numbers are never reused.
//   - Plan never starts a VM under a lease that is about to expire.
//   - An instance that is not assigned here, or belongs to another incarnation, is killed and
//     removed.
//   - A VM that its user stopped stays stopped. A VM that exits is restarted according to its
//     policy, with increasing delays.
//   - An expired lease, a shutdown of the host, or a daemon exit during a start does not count as a
//     failure of the VM.
//   - A VM that its user paused is paused again after every start.
//   - An unhealthy VM is stopped only after the number of consecutive failed probes in its spec. A
//     probe is ignored if it could not run, or if the host stalled during it.
//   - The reported lease of an instance is never shorter than its actual lease.
//
// The package does no I/O. The current time is an argument, in nanoseconds of BOOTTIME.
package vmm
