package vmrecord

import (
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// Unstarted returns the record of a VM that gets files before its first start on this host.
func Unstarted(instance shim.Instance) Record {
	instance.Attempt = 0
	return Record{Instance: instance}
}

// NextAttempt returns the record for a Start or a Receive, which must be stored before the instance gets any resource.
// The receiver is the previous record, or nil. pageDir has the host's lease pages.
func (r *Record) NextAttempt(action vmm.Action, pageDir, bootID string) Record {
	assignment := action.Assignment
	next := Record{
		Instance:       action.Instance,
		RunGeneration:  assignment.GetRunGeneration(),
		SpecGeneration: assignment.GetSpecGeneration(),
		Restarts:       action.Restarts,
		StopGraceMs:    assignment.GetSpec().StopGraceMs(),
		Kernel:         assignment.GetKernel(),
		Lease:          LeaseFor(action, pageDir),
		Boot:           bootID,
	}

	if action.Verb == vmm.Receive {
		next.Incoming = true
		next.SourceNode = assignment.GetMigration().GetPeerNodeId()
	} else {
		next.NeverRan = r == nil || r.HasNeverRun()
	}

	// A repeated restore would discard all that the guest has written since the first one.
	if r != nil {
		next.Restored = r.Restored
	}
	return next
}

// CommitRestore records that the guest of a restore may run, so that the restore is never repeated.
func (r *Record) CommitRestore(store Store) error {
	next := *r
	next.Restored = r.Restoring
	next.Restoring = 0
	return r.commit(next, store)
}

// NoteCause records why a Stop or a Kill ends the live instance, and reports whether the action has such a cause. A later
// daemon then does not apply the restart policy to the exit in a shutdown of the host, does not report a user's stop as a
// failure, and still reports the end of a grace period.
func (r *Record) NoteCause(action vmm.Action) bool {
	r.Shutdown = r.Shutdown || action.Shutdown
	r.Stopped = r.Stopped || action.StopsVM()
	r.KilledAfterMs = max(r.KilledAfterMs, action.GraceMs)
	return action.Shutdown || action.StopsVM() || action.GraceMs > 0
}

// NoteEnd records the end of an instance that had a process. The exit is nil if its cause is unknown.
func (r *Record) NoteEnd(exit *vmm.Exit, wasReady bool) {
	r.Exit = exit
	r.Boot = ""
	r.Next = nil
	if wasReady {
		r.NeverRan = false
	}

	// The instance is reported as Down, and may be restarted here soon. So it must not be handed over any more.
	r.Offered = 0
}

// HasNeverRun reports whether a VM that is not alive has certainly never run on this host.
func (r *Record) HasNeverRun() bool {
	if r.isRebuilt {
		return false
	}
	if r.Instance.Attempt == 0 {
		return true
	}
	if !r.NeverRan || r.Exit == nil {
		return false
	}

	// The earlier attempts have not run, so the exit of this one decides.
	switch r.Exit.Reason {
	case vocab.StartFailed, vocab.OriginalOn, vocab.PortTaken, vocab.BootFailed, vocab.CopyLost:
		return true
	default:
		return false
	}
}
