package check

import "github.com/blixard/blixard/sim/world"

// statesChecker checks that all states with the same revision have the same hash, on servers and in
// responses.
type statesChecker struct{ at map[uint64]stateAt }

type stateAt struct {
	hash uint64
	who  string
}

func (ck *statesChecker) subscribe(w *env) {
	w.eachGeneration(func() { ck.at = map[uint64]stateAt{} })
	on(w, func(e world.StateSeen) { ck.checkHash(w, e.Machine, e.State.Revision(), e.Hash) })
}

func (ck *statesChecker) checkHash(w *env, machine *world.Machine, index, hash uint64) {
	old, ok := ck.at[index]
	if !ok {
		ck.at[index] = stateAt{hash, machine.Name}
		return
	}
	w.checks["states"]++
	if old.hash != hash {
		w.FailRun("equal state at equal index", "at index %d %s has state %016x and %s has %016x",
			index, old.who, old.hash, machine.Name, hash)
	}
}
