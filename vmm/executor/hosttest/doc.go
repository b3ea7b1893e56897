// Package hosttest monitors the contract of an executor. A [Contract] compares the actions sent
// to a host's executor with the executor's observations, and reports violations. The simulator uses it
// at every event, and the real executor in each test, so both follow the same rules.
//
// # Model
//
//	Node ── Do(vmm.Action) ──► executor
//	  ▲                          │
//	  └───── vmm.Observed ◄──────┘      one Contract sees both, across daemon restarts
//
// A Contract tracks the unanswered actions of the current daemon, and the last report about each VM.
//
// # Guarantees of the executor
//
//   - After each daemon start, the inventory comes first, and only once.
//   - Every Done answers one action of this daemon, once, and names the same VM.
//   - The actions for one VM are answered in order, except Build, Probe and Abandon.
//   - Only a Build returns a runner, only a Snapshot an image, and only a Probe "unknown".
//   - An alive instance was asked to start here, or was found by an inventory.
//   - Once an instance is down or killed, only a higher (generation, index, attempt) can be alive.
//   - A down or absent instance is not ready, paused or migrating.
//   - Only a down instance has an exit. The exit never changes, but a daemon restart may lose it.
//   - The spec generation of an alive instance changes only to that of a Switch, and never falls.
//   - An incoming guest passes through Opening, Listening and Loaded, and runs only after TakeOver.
//   - A handed-over instance stays handed over, and is not ready.
//   - A removed VM is absent until the next build, start or offline move.
//   - A Start succeeds only after each of its volumes was reported as present and complete.
//   - A list of volumes has the revision of a ReconcileVolumes, which never falls. An absent volume has an error.
//   - Kept names a requested keep list, and Missing is a subset of that list.
//
// # Not guaranteed
//
// An action may be answered after any delay, or never. Each action may fail, also Kill and Remove.
// States between two reports may be skipped. After a power loss, directories may be gone.
package hosttest
