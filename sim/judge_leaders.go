package sim

// judgeLeaders checks that a term has at most one leader.
type judgeLeaders struct{ byTerm map[uint64]string }

func (j *judgeLeaders) subscribe(w *env) {
	eachGeneration(w, func() { j.byTerm = map[uint64]string{} })
	on(w, func(e NodeStepped) {
		if term := e.Daemon.node.Leads(); term != 0 && e.Daemon.m.Server {
			j.onLeader(w, e.Daemon.m, term)
		}
	})
}

func (j *judgeLeaders) onLeader(w *env, m *Machine, term uint64) {
	old, ok := j.byTerm[term]
	if !ok {
		j.byTerm[term] = m.Name
		w.checks["leaders"]++
		return
	}
	if old != m.Name {
		w.failRun("one leader a term", "%s and %s both lead term %d", old, m.Name, term)
	}
}
