package sim

import "github.com/blixard/blixard/vmm/shim"

// judgeCopies checks that at most one instance of a VM runs, across the process tables of all
// machines. An instance that awaits a migration, or is halted for one, runs no guest code and
// doesn't count.
//
// The count can rise only at a fork, a takeover, or a resume after a failed migration, so it is
// checked then.
//
// The judge also checks that no instance is forked twice.
type judgeCopies struct {
	forks map[shim.Instance]bool
}

func (j *judgeCopies) subscribe(w *env) {
	eachGeneration(w, func() { j.forks = map[shim.Instance]bool{} })
	on(w, func(e GuestStarted) { j.onGuestStart(w, e.Guest) })
	on(w, func(e GuestResumed) { j.checkSingleCopy(w, e.Guest) })
}

func (j *judgeCopies) onGuestStart(w *env, g *guest) {
	j.checkSingleCopy(w, g)
	if j.forks[g.instance] {
		w.failRun("an instance is forked once", "%s: %s runs a second time", g.m.Name, g.instance)
	}
	j.forks[g.instance] = true
	if d := g.dir.shim; d != nil && d.timer == 0 && d.machine.Path != "" {
		w.failRun("no fork before the timer stands", "%s: %s", g.m.Name, g.instance)
	}
}

// checkSingleCopy counts the running instances of a VM whose guest starts or resumes.
func (j *judgeCopies) checkSingleCopy(w *env, g *guest) {
	w.checks["copies"]++
	n, where := 0, ""
	w.eachGuest(func(o *guest) {
		if o.instance.UID == g.instance.UID && o.mayRunCode() {
			n++
			where += " " + o.m.Name + ":" + o.instance.String()
		}
	})
	if n > 1 {
		w.failRun("never two copies", "VM %s has %d live instances:%s", g.instance.UID, n, where)
	}
}
