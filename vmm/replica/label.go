package replica

import (
	"cmp"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// CompareCheckpoints orders two checkpoints. Nil is before all others.
func CompareCheckpoints(a, b *logv1.Checkpoint) int {
	return cmp.Or(CompareEpochs(a.GetEpoch(), b.GetEpoch()), cmp.Compare(a.GetCount(), b.GetCount()))
}

// isBefore reports whether a is an earlier checkpoint than b.
func isBefore(a, b *logv1.Checkpoint) bool { return CompareCheckpoints(a, b) < 0 }

// Fault returns why a copy can't be believed, or FILE_FAULT_UNSPECIFIED. The label and the size of the file must have
// been read after the order was received, and the size after the label. The order may be nil.
func Fault(label *logv1.CopyLabel, order *logv1.ReplicationOrder, sizeBytes uint64) logv1.FileFault {
	switch {
	case sizeBytes < label.GetSizeBytes():
		return logv1.FileFault_FILE_FAULT_SHRUNK
	case isBefore(label.GetCheckpoint(), order.GetConfirmed()):
		return logv1.FileFault_FILE_FAULT_OUTDATED
	}
	return logv1.FileFault_FILE_FAULT_UNSPECIFIED
}
