// Package check compares a simulated run with Blixard's guarantees. sim/README.md lists the checkers,
// and docs/dev/guards.md the promises that each of them guards.
//
// Each checker has a file with its name, except "drills" (package drill). Most checkers subscribe to events of the
// world, and fail the run at the first event that breaks a promise:
//
//	func (ck *devicesChecker) subscribe(w *env) {
//		on(w, func(e world.GuestStarted) { ck.onGuestStart(w, e.Guest) })
//	}
//
// The others need a whole history or a healed world, and run when a method of [Checkers] is called.
//
// A checker has its own model, and reads the real state of the machines. Some also read the status of a node.
// Each checker counts its checks, so that a soak can tell whether it was active.
//
// # What a checker reads
//
// The parameter w is the world, with its machines, guests and clients. Its field Newest, often passed as latest, has
// the records after the newest log entry that any server has applied, and lists what that entry has changed. The field
// before has the records before that entry. A parameter named state is the whole state of one server, which may be older.
//
// Functions named xMismatch belong to the checker "convergence". They describe what a healed world has not done
// yet, and the run fails only if a description is left at the time limit.
//
// FailRun records the first failure and returns, so the code after it still runs.
//
// A checker that lets a broken promise pass names the reason from the list in package exemption.
//
// # Adding a checker
//
// Write its file, and add it to checkersInOrder and to [Names].
package check
