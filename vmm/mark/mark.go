// Package mark lets the code name its rare situations, so that the simulator can find those that it never reaches.
//
// A checker can only find a broken guard in a run in which that guard decides. Statement coverage hides the lack of
// such runs: a condition with three terms counts as covered after its usual one, and many situations have no
// statement of their own. A mark states that some run must get here:
//
//	if grant.Epoch < h.epoch {
//		mark.Reach("leases: a Grant of an ended epoch arrives")
//		return
//	}
//
// The idea is that of Antithesis' "sometimes" assertions, of TigerBeetle's src/testing/marks.zig, and of
// FoundationDB's CODE_PROBE.
//
// # Where a mark belongs
//
// A mark belongs where a promise depends on a guard or on a coincidence:
//
//   - A stale, late or repeated message, report or proposal is refused.
//   - A user deletes, recovers, removes or reconfigures something that is in transition.
//   - A recovery finds work that is half done.
//
// If one term of a guard protects a promise alone, mark the case in which that term decides. Don't mark the validation
// of input, a name that is not found, the usual path, or a branch that no real history reaches.
//
// A mark shows that the code has met a situation, and not that the result was stored. The leader also reaches the
// marks of a decision that it discards, and so does a rehearsal on a fork of the state.
//
// # Names
//
// A name is a string literal, so that the list of all marks can be read from the source. Each name occurs once in the
// module, and has the form "subject: situation in plain words". The subjects are raft, votes, leases, requests, access,
// secrets, vms, placement, drains, shutdowns, migrations, snapshots, volumes, copies, networks, services, domains,
// deploys, pods, backups, restores, memory, nix, images, imports, kernels and decisions.
package mark

// currentObserver is nil in production.
var currentObserver func(name string)

// Reach passes the name of a situation to the observer. Without an observer it does nothing, and any goroutine may call it.
func Reach(name string) {
	if currentObserver != nil {
		currentObserver(name)
	}
}

// ReachIf is Reach for a situation that has no branch of its own. Production evaluates the condition too, so it must
// be cheap and have no effect.
func ReachIf(condition bool, name string) {
	if condition && currentObserver != nil {
		currentObserver(name)
	}
}

// Observe replaces the observer of the whole process, and nil removes it. The observer is called for each mark, by the
// goroutine that reaches it, and must not call marked code.
//
// Observe takes no lock, so it is for a process that runs one world at a time. No marked code may run during the call.
func Observe(observer func(name string)) { currentObserver = observer }
