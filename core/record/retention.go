package record

import "cmp"

// This file has the limits for what the state keeps, and for the work of one log entry.

// Limits bound the state, and the work of one entry. Those of the leader count.
type Limits struct {
	// Answers limits the remembered answers of all users together. Beyond it, the user with the most of them loses the oldest.
	Answers int
	// FutureRefusals limits the refusals of future revisions that a user keeps beyond Answers.
	FutureRefusals int
	// Removals limits the deletions that are kept for watchers and for the network table.
	Removals int
	// EventBytes and EventAge limit the events. The age is in nanoseconds of logged time.
	EventBytes int
	EventAge   uint64
	// ArtifactAge is how long an artifact that nothing needs is kept, in nanoseconds of logged time. An upload and a create must fit.
	ArtifactAge uint64
	// StagedAge is how long the finished volumes of an interrupted restore are kept, in nanoseconds of logged time.
	StagedAge uint64
	// PerEntry limits the waiting VMs and the unused files that one entry looks at.
	PerEntry int
	// Repairs limits the volumes of one RepairCopiesOp.
	Repairs int
	// Drains limits the hosts that any entry empties. Beyond it, most of their steps wait for a PlaceOp.
	Drains int
	// Generations limits the earlier specs of a VM, and Kernels the kernels for container images.
	Generations, Kernels int
	// StartFailures, RefusedBoots and Orphans limit VM.start_failures, HostState.refused_boots and the unknown ones of HostState.orphan_volumes.
	StartFailures, RefusedBoots, Orphans int
	// OpenSessions limits the sessions of all users together. For an admin or a server, only its own sessions count.
	OpenSessions int
	// OtherBoots limits the boots of a host that the leader remembers, to detect clones.
	OtherBoots int
	// FloatingAddresses limits those of the cluster.
	FloatingAddresses int
	// Evictions limits the finished ones of Authority.evictions.
	Evictions int
	// BatchBytes limits the entries in one message of Raft, and those that one step applies. FlushBytes limits the
	// changed records in one write, so that they don't delay the next append.
	BatchBytes, FlushBytes int
}

var overriddenLimits Limits

// CurrentLimits returns the limits for a new state.
func CurrentLimits() Limits {
	override := overriddenLimits
	return Limits{
		Answers:           cmp.Or(override.Answers, 200_000),
		FutureRefusals:    cmp.Or(override.FutureRefusals, 64),
		Removals:          cmp.Or(override.Removals, 1<<16),
		EventBytes:        cmp.Or(override.EventBytes, 8<<20),
		EventAge:          cmp.Or(override.EventAge, 7*24*3600*Second),
		ArtifactAge:       cmp.Or(override.ArtifactAge, 3600*Second),
		StagedAge:         cmp.Or(override.StagedAge, 24*3600*Second),
		PerEntry:          cmp.Or(override.PerEntry, 128),
		Repairs:           cmp.Or(override.Repairs, 64),
		Drains:            cmp.Or(override.Drains, 8),
		Generations:       cmp.Or(override.Generations, 5),
		Kernels:           cmp.Or(override.Kernels, 4),
		StartFailures:     cmp.Or(override.StartFailures, 8),
		RefusedBoots:      cmp.Or(override.RefusedBoots, 8),
		Orphans:           cmp.Or(override.Orphans, 64),
		OpenSessions:      cmp.Or(override.OpenSessions, 1000),
		OtherBoots:        cmp.Or(override.OtherBoots, 8),
		FloatingAddresses: cmp.Or(override.FloatingAddresses, 64),
		Evictions:         cmp.Or(override.Evictions, 16),
		BatchBytes:        cmp.Or(override.BatchBytes, 1<<20),
		FlushBytes:        cmp.Or(override.FlushBytes, 256<<10),
	}
}

// OverrideLimits replaces the limits that are not 0, for the whole process. Only the simulator calls it, between two worlds.
func OverrideLimits(l Limits) { overriddenLimits = l }

// OverriddenLimits returns the argument of the last OverrideLimits, so that a checker can have its own defaults.
func OverriddenLimits() Limits { return overriddenLimits }
