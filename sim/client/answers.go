package client

import (
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
)

// answers follows the answers that the cluster remembers (docs/spec/requests.md).
type answers struct {
	records map[string]*logv1.DedupeRecord // by the key in the state
	count   int                            // the sum of their weights
	// displaced has the last entry that has dropped an answer while there were too many, by user.
	displaced map[string]uint64
}

func (a *answers) follow(w *world.World) {
	a.records = map[string]*logv1.DedupeRecord{}
	a.displaced = map[string]uint64{}
	limit := record.CurrentLimits().Answers

	world.Observe(w, func(e world.StateLoaded) {
		if e.Gap {
			a.reload(e.State)
		}
	})
	world.Observe(w, func(e world.EntryApplied) {
		for i := range e.Changes {
			a.apply(&e.Changes[i], limit)
		}
	})
}

// reload replaces all answers by those of a state.
func (a *answers) reload(state *cluster.State) {
	clear(a.records)
	a.count = 0

	state.Records(func(key string, value []byte) {
		if !strings.HasPrefix(key, "d/") {
			return
		}
		answer := &logv1.DedupeRecord{}
		if err := proto.Unmarshal(value, answer); err == nil {
			a.set(key, answer)
		}
	})
}

// apply follows a change of the state, which may store or drop an answer.
func (a *answers) apply(change *cluster.Change, limit int) {
	if answer, ok := change.Record.(*logv1.DedupeRecord); ok {
		a.set(change.Key, answer)
		return
	}

	dropped := a.records[change.Key]
	if dropped == nil {
		return
	}
	if a.count > limit {
		user, _, _ := strings.Cut(dropped.Key, "\x00")
		a.displaced[user] = change.Index
	}
	a.remove(change.Key)
}

func (a *answers) set(key string, answer *logv1.DedupeRecord) {
	a.remove(key)
	a.records[key] = answer
	a.count += weightOf(answer)
}

func (a *answers) remove(key string) {
	if old := a.records[key]; old != nil {
		a.count -= weightOf(old)
		delete(a.records, key)
	}
}

// weightOf returns how much an answer counts towards the limit: 1, and 1 more for each KiB.
func weightOf(answer *logv1.DedupeRecord) int { return 1 + proto.Size(answer)/1024 }
