package replica

import (
	"cmp"
	"errors"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// MaxCopies is the most in-sync copies in a label.
const MaxCopies = 8

// The errors that belong to the results of Fault.
var (
	ErrShrunk   = errors.New("the file of this copy is smaller than it was")
	ErrOutdated = errors.New("this copy has gone back in time, and lacks writes that it once had")
)

// CompareCheckpoints orders two checkpoints. Nil is before all others.
func CompareCheckpoints(a, b *logv1.Checkpoint) int {
	return cmp.Or(CompareEpochs(a.GetEpoch(), b.GetEpoch()), cmp.Compare(a.GetCount(), b.GetCount()))
}

// isBefore reports whether a is an earlier checkpoint than b.
func isBefore(a, b *logv1.Checkpoint) bool { return CompareCheckpoints(a, b) < 0 }

func earlier(a, b *logv1.Checkpoint) *logv1.Checkpoint {
	if isBefore(b, a) {
		return b
	}
	return a
}

func later(a, b *logv1.Checkpoint) *logv1.Checkpoint {
	if isBefore(a, b) {
		return b
	}
	return a
}

// Fault returns why a copy can't be believed: FILE_FAULT_SHRUNK with ErrShrunk, or FILE_FAULT_OUTDATED with ErrOutdated.
// The label must have been read after the desired state was received, and the size of the file after the label.
// The desired state may be nil.
func Fault(label *logv1.CopyLabel, desired *logv1.DesiredReplication, sizeBytes uint64) (logv1.FileFault, error) {
	switch {
	case sizeBytes < label.GetSizeBytes():
		return logv1.FileFault_FILE_FAULT_SHRUNK, ErrShrunk
	case isBefore(label.GetCheckpoint(), desired.GetConfirmed()):
		return logv1.FileFault_FILE_FAULT_OUTDATED, ErrOutdated
	case label.GetPartial() && desired.GetWriter():
		// Only a complete copy becomes the writer. A young volume has no confirmed checkpoint that would show the loss.
		return logv1.FileFault_FILE_FAULT_OUTDATED, ErrOutdated
	}
	return logv1.FileFault_FILE_FAULT_UNSPECIFIED, nil
}

// NewLabel returns the label of a new, empty mirror.
func NewLabel(desired *logv1.DesiredReplication) *logv1.CopyLabel {
	return &logv1.CopyLabel{Epoch: desired.Epoch, Partial: true}
}

// MarkChanged returns the label for a file of config.Size bytes that is about to be replaced without a session.
// The next session then reconciles all of it with each mirror.
func MarkChanged(label *logv1.CopyLabel, config Config) *logv1.CopyLabel {
	next := proto.CloneOf(label)
	next.Log = withRange(label.Log, 0, config.Size, config)
	return next
}

// ForReport returns a label without the parts that only block servers use.
func ForReport(label *logv1.CopyLabel) *logv1.CopyLabel {
	next := proto.CloneOf(label)
	next.Log = nil
	next.Mark = 0
	return next
}

// NeedsReport reports whether the cluster should soon get a label that has replaced another. That is not so for the steps of
// a session's checkpoints, which come each second.
func NeedsReport(old, next *logv1.CopyLabel) bool {
	withoutCounts := func(label *logv1.CopyLabel) *logv1.CopyLabel {
		label = ForReport(label)
		label.Checkpoint = &logv1.Checkpoint{Epoch: label.Checkpoint.GetEpoch()}
		label.Confirmed = &logv1.Checkpoint{Epoch: label.Confirmed.GetEpoch()}
		return label
	}
	return !proto.Equal(withoutCounts(old), withoutCounts(next))
}

// labelStore keeps the label of a file.
type labelStore struct {
	file  File
	label *logv1.CopyLabel // never modified, because messages and reports share it
	// isUnsure is set if the last store has failed, maybe after it replaced the label.
	isUnsure bool
}

// relabel stores a changed copy of the label, if it differs.
func (s *labelStore) relabel(change func(*logv1.CopyLabel)) error {
	next := proto.CloneOf(s.label)
	change(next)
	if proto.Equal(next, s.label) && !s.isUnsure {
		return nil
	}

	if err := s.file.StoreLabel(next); err != nil {
		s.isUnsure = true
		return err
	}
	s.label = next
	s.isUnsure = false
	return nil
}

// logRange returns when the stored activity log has a range. The range may change only afterwards.
func (s *labelStore) logRange(offset, length uint64, config Config) error {
	if isLogged(s.label.Log, offset, length) && !s.isUnsure {
		return nil
	}
	return s.relabel(func(label *logv1.CopyLabel) { label.Log = withRange(label.Log, offset, length, config) })
}
