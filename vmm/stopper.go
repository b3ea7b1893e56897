package vmm

import (
	"slices"
)

// Stopper shuts down the guests of a host that has left its cluster, each with the grace period of its start.
type Stopper struct {
	context      Context
	hasInventory bool
	// running has the units whose guests may still power off by themselves.
	running []*Unit
}

// NewStopper returns a Stopper for an executor that has not sent its inventory yet.
func NewStopper(now int64) *Stopper {
	var lastID uint64
	nextID := func() uint64 {
		lastID++
		return lastID
	}
	return &Stopper{context: Context{ShutdownAt: now, NextID: nextID}}
}

// Step takes an observation of the executor, which may be empty, and returns the actions that are due.
func (s *Stopper) Step(now int64, o Observed) (actions []Action) {
	if o.Inventory {
		s.hasInventory = true
		for _, report := range o.Reports {
			s.running = append(s.running, NewUnit(report.Instance.UID))
		}
	}

	for _, u := range s.running {
		for _, report := range o.Reports {
			if report.Instance.UID == u.UID {
				u.Observe(now, report)
			}
		}
		for _, done := range o.Done {
			if done.UID == u.UID {
				u.Finish(now, done)
			}
		}
		if action := s.plan(now, u); action != nil {
			actions = append(actions, *action)
		}
	}

	s.running = slices.DeleteFunc(s.running, func(u *Unit) bool { return !u.MayHaveProcess() || u.killedAt != 0 })
	return actions
}

func (s *Stopper) plan(now int64, u *Unit) *Action {
	// A host that has left gets no further lease, so a suspended guest can never use its grace period.
	if u.isSuspended() {
		return u.planKill(now, s.context)
	}
	return u.ShutDown(now, s.context)
}

// IsDone reports whether each guest has ended, or has got a Kill. A process can outlast that, so the caller must
// verify their end.
func (s *Stopper) IsDone() bool { return s.hasInventory && len(s.running) == 0 }
