package sim

// judgeLeaders checks that a term has at most one leader.
type judgeLeaders struct{ byTerm map[uint64]string }

func (j *judgeLeaders) onLeader(w *World, m *Machine, term uint64) {
	old, ok := j.byTerm[term]
	if !ok {
		j.byTerm[term] = m.Name
		w.judges.judged["leaders"]++
		return
	}
	if old != m.Name {
		w.failRun("one leader a term", "%s and %s both lead term %d", old, m.Name, term)
	}
}
