package sim

import (
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// judgeUndisturbed checks that a host stops a VM that should run only after enough consecutive
// failed probes. A daemon restart, an old message, a new epoch or a pause of the host must not stop
// it. A shim that has read a later deadline must move its timer.
type judgeUndisturbed struct{}

func (j *judgeUndisturbed) subscribe(w *env) {
	on(w, func(e ActionOrdered) { j.onAction(w, e.Daemon.m, e.Action) })
	on(w, func(e TimerExpired) { j.onTimer(w, e.Shim) })
}

// onAction checks that a Stop or Kill has a reason.
func (j *judgeUndisturbed) onAction(w *env, m *Machine, a vmm.Action) {
	d, ok := m.dirs.Get(a.Instance.UID)
	if !ok || d.guest == nil || a.Verb == vmm.Probe {
		return
	}
	w.checks["undisturbed"]++
	g := d.guest
	if a.Verb != vmm.Stop && a.Verb != vmm.Kill || !g.ready || d.handedOver != 0 || g.dying || g.instance != a.Instance {
		return
	}
	// A daemon that was paused may have missed that the guest became ready.
	if !shouldKeepRunning(w, m, d) || w.pausedSince(m, g.forkedAt) {
		return
	}
	if g.failedProbes == 0 || g.failedProbes < g.failureThreshold {
		w.failRun("no VM is ended that should run", "%s orders %s for the VM %s (%s), which should run there at index %d. No restart is due, and it is not unhealthy (%d failed probes in a row).",
			m.Name, a.Verb, w.newest.names[d.uid], g.instance, w.newest.index, g.failedProbes)
	}
}

// onTimer checks that a shim whose timer expires has not ignored an extension.
func (j *judgeUndisturbed) onTimer(w *env, s *shimProc) {
	if s.sawExtension && len(s.inbox) == 0 && s.machine.Phase == shim.Running && s.machine.Change == nil {
		w.failRun("no VM is ended that should run", "%s: the timer of %s rings, though its shim has read that the lease was extended", s.m.Name, s.dir.uid)
	}
}

// shouldKeepRunning reports whether the newest state requires this very instance to run here, with
// no restart pending.
func shouldKeepRunning(w *env, m *Machine, d *vmDir) bool {
	i := d.guest.instance
	vm := w.newest.vmByUID(i.UID)
	p := vm.GetPlacement()
	if w.newest.nodes[p.GetNodeId()].GetLost() {
		return false // a host that was removed as lost stops its VMs when it returns
	}
	return p != nil && vm.Run && !vm.Deleting && !p.Leaving && !p.Held && !cluster.StoppedForMove(vm) && requestedRuns(vm) == d.runGeneration && !w.specs.mayRestartForSpec(vm, d) && w.byID(p.NodeId) == m &&
		p.Incarnation.GetIndex() == i.Index && p.Incarnation.GetGeneration() == i.Generation
}
