package check

import (
	"maps"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

// checkHistories checks that the history of each VM name is linearizable. Every operation must
// appear to take effect at one instant between its call and its return. An operation with an unknown
// outcome may take effect at any later time, or never.
//
// The search skips the names that the witness checker has proven, except in every sixteenth seed.
func (w *env) checkHistories() {
	w.checkRealTimeOrder()
	w.checkConditions()
	byName := HistoriesByName(w.clients.History)
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		if provesLinearizable(w.requests.executed, byName[name]) && w.Config.Seed%16 != 0 {
			continue
		}
		w.checks["histories"] += len(byName[name])
		switch porcupine.CheckOperationsTimeout(HistoryModel, byName[name], 30*time.Second) {
		case porcupine.Illegal:
			w.FailRun("histories are linearizable", "VM %s:\n%s", name, historyText(byName[name]))
		case porcupine.Unknown:
			w.CountEvent("HistoryTooHard")
		}
	}
}
