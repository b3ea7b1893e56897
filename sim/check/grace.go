package check

import (
	"cmp"
	"time"

	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// graceChecker checks that a host asks a guest to power off, and waits for the grace period of its
// spec, before it kills the guest. A request can give another period to a guest that is older than the request. These guests may be killed at once:
//   - a guest that has not booted, or is no longer assigned to the host
//   - a guest that is being moved, or that a snapshot replaces
type graceChecker struct{ shutdowns map[*world.Dir]*shutdown }

// shutdown is the progress of one daemon in ending a guest.
type shutdown struct {
	daemon   uint64 // of the daemon
	instance shim.Instance
	deadline int64 // the end of the grace period on the machine's clock; 0 before the Stop
	killed   bool
}

func (ck *graceChecker) subscribe(w *env) {
	ck.shutdowns = map[*world.Dir]*shutdown{}
	on(w, func(e world.ActionOrdered) { ck.onAction(w, e.Daemon, e.Action) })
}

func (ck *graceChecker) onAction(w *env, d *world.Daemon, a vmm.Action) {
	dir, ok := d.Machine.Dirs.Get(a.Instance.UID)
	if !ok || a.Verb != vmm.Stop && a.Verb != vmm.Kill {
		return
	}
	g := dir.Guest
	as := a.Assignment
	now := d.Machine.BootTime()
	s := ck.shutdowns[dir]
	if s == nil || s.daemon != d.PID || s.instance != a.Instance {
		s = &shutdown{daemon: d.PID, instance: a.Instance}
		ck.shutdowns[dir] = s
	}
	if a.Verb == vmm.Stop {
		s.deadline = now + int64(cmp.Or(as.GetSpec().StopGraceMs(), dir.StopGraceMs))*int64(time.Millisecond)
		if grace, ok := newest.OrderedGrace(as, a.Instance.Index, dir.RunGeneration); ok {
			s.deadline = now + grace
		}
	}
	if a.Verb != vmm.Kill || s.killed {
		return
	}
	s.killed = true
	if g == nil || g.Instance != a.Instance {
		return
	}
	// The daemon may not have seen yet that the guest is ready.
	booted := g.Ready && now-g.ReadyAt > int64(time.Second) && !w.PausedSince(d.Machine, g.ForkedAt)
	migrating := as.GetMigration() != nil || dir.HandedOver != 0 || g.Incoming != 0
	if !booted || g.Dying || migrating || as.GetIncarnation().GetIndex() != g.Instance.Index || as.Restore != nil {
		return
	}
	w.checks["grace"]++
	if s.deadline == 0 || now < s.deadline {
		w.FailRun("a guest gets its grace period", "%s kills %s at %v; its grace period ends at %v (0: it was not asked to power off)",
			d.Machine.Name, g.Instance, time.Duration(now), time.Duration(s.deadline))
	}
}
