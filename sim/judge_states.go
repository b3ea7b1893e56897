package sim

// judgeStates checks that all states with the same revision have the same hash, on servers and in
// responses.
type judgeStates struct{ at map[uint64]stateAt }

type stateAt struct {
	hash uint64
	who  string
}

func (j *judgeStates) subscribe(w *env) {
	eachGeneration(w, func() { j.at = map[uint64]stateAt{} })
	on(w, func(e StateSeen) { j.checkHash(w, e.Machine, e.State.Revision(), e.Hash) })
}

func (j *judgeStates) checkHash(w *env, m *Machine, index, hash uint64) {
	old, ok := j.at[index]
	if !ok {
		j.at[index] = stateAt{hash, m.Name}
		return
	}
	w.checks["states"]++
	if old.hash != hash {
		w.failRun("equal state at equal index", "at index %d %s has state %016x and %s has %016x", index, old.who, old.hash, m.Name, hash)
	}
}
