package recovery

import (
	"fmt"
	"maps"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Each restore begins a generation, which writes to the same repository. Usually one follows the other. But a restore by
// mistake begins one beside the real cluster, and nothing in the repository shows which of them is the real one.

// chooseState returns the last state of a generation among the backups of one cluster, or nil. With generation 0, that is
// the generation which has saved its state last, and each other one gets a warning.
func chooseState(backups []*logv1.BackupSummary, generation uint64) (chosen *logv1.BackupSummary, warnings []string) {
	// The log orders the states of one generation, so a wrong clock can't make an older one the last.
	last := map[uint64]*logv1.BackupSummary{}
	for _, backup := range backups {
		isState := backup.Kind == logv1.SubjectKind_SUBJECT_KIND_CLUSTER
		if isState && backup.Revision >= last[backup.Generation].GetRevision() {
			last[backup.Generation] = backup
		}
	}
	if generation != 0 || len(last) == 0 {
		return last[generation], nil
	}

	newestFirst := slices.SortedFunc(maps.Values(last), func(a, b *logv1.BackupSummary) int { return b.Time.AsTime().Compare(a.Time.AsTime()) })
	chosen = newestFirst[0]
	for _, other := range newestFirst[1:] {
		warnings = append(warnings, fmt.Sprintf("the cluster was restored before, so there are several series of backups. This one was %s. "+
			"If that restore was a mistake, add --generation %d for the series that was %s",
			describeLastSave(chosen), other.Generation, describeLastSave(other)))
	}
	return chosen, warnings
}

func describeLastSave(state *logv1.BackupSummary) string {
	return fmt.Sprintf("last saved by %s at %s UTC", state.Server, state.Time.AsTime().Format(time.DateTime))
}
