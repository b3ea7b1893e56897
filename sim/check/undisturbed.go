package check

import (
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// undisturbedChecker checks that a host stops a VM that should run only for a shutdown, for a damaged disk, or after
// enough consecutive failed probes. A daemon restart, an old message, a new epoch or a pause of the host
// must not stop it. A shim that has read a later deadline must move its timer.
type undisturbedChecker struct{}

func (ck *undisturbedChecker) subscribe(w *env) {
	on(w, func(e world.ActionOrdered) { ck.onAction(w, e.Daemon.Machine, e.Action) })
	on(w, func(e world.TimerExpired) { ck.onTimer(w, e.Shim) })
}

// onAction checks that a Stop or Kill has a reason.
func (ck *undisturbedChecker) onAction(w *env, m *world.Machine, a vmm.Action) {
	d, ok := m.Dirs.Get(a.Instance.UID)
	if !ok || d.Guest == nil || a.Verb == vmm.Probe {
		return
	}
	w.checks["undisturbed"]++
	g := d.Guest
	if a.Verb != vmm.Stop && a.Verb != vmm.Kill || !g.Ready || d.HandedOver != 0 || g.Dying || g.Instance != a.Instance {
		return
	}
	if m.ShutdownSince(g.ForkedAt) || w.damage.hasDamagedDisk(g) {
		return
	}
	// A daemon that was paused may have missed that the guest became ready.
	if !w.shouldKeepRunning(m, d) || w.PausedSince(m, g.ForkedAt) {
		return
	}
	if g.FailedProbes == 0 || g.FailedProbes < g.FailureThreshold {
		w.FailRun("no VM is ended that should run",
			"%s orders %s for the VM %s (%s), which should run there at index %d. No restart is due, and it is not unhealthy (%d failed probes in a row).",
			m.Name, a.Verb, w.Newest.Names[d.UID], g.Instance, w.Newest.Index, g.FailedProbes)
	}
}

// onTimer checks that a shim whose timer expires has not ignored an extension.
func (ck *undisturbedChecker) onTimer(w *env, s *world.Shim) {
	if s.SawExtension && len(s.Inbox) == 0 && s.Logic.Phase == shim.Running && s.Logic.Change == nil {
		w.FailRun("no VM is ended that should run", "%s: the timer of %s rings, though its shim has read that the lease was extended",
			s.Machine.Name, s.Dir.UID)
	}
}

// shouldKeepRunning reports whether the newest state requires this very instance to run here, with
// no restart pending.
func (w *env) shouldKeepRunning(m *world.Machine, d *world.Dir) bool {
	i := d.Guest.Instance
	vm := w.Newest.VMByUID(i.UID)
	p := vm.GetPlacement()
	if w.Newest.Nodes[p.GetNodeId()].GetLost() {
		return false // a host that was removed as lost stops its VMs when it returns
	}
	return p != nil && vm.Run && !vm.Deleting && !p.Leaving && !p.Held && !cluster.StoppedForMigration(vm) &&
		requestedRuns(vm) == d.RunGeneration && !w.specs.mayRestartForSpec(vm, d) && w.ByID(p.NodeId) == m &&
		p.Incarnation.GetIndex() == i.Index && p.Incarnation.GetGeneration() == i.Generation
}
