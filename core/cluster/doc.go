// Package cluster holds the replicated state, and the decisions that change it.
//
// # The model
//
//	leader:       command ──► Apply, on a fork ──► Decision: the changed records, with the stored Response
//	                                                  │ the log
//	each server:  indexes, hash, disk ◄── Install ◄───┘
//
// A [State] is one ordered table of immutable records: VMs by name, nodes by id, artifacts by
// digest, stored responses, events and more. Freezing a state takes constant time, so long reads use
// a frozen copy. Servers that have installed the same entries have the same records and responses, even if their
// builds would have decided differently. Apply uses neither the clock nor randomness, so that the simulator can repeat a run.
//
// State has the queries. The methods that change it belong to the type tx, which holds the state and
// the entry that is being applied. A new operation is a method of tx, and a case in dispatch.go.
//
// # One entry
//
// Apply takes the same steps for each command:
//
//  1. A repeated request gets its stored response, and is not executed again (dedupe.go).
//  2. The checks that all operations share may refuse it, such as rights and quotas (dispatch.go).
//  3. The operation runs. There is no rollback, so it checks everything before its first write. A
//     refusal is an ordinary response with an error.
//  4. The consequences follow in the same entry: waiting VMs are placed, the copies of volumes are
//     repaired, and drains advance. Writing a record notes which of these it may have enabled.
//  5. The response is stored under the request's id.
//  6. Each desired state that has changed gets a new revision, so that its host receives it (revisions.go).
//
// Step 4 does a bounded amount of work. The leader proposes further entries for the rest, and for
// steps that only the passing of time makes due.
//
// A panic or a violated invariant discards the decision ([Batch]). If the cause is in the work for one VM or
// volume, that task is set aside, and the rest of the decision takes effect (task.go).
//
// Apply never contacts a host. The state describes what each host should run ([State.Assignments]),
// the host reconciles, and its reports return as log entries (report.go).
//
// # Never two instances
//
// An instance is identified by (uid, incarnation, attempt). From the entry that places it, an
// instance counts as possibly running and keeps its resources. Only three events release it:
//   - The host reports, in its current epoch, that it has received the removal and that no process
//     of the instance remains (report.go).
//   - The fence for the instance's lease class has been applied (fence.go). With a LONG lease, the VM still stays unless
//     it has to leave, for example because it is deleted or its host is removed as lost.
//   - An operator has confirmed that the machine is off, and the leader has turned that into a fence (lost.go). This
//     is the only fence that ends an instance without a lease.
//
// The head of core/leases.go describes the protocol, and why these events are safe.
//
// # Files
//
// decide.go turns commands into entries, invariants.go checks them, and install.go installs them.
// apply.go executes a command, dispatch.go selects its operation, and tx.go writes records. state.go
// holds the table, and index.go maintains the indexes. Most other files have the operations and the
// queries of one subject, such as vm.go, placement.go or volume.go. explain.go explains placements.
// record_copy.go describes how to change an immutable record. Package vmspec validates specs.
package cluster
