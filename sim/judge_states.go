package sim

import "github.com/blixard/blixard/core/cluster"

// judgeStates checks that all states with the same revision have the same hash, on servers and in
// responses.
type judgeStates struct{ at map[uint64]stateAt }

type stateAt struct {
	hash uint64
	who  string
}

func (j *judgeStates) checkHash(w *World, m *Machine, v *cluster.State) {
	index, hash := v.Revision(), v.Hash()
	w.trace.foldUint(hash)
	old, ok := j.at[index]
	if !ok {
		j.at[index] = stateAt{hash, m.Name}
		return
	}
	w.judges.judged["states"]++
	if old.hash != hash {
		w.failRun("equal state at equal index", "at index %d %s has state %016x and %s has %016x", index, old.who, old.hash, m.Name, hash)
	}
}
