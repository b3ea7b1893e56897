package sim

import (
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// judgeUndisturbed checks that a host stops a VM that should run only after enough consecutive
// failed probes. A daemon restart, an old message, a new epoch or a pause of the host must not stop
// it. A shim that has read a later deadline must move its timer.
type judgeUndisturbed struct{}

// onAction checks that a Stop or Kill has a reason.
func (j *judgeUndisturbed) onAction(w *World, m *Machine, a vmm.Action) {
	d, ok := m.dirs.Get(a.Instance.UID)
	if !ok || d.guest == nil {
		return
	}
	w.judges.judged["undisturbed"]++
	g := d.guest
	if a.Verb != vmm.Stop && a.Verb != vmm.Kill || !g.ready || d.handedOver != 0 || g.dying || g.instance != a.Instance {
		return
	}
	// A daemon that was paused may have missed that the guest became ready.
	if !w.judges.placed.shouldKeepRunning(w, m, d) || w.pausedSince(m, g.forkedAt) {
		return
	}
	if g.failedProbes == 0 || g.failedProbes < g.failureThreshold {
		w.failRun("no VM is ended that should run", "%s orders %s for the VM %s (%s), which should run there at index %d. No restart is due, and it is not unhealthy (%d failed probes in a row).",
			m.Name, a.Verb, w.judges.newest.names[d.uid], g.instance, w.judges.newest.index, g.failedProbes)
	}
}

// countProbe records the result of a probe. Failures during the start period count only after a
// first success. Failures that the host may have caused never count.
func (g *guest) countProbe(h *logv1.Health, d vmm.Done) {
	const late = int64(time.Second) // the daemon may get the result this much later
	g.failureThreshold = h.GetUnhealthyThreshold()
	switch {
	case d.Err == "":
		g.failedProbes, g.answered = 0, true
	case d.Unknown, !g.answered && g.m.bootTime()-g.readyAt+late < int64(h.GetStartPeriodMs())*int64(time.Millisecond):
	default:
		g.failedProbes++
	}
}

// onTimer checks that a shim whose timer expires has not ignored an extension.
func (j *judgeUndisturbed) onTimer(s *shimProc) {
	if s.sawExtension && len(s.inbox) == 0 && s.machine.Phase == shim.Running && s.machine.Change == nil {
		s.m.w.failRun("no VM is ended that should run", "%s: the timer of %s rings, though its shim has read that the lease was extended", s.m.Name, s.dir.uid)
	}
}
