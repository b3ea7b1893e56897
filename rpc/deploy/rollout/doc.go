// Package rollout decides what a deploy changes, and in which order. This comment describes the protocol of rollouts.
// docs/spec/deploy.md has the behaviour that users rely on.
//
// [NewPlan] compares a project with the cluster. [Rollout.Next] turns the answer to one request into the next request.
// Both use the messages of the public API, and do no I/O. Package rpc/deploy sends the requests, and so does the simulator.
//
// # The protocol
//
// The cluster has no record of a rollout, because the client drives it. The client holds the project's [Lock] from before
// the plan until the end, and works through a list of tasks (order.go):
//
//   - Preparation: networks, volumes and secrets are created, and hosts fetch images and build systems. No VM stops.
//   - Release: the services get their new specs in the order of their dependencies. The replicas of a service restart
//     in batches, those that are down first. A VM has passed its checks when it has been up for its monitor time,
//     or has ended as it may.
//   - Commit: from here on, a failure undoes nothing. The commit is a point in the list, and sends no request.
//   - Completion: surplus VMs are deleted, the new specs are accepted, and resources that the plan removes are deleted.
//     The rollout then waits for the copies of disks, and spreads the VMs.
//
// A failure before the commit replaces the remaining tasks by a recovery (recovery.go), which returns the changed VMs to
// their earlier specs where that is safe. A rollout with Options.Rollback has no recovery.
//
// A deploy stores its progress only in a [Record] on each VM, and writes it in the same request as the change that it
// describes. The record marks the VM as pending until it is accepted, and names the generation for a rollback. So the plan
// of the next deploy completes an interrupted one.
//
// # Invariants
//
//  1. The release restarts a replica only while fewer than UpdateConfig.Parallelism others of its service have been
//     restarted and still await their checks. Replicas that have ended serve no client, so they start together.
//  2. The commit follows the checks of each VM of the release that should run. The exceptions are the jobs in a rollback,
//     and with Options.AllowFailedPrograms the services that were not up before.
//  3. Before the commit, the release deletes no volume, and only those VMs that another one replaces.
//  4. A recovery undoes nothing after the commit. It deletes only added replicas without data, and rolls a VM with data
//     back only if its failure action asks for that, because the new version may have migrated the data.
//  5. A recovery stops a replica that it has found up only if it has just read all other replicas, and none was down.
//  6. Two deploys of a project don't mix: the cluster refuses each change whose session has lost the lock.
//
// Suppose that web-1 on n1, web-2 on n2 and web-3 on n3 have no data, and get a new image. The three hosts fetch it first.
// The rollout checks that web-3 is up, restarts web-1 with the new spec, and waits until it has passed its checks. If the
// client were killed now, the next deploy would find web-1 pending, check it again, and continue with web-2.
//
// Instead, web-2 restarts and becomes unhealthy, so the recovery begins, and web-3 is never touched. web-2 serves no client,
// so it is rolled back first. web-1 serves with the new version, so the recovery reads web-2 and web-3 before it stops it.
// If both are up, web-1 is rolled back too. But if n3 has been lost meanwhile, another restart would leave only one replica.
// web-1 then keeps the new version, and the error has the command that rolls it back.
//
// # Where the invariants are asserted
//
// invariants.go asserts 1 to 5 before each task. A violation ends the rollout with an error before the request is sent,
// and fails the simulator. The host orders the containers of a pod, so the assertions of 1 and 2 leave pods out.
//
// A rollout has only the answers to its own requests. Whether a replica is really healthy, and what another client does (6),
// shows only in the simulator: see sim/check/rollouts.go.
package rollout
