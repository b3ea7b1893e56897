package check

import (
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/vmm/shim"
)

// instancesChecker checks that at most one instance of a VM runs, across the process tables of all
// machines. An instance that awaits a migration, or is halted for one, runs no guest code and
// doesn't count.
//
// The count can rise only at a fork, a takeover, or a resume after a failed migration, so it is
// checked then.
//
// The checker also checks that no instance is forked twice.
type instancesChecker struct {
	forks map[shim.Instance]bool
}

func (ck *instancesChecker) subscribe(w *env) {
	ck.forks = map[shim.Instance]bool{}
	on(w, func(e world.GuestStarted) { ck.onGuestStart(w, e.Guest) })
	on(w, func(e world.GuestResumed) { ck.checkSingleInstance(w, e.Guest) })
}

func (ck *instancesChecker) onGuestStart(w *env, g *world.Guest) {
	ck.checkSingleInstance(w, g)
	if ck.forks[g.Instance] {
		w.FailRun("an instance is forked once", "%s: %s runs a second time", g.Machine.Name, g.Instance)
	}
	ck.forks[g.Instance] = true
	if d := g.Dir.Shim; d != nil && d.Timer == 0 && d.Logic.Path != "" {
		w.FailRun("no fork before the timer stands", "%s: %s", g.Machine.Name, g.Instance)
	}
}

// checkSingleInstance counts the running instances of a VM whose guest starts or resumes.
func (ck *instancesChecker) checkSingleInstance(w *env, g *world.Guest) {
	w.checks["instances"]++
	n := 0
	where := ""
	w.EachGuest(func(o *world.Guest) {
		if o.Instance.UID == g.Instance.UID && o.MayRunCode() {
			n++
			where += " " + o.Machine.Name + ":" + o.Instance.String()
		}
	})
	if n > 1 {
		w.FailRun("never two instances", "VM %s has %d live instances:%s", g.Instance.UID, n, where)
	}
}
