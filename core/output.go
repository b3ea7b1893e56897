package core

import (
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
)

// Output holds the effects of one step, which may be executed immediately and in any order. The node
// holds back effects that depend on a write until it gets Wrote.
type Output struct {
	// Write, when not nil, is the one batch of this step. There is at most one
	// batch under way at a time.
	Write *Batch
	// Messages may be lost.
	Messages []Message
	// Actions are carried out at least once, in order for each VM.
	Actions []vmm.Action
	// Network, when not nil, changes the host's table. The first one of a process is full, and each
	// later one continues its predecessor, so none may be skipped.
	Network *logv1.NetworkTable
	// LeaseDeadline, when not 0, is the new end of the host's short lease, in BOOTTIME nanoseconds. The table,
	// with the change of this step, is at least as new as that lease.
	LeaseDeadline int64
	// Replies answer clients.
	Replies []Reply
	// Applied lists the changes of the entries applied in this step, oldest first. Every entry changes
	// something, so a gap in the indexes means that a snapshot was installed.
	Applied []cluster.Change
}

// Reply answers the Request with the same ID.
type Reply struct {
	ID uint64
	// Response answers a mutation. The error NO_QUORUM means that the outcome is unknown.
	Response *logv1.Response
	// View answers a read. The state is frozen, so it stays valid outside the node's loop.
	View *cluster.State
	// VMDetails answers a read of one VM.
	VMDetails *cluster.VMDetails
	// Error is set if a read failed.
	Error *logv1.Error
}
