package client

import (
	"strings"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
)

// answers follows the answers that the cluster remembers (docs/requests.md).
type answers struct {
	records map[string]*logv1.DedupeRecord // by the key in the state
	count   int
	// displaced has the last entry that has dropped an answer while there were too many, by user.
	displaced map[string]uint64
}

func (a *answers) follow(w *world.World) {
	a.records = map[string]*logv1.DedupeRecord{}
	a.displaced = map[string]uint64{}
	limit := record.CurrentLimits().Answers
	world.Observe(w, func(e world.StateLoaded) {
		if !e.Gap {
			return
		}
		clear(a.records)
		a.count = 0
		e.State.Records(func(key string, value []byte) {
			if d := (&logv1.DedupeRecord{}); strings.HasPrefix(key, "d/") && logv1.Decode(value, d) == nil {
				a.set(key, d)
			}
		})
	})
	world.Observe(w, func(e world.EntryApplied) {
		for i := range e.Changes {
			c := &e.Changes[i]
			if d, ok := c.Record.(*logv1.DedupeRecord); ok {
				a.set(c.Key, d)
			} else if old := a.records[c.Key]; old != nil {
				if user, _, _ := strings.Cut(old.Key, "\x00"); a.count > limit {
					a.displaced[user] = c.Index
				}
				a.set(c.Key, nil)
			}
		}
	})
}

// set stores an answer, or deletes it if d is nil. A large answer counts once for each KiB.
func (a *answers) set(key string, d *logv1.DedupeRecord) {
	if old := a.records[key]; old != nil {
		a.count -= 1 + logv1.Size(old)>>10
		delete(a.records, key)
	}
	if d != nil {
		a.count = a.count + 1 + logv1.Size(d)>>10
		a.records[key] = d
	}
}
