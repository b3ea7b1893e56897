package check

import (
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// undisturbedChecker checks that a host stops a VM that should run only for a shutdown, for a damaged disk, after
// enough consecutive failed probes, or if it was fenced while the VM was suspended. A daemon restart, an old message, a new
// epoch, a suspension or a pause of the host must not stop it. A shim that has read a later deadline must move its timer.
type undisturbedChecker struct {
	// cancelledOrders has, by uid, the revision of the last assignment with which a move or a drain has stopped a one-off,
	// if that move or drain has ended since. Any other VM then gets a restart, which is the reason for the rest of its stop.
	cancelledOrders map[string]uint64
	// stopOrders has the revision of the assignment that has required the Stop of an instance.
	stopOrders map[shim.Instance]uint64
}

func (ck *undisturbedChecker) subscribe(w *env) {
	w.eachGeneration(func() {
		ck.cancelledOrders = map[string]uint64{}
		ck.stopOrders = map[shim.Instance]uint64{}
	})
	w.onEntry(ck.onEntry)
	on(w, func(e world.ActionIssued) { ck.onAction(w, e.Daemon.Machine, e.Action) })
	on(w, func(e world.TimerExpired) { ck.onTimer(w, e.Shim) })
}

func (ck *undisturbedChecker) onEntry(_ *env, latest *newest.State) {
	for _, change := range latest.ChangedVMs {
		isCancelled := isStoppedByCluster(change.Old) && !isStoppedByCluster(change.New)
		if isCancelled && change.New.GetSpec().GetOneOff() {
			ck.cancelledOrders[change.Old.Uid] = change.Old.AssignmentRevision
		}
	}
}

// followsCancelledOrder reports whether the host has begun to stop a one-off for a move or a drain that has ended since.
func (ck *undisturbedChecker) followsCancelledOrder(instance shim.Instance) bool {
	order := ck.stopOrders[instance]
	return order != 0 && order <= ck.cancelledOrders[instance.UID]
}

// onAction checks that a Stop or Kill has a reason.
func (ck *undisturbedChecker) onAction(w *env, machine *world.Machine, action vmm.Action) {
	dir, ok := machine.Dirs.Get(action.Instance.UID)
	if !ok || dir.Guest == nil || action.Verb == vmm.Probe {
		return
	}
	w.checks["undisturbed"]++

	if action.Verb == vmm.Stop && !action.Assignment.GetRun() && ck.stopOrders[action.Instance] == 0 {
		ck.stopOrders[action.Instance] = action.Assignment.GetRevision()
	}

	guest := dir.Guest
	endsGuest := isOneOf(action.Verb, vmm.Stop, vmm.Kill) && guest.Instance == action.Instance
	isUp := guest.Ready && !guest.Dying && dir.HandedOver == 0
	if !endsGuest || !isUp {
		return
	}

	isUnhealthy := guest.FailedProbes > 0 && guest.FailedProbes >= guest.FailureThreshold
	if isUnhealthy || machine.ShutdownSince(guest.ForkedAt) || !w.shouldKeepRunning(machine, dir) {
		return
	}

	hasHungAgent := dir.AwaitsAgent && hasBootTimedOut(guest)
	isExcused := w.mayNotContinue(dir, action) ||
		w.Excuses(exemption.StopOfOneOffContinues, ck.followsCancelledOrder(guest.Instance)) ||
		w.Excuses(exemption.KillWithoutRunDir, dir.IsCutOff()) ||
		w.Excuses(exemption.DamagedRecord, dir.HasLostRecord()) ||
		w.Excuses(exemption.KillForDamagedDisk, w.damage.hasDamagedDisk(guest)) ||
		w.Excuses(exemption.KillAfterBootTimeout, action.Verb == vmm.Kill && hasHungAgent)
	if !isExcused {
		w.FailRun("no VM is ended that should run",
			"%s issues %s for the VM %s (%s), which should run there at index %d. No restart is due, and it is not unhealthy (%d failed probes in a row).",
			machine.Name, action.Verb, w.Newest.Names[dir.UID], guest.Instance, w.Newest.Index, guest.FailedProbes)
	}
}

// onTimer checks that a shim whose timer expires has not ignored an extension.
func (ck *undisturbedChecker) onTimer(w *env, s *world.Shim) {
	isIdle := !s.Busy && len(s.Inbox) == 0 && s.Logic.Phase == shim.Running && s.Logic.Change == nil
	if s.SawExtension && isIdle {
		w.FailRun("no VM is ended that should run", "%s: the timer of %s rings, though its shim has read that the lease was extended",
			s.Machine.Name, s.Dir.UID)
	}
}

// shouldKeepRunning reports whether the newest state requires this very instance to run here, with
// no restart pending.
func (w *env) shouldKeepRunning(machine *world.Machine, dir *world.Dir) bool {
	instance := dir.Guest.Instance
	vm := w.Newest.VMByUID(instance.UID)
	placement := vm.GetPlacement()
	if placement == nil || w.ByID(placement.NodeId) != machine || !isInstanceOf(instance, placement) {
		return false
	}
	if w.Newest.Nodes[placement.NodeId].GetLost() {
		return false // a host that was removed as lost stops its VMs when it returns
	}

	isStoppedByUser := !vm.Run || vm.Deleting
	isRestartDue := requestedRuns(vm) != dir.RunGeneration || w.specs.mayRestartForSpec(vm, dir)
	return !isStoppedByUser && !placement.Leaving && !isStoppedByCluster(vm) && !isRestartDue
}

// isStoppedByCluster reports whether a drain or an offline move keeps a VM, which may be nil, stopped on its host.
func isStoppedByCluster(vm *logv1.VM) bool {
	return vm != nil && (vm.Placement.GetHeld() || cluster.StoppedForMigration(vm))
}
