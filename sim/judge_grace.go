package sim

import (
	"time"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// judgeGrace checks that a host asks a guest to power off, and waits for the grace period of its
// spec, before it kills the guest. These guests may be killed at once:
//   - a guest that has not booted, or is no longer assigned to the host
//   - a guest that is being moved, or that a snapshot replaces
type judgeGrace struct{ shutdowns map[*vmDir]*shutdown }

// shutdown is the progress of one daemon in ending a guest.
type shutdown struct {
	life     uint64 // of the daemon
	instance shim.Instance
	deadline int64 // the end of the grace period on the machine's clock; 0 before the Stop
	killed   bool
}

func (j *judgeGrace) subscribe(w *env) {
	j.shutdowns = map[*vmDir]*shutdown{}
	on(w, func(e ActionOrdered) { j.onAction(w, e.Daemon, e.Action) })
}

func (j *judgeGrace) onAction(w *env, d *Daemon, a vmm.Action) {
	dir, ok := d.m.dirs.Get(a.Instance.UID)
	if !ok || a.Verb != vmm.Stop && a.Verb != vmm.Kill {
		return
	}
	g, as, now := dir.guest, a.Assignment, d.m.bootTime()
	s := j.shutdowns[dir]
	if s == nil || s.life != d.life || s.instance != a.Instance {
		s = &shutdown{life: d.life, instance: a.Instance}
		j.shutdowns[dir] = s
	}
	if a.Verb == vmm.Stop {
		s.deadline = now + int64(as.GetSpec().GetStopGraceMs())*int64(time.Millisecond)
	}
	if a.Verb != vmm.Kill || s.killed {
		return
	}
	s.killed = true
	if g == nil || g.instance != a.Instance {
		return
	}
	// The daemon may not have seen yet that the guest is ready.
	booted := g.ready && now-g.readyAt > int64(time.Second) && !w.pausedSince(d.m, g.forkedAt)
	moving := as.GetMigration() != nil || dir.handedOver != 0 || g.incoming != 0
	if !booted || g.dying || moving || as.GetIncarnation().GetIndex() != g.instance.Index || as.Restore != nil {
		return
	}
	w.checks["grace"]++
	if s.deadline == 0 || now < s.deadline {
		w.failRun("a guest gets its grace period", "%s kills %s at %v; its grace period ends at %v (0: it was not asked to power off)",
			d.m.Name, g.instance, time.Duration(now), time.Duration(s.deadline))
	}
}
