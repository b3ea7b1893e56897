package check

import (
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
)

// The witness detects a stale response across VM names, and proves only histories that fit the model
// in log order.
func TestWitnessProvesOnlyValidHistories(t *testing.T) {
	s := int64(time.Second)
	created := &client.Operation{Client: 1, Verb: client.Create, Name: "a", Call: s, Return: 2 * s, Revision: 9,
		VM: &logv1.VM{Uid: "1-9", Run: true, RunGeneration: 1, SpecGeneration: 1}}
	none := func(call int64, revision uint64) *client.Operation {
		return &client.Operation{Client: 2, Verb: client.Get, Name: "b", Call: call, Return: call + s, Revision: revision}
	}
	for _, c := range []struct {
		what    string
		history []*client.Operation
		broken  bool
	}{
		{"in its order", []*client.Operation{created, none(3*s, 9)}, false},
		{"as old as it may be: asked before the answer", []*client.Operation{created, none(2*s, 8)}, false},
		{"a stale read that was asked for", []*client.Operation{created, {Verb: client.StaleGet, Name: "b", Call: 3 * s, Return: 4 * s, Revision: 8}}, false},
		{"too old", []*client.Operation{created, none(3*s, 8)}, true},
	} {
		w := newEnv(t)
		w.clients.History = c.history
		w.checkHistories()
		if (w.Failure != nil) != c.broken || (w.checks["witness"] == 0 && !c.broken) {
			t.Errorf("%s: %v", c.what, w.Failure)
		}
		w.Close()
	}

	lost := &client.Operation{Client: 1, Verb: client.Delete, Name: "a", Call: 3 * s, Unknown: true, Key: "done"}
	gone := &client.Operation{Client: 2, Verb: client.Get, Name: "a", Call: 5 * s, Return: 6 * s, Revision: 12}
	ops := HistoriesByName([]*client.Operation{created, lost, gone})["a"]
	executed := map[string]uint64{}
	if provesLinearizable(executed, ops) {
		t.Error("it is gone, and nothing is known to have deleted it: that is proven")
	}
	executed["done"] = 11
	if !provesLinearizable(executed, ops) {
		t.Error("created, deleted in nobody's hearing, and gone is not proven")
	}
	executed["done"] = 13
	if provesLinearizable(executed, ops) {
		t.Error("gone before it was deleted is proven")
	}
	if porcupine.CheckOperations(HistoryModel, ops) != true {
		t.Error("the search does not find what the witness does not know")
	}
}
