package record

import logv1 "github.com/blixard/blixard/proto/blixard/log/v1"

// NewDeletion returns the instruction for the trash of a host. project is that of the volume or of its VM, or "".
// A user notices a mistake of their own sooner than one of the cluster, so an inferred deletion has a period of its own.
func NewDeletion(settings *logv1.Settings, cause logv1.DeletionCause, project string) *logv1.Deletion {
	deletion := &logv1.Deletion{Cause: cause, Project: project}
	switch cause {
	case logv1.DeletionCause_DELETION_CAUSE_PURGED:
	case logv1.DeletionCause_DELETION_CAUSE_REQUESTED, logv1.DeletionCause_DELETION_CAUSE_REVERTED:
		deletion.KeepMs = settings.GetTrashRequestedMs()
	default:
		deletion.KeepMs = settings.GetTrashInferredMs()
	}
	return deletion
}

// RequestedCause returns the cause of a deletion that a user has asked for.
func RequestedCause(purge bool) logv1.DeletionCause {
	if purge {
		return logv1.DeletionCause_DELETION_CAUSE_PURGED
	}
	return logv1.DeletionCause_DELETION_CAUSE_REQUESTED
}

// TrashClusterVersion is the cluster version that Deletion.spare, Deletion.time and HostFacts.purges need.
const TrashClusterVersion = 2
