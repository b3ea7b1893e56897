package check

import (
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// undisturbedChecker checks that a host stops a VM that should run only for a shutdown, for a damaged disk, after
// enough consecutive failed probes, or if it was fenced while the VM was suspended. A daemon restart, an old message, a new
// epoch, a suspension or a pause of the host must not stop it. A shim that has read a later deadline must move its timer.
type undisturbedChecker struct{}

func (ck *undisturbedChecker) subscribe(w *env) {
	on(w, func(e world.ActionIssued) { ck.onAction(w, e.Daemon.Machine, e.Action) })
	on(w, func(e world.TimerExpired) { ck.onTimer(w, e.Shim) })
}

// onAction checks that a Stop or Kill has a reason.
func (ck *undisturbedChecker) onAction(w *env, machine *world.Machine, action vmm.Action) {
	dir, ok := machine.Dirs.Get(action.Instance.UID)
	if !ok || dir.Guest == nil || action.Verb == vmm.Probe {
		return
	}
	w.checks["undisturbed"]++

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
	isStoppedByCluster := placement.Leaving || placement.Held || cluster.StoppedForMigration(vm)
	isRestartDue := requestedRuns(vm) != dir.RunGeneration || w.specs.mayRestartForSpec(vm, dir)
	return !isStoppedByUser && !isStoppedByCluster && !isRestartDue
}
