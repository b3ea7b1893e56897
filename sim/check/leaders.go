package check

import "github.com/blixard/blixard/sim/world"

// leadersChecker checks that a term has at most one leader.
type leadersChecker struct{ byTerm map[uint64]string }

func (ck *leadersChecker) subscribe(w *env) {
	w.eachGeneration(func() { ck.byTerm = map[uint64]string{} })
	on(w, func(e world.NodeStepped) {
		if term := e.Daemon.Node.Leads(); term != 0 && e.Daemon.Machine.Server {
			ck.onLeader(w, e.Daemon.Machine, term)
		}
	})
}

func (ck *leadersChecker) onLeader(w *env, machine *world.Machine, term uint64) {
	old, ok := ck.byTerm[term]
	if !ok {
		ck.byTerm[term] = machine.Name
		w.checks["leaders"]++
		return
	}
	if old != machine.Name {
		w.FailRun("one leader a term", "%s and %s both lead term %d", old, machine.Name, term)
	}
}
