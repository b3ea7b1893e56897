// Package retention has the limits for what the state keeps, and for the work of one log entry.
package retention

import "cmp"

// Limits must be the same on all servers of a cluster.
type Limits struct {
	// Answers limits the remembered answers of all users together. Beyond it, the user with the most of them loses the oldest.
	Answers int
	// Removals limits the deletions that are kept for watchers and for the network table.
	Removals int
	// EventBytes and EventAge limit the events. The age is in nanoseconds of logged time.
	EventBytes int
	EventAge   uint64
	// PerEntry limits the waiting VMs and the unused files that one entry looks at.
	PerEntry int
	// Repairs limits the volumes of one RepairCopiesOp.
	Repairs int
}

var override Limits

// Current returns the limits for a new state.
func Current() Limits {
	o := override
	return Limits{
		Answers: cmp.Or(o.Answers, 200_000), Removals: cmp.Or(o.Removals, 1<<16),
		EventBytes: cmp.Or(o.EventBytes, 8<<20), EventAge: cmp.Or(o.EventAge, 7*24*3600*1e9),
		PerEntry: cmp.Or(o.PerEntry, 128), Repairs: cmp.Or(o.Repairs, 64),
	}
}

// Override replaces the limits that are not 0, for the whole process. Only the simulator calls it, between two worlds.
func Override(l Limits) { override = l }
