package backup

import (
	"cmp"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Invariant: the pruning runs only if each backup in the repository is from this generation, or from a writer that is known to
// have ended after it. No clock takes part in that.
//
// Suppose that a cluster is restored while the old one still runs. Each would remove backups that only the other one's
// retention keeps. The revision of a writer rises with each of its backups. So the restored cluster notices a backup that is
// later than those of its restore, and the old one notices a generation that it has never heard of. Both wait for an admin.

// otherWriter returns a cluster or generation with a backup that is not accounted for, or nil.
func otherWriter(s State, stored []*logv1.BackupSummary) *logv1.BackupWriter {
	meta := s.Meta()
	for _, writer := range Writers(stored) {
		isOwn := writer.ClusterId == meta.ClusterId && writer.Generation == meta.Generation
		if !isOwn && !HasEnded(s, writer) {
			return writer
		}
	}
	return nil
}

// Writers returns each generation that has written one of some backups, with its highest revision. The result is sorted.
func Writers(backups []*logv1.BackupSummary) (writers []*logv1.BackupWriter) {
	for _, b := range backups {
		writers = AddWriter(writers, &logv1.BackupWriter{ClusterId: cleanText(b.ClusterId), Generation: b.Generation, Revision: b.Revision})
	}
	return writers
}

// AddWriter returns a sorted list in which a writer has at least the given revision. It does not modify its arguments.
func AddWriter(writers []*logv1.BackupWriter, added *logv1.BackupWriter) []*logv1.BackupWriter {
	i, isListed := slices.BinarySearchFunc(writers, added, compareWriters)
	if !isListed {
		return slices.Insert(slices.Clone(writers), i, added)
	}
	if writers[i].Revision >= added.Revision {
		return writers
	}

	writers = slices.Clone(writers)
	writers[i] = added
	return writers
}

func compareWriters(a, b *logv1.BackupWriter) int {
	return cmp.Or(cmp.Compare(a.ClusterId, b.ClusterId), cmp.Compare(a.Generation, b.Generation))
}

// HasEnded reports whether the backups of a writer precede a restored state of this cluster, or the confirmation of an admin.
func HasEnded(s State, writer *logv1.BackupWriter) bool {
	meta := s.Meta()
	isRestored := func(known *logv1.KnownHistory) bool {
		return known.Generation == writer.Generation && known.Revision >= writer.Revision
	}
	if writer.ClusterId == meta.ClusterId && slices.ContainsFunc(meta.Known, isRestored) {
		return true
	}

	return slices.ContainsFunc(s.BackupConfig().GetEndedWriters(), func(ended *logv1.BackupWriter) bool {
		return compareWriters(ended, writer) == 0 && ended.Revision >= writer.Revision
	})
}

// BlockingWriter returns the writer that the last pruning has found, unless an admin has confirmed its end since, or nil.
func BlockingWriter(s State) *logv1.BackupWriter {
	writer := s.BackupStatus(PruningUID).GetSaved().GetOtherWriter()
	if writer == nil || HasEnded(s, writer) {
		return nil
	}
	return writer
}
