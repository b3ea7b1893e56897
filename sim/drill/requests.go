package drill

import (
	"fmt"
	"math/rand/v2"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
)

// drillRequests stops, starts and restarts VMs. The host must confirm each request without waiting for
// its next renewal.
func drillRequests(w *env, r *rand.Rand) {
	for range min(len(w.Newest.VMs), 8) {
		verb := chance.Pick(r, client.Stop, client.Start, client.Restart)
		name := chance.Pick(r, world.SortedValues(w.Newest.VMs)...).Name
		op := w.clients.Do(&client.Operation{Verb: verb, Name: name})

		w.expect(requestsArrive, roundTrips, fmt.Sprint("the host has not confirmed ", op), func() bool {
			vm := w.Newest.VMs[op.Name]
			return vm.GetPlacement() == nil || vm.Status.AssignmentRevision >= op.VM.GetAssignmentRevision()
		})
	}
	w.checkers.AwaitConvergence("desired equals observed", "new requests")
}

// drillDrain drains a host, and uncordons it. The drain must begin as its dry run has shown.
func drillDrain(w *env, r *rand.Rand) {
	host := chance.Pick(r, w.memberHosts()...)
	node := w.Newest.Nodes[host.ID]
	drain := &logv1.DrainOp{Name: node.Name, Parallel: uint32(r.IntN(3)), StopLocal: r.IntN(2) == 0}
	plan := w.Leader().Daemon.Node.View().DrainMoves(drain.StopLocal, node)

	w.clients.Do(&client.Operation{Verb: client.Drain, Name: node.Name, Drain: drain})
	w.compareDrain(node, plan)
	w.checkers.AwaitConvergence(drainAsPlanned, "the drain of "+node.Name)

	w.clients.Do(&client.Operation{Verb: client.Uncordon, Name: node.Name})
	w.checkers.AwaitConvergence(drainAsPlanned, "the uncordon of "+node.Name)
}

// compareDrain compares a drain that has just begun with its dry run, up to the first move. Later moves depend on the
// order in which VMs stop.
func (w *env) compareDrain(node *logv1.Node, plan []*logv1.DrainMove) {
	for _, move := range plan {
		vm := w.Newest.VMs[move.Vm]
		placement := vm.GetPlacement()
		leaves := placement.GetNodeId() != node.Id || placement.Leaving || vm.Migration.GetOther() != nil

		waitsForReplica := move.AwaitedReplica != "" && !leaves && !placement.Held
		if waitsForReplica {
			return
		}

		shouldLeave := move.Step == logv1.DrainStep_DRAIN_STEP_NEXT
		shouldBeHeld := move.Step == logv1.DrainStep_DRAIN_STEP_STOPPING
		if leaves != shouldLeave || (shouldBeHeld && !placement.Held) {
			w.FailRun(drainAsPlanned, "the dry run has %v, and the placement is %v", move, placement)
		}
		isRestarted := placement.GetLeaving() || (vm.GetMigration().GetOther() != nil && vm.Migration.Offline)
		if shouldLeave && vm.Run && isRestarted != move.NeedsRestart {
			w.FailRun(drainAsPlanned, "the dry run has %v, and the move is %v", move, vm.Migration)
		}
		if shouldLeave {
			return
		}
	}
}

// drillMigrations takes a snapshot of each running VM, and moves the VM. A request may be refused, but an
// accepted one must succeed.
func drillMigrations(w *env, r *rand.Rand) {
	guests, vms := w.runningVMs()
	for i, vm := range vms {
		if vm.Spec.GetProcess() != nil || hasEnded(guests[i]) {
			continue
		}
		w.takeSnapshot(vm.Name)
		w.move(vm.Name, chance.Pick(r, client.MigrateVM, client.MigrateVM, client.MigrateOffline))
	}
	w.checkers.AwaitConvergence(requestsSucceed, "snapshots and moves")
}

// takeSnapshot requests a snapshot of a VM. Unless the request is refused, the snapshot must become ready.
func (w *env) takeSnapshot(name string) {
	op := w.clients.Do(&client.Operation{Verb: client.CreateSnapshot, Name: name})
	if op.Snapshot == nil {
		return
	}

	w.expect(requestsSucceed, time.Minute, "the snapshot of "+name+" is not ready", func() bool {
		return w.Newest.Snapshots[op.Snapshot.Name].State == logv1.SnapshotState_SNAPSHOT_STATE_READY
	})
}

// move requests the migration of a VM. Unless the request is refused, the migration must succeed.
func (w *env) move(name string, verb client.Verb) {
	op := w.clients.Do(&client.Operation{Verb: verb, Name: name})
	target := op.VM.GetMigration().GetOther()
	if target == nil {
		return
	}
	if w.ByID(target.NodeId).HasTakenPort(op.VM.Spec) {
		w.Excuse(exemption.PortOfOtherProgram)
		return
	}

	w.expect(requestsSucceed, 2*time.Minute, fmt.Sprint("the move has not succeeded: ", op), func() bool {
		return w.Newest.VMs[name].Migration.State == logv1.MigrationState_MIGRATION_STATE_DONE
	})
}
