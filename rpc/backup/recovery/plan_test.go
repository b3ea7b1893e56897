package recovery

import (
	"testing"

	"google.golang.org/protobuf/types/known/timestamppb"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestChoiceOfBackup(t *testing.T) {
	const generation = 2
	created := &timestamppb.Timestamp{Seconds: 100}
	used := &logv1.ClusterVolume{Uid: "2-5", NodeId: 1, CreateTime: created}
	version := func(id, uid string, generation uint64, seconds int64) savedVersion {
		backup := &logv1.BackupSummary{Id: id, Generation: generation, Time: &timestamppb.Timestamp{Seconds: seconds}}
		return savedVersion{backup, &logv1.SavedVolume{Uid: uid}}
	}

	for name, test := range map[string]struct {
		volume     *logv1.ClusterVolume
		versions   []savedVersion
		wantBackup string
		wantEmpty  bool
	}{
		"the newest backup counts": {
			volume: used, versions: []savedVersion{version("new", "2-5", 2, 300), version("old", "2-5", 2, 200)}, wantBackup: "new",
		},
		"the backup from before an earlier recovery counts": {
			volume: used, versions: []savedVersion{version("first", "1-9", 1, 200)}, wantBackup: "first",
		},
		"an unfinished recovery keeps the older backup that its user chose": {
			volume:     &logv1.ClusterVolume{Uid: "2-5", CreateTime: created, State: awaitingBackup("chosen")},
			versions:   []savedVersion{version("rejected", "1-9", 1, 300), version("chosen", "1-9", 1, 200)},
			wantBackup: "chosen",
		},
		"a deleted namesake does not count":            {volume: used, versions: []savedVersion{version("other", "1-3", 1, 50)}},
		"data that a user has replaced do not count":   {volume: used, versions: []savedVersion{version("replaced", "2-3", 2, 200)}},
		"a used volume without a backup waits":         {volume: used},
		"an unlocated volume without a backup waits":   {volume: &logv1.ClusterVolume{State: &logv1.ClusterVolume_Locating{Locating: &logv1.LocateState{}}}},
		"an unpopulated volume without a backup waits": {volume: &logv1.ClusterVolume{State: awaitingBackup("")}},
		"a volume that was never used begins empty":    {volume: &logv1.ClusterVolume{}, wantEmpty: true},
	} {
		t.Run(name, func(t *testing.T) {
			choice := planVolume(test.volume, generation, test.versions).choice
			if choice.GetPopulateFrom().GetBackupId() != test.wantBackup || choice.GetEmpty() != test.wantEmpty {
				t.Errorf("the choice is {%v}, want the backup %q and empty %t", choice, test.wantBackup, test.wantEmpty)
			}
		})
	}
}

func TestChoiceOfState(t *testing.T) {
	state := func(id string, generation, revision uint64, seconds int64) *logv1.BackupSummary {
		return &logv1.BackupSummary{
			Id: id, Kind: logv1.SubjectKind_SUBJECT_KIND_CLUSTER, Generation: generation, Revision: revision, Time: &timestamppb.Timestamp{Seconds: seconds},
		}
	}
	original := state("real", 1, 20, 200)

	for name, test := range map[string]struct {
		other        *logv1.BackupSummary
		generation   uint64
		want         string
		wantWarnings int
	}{
		"a clock was ahead":              {other: state("older", 1, 10, 900), want: "real"},
		"a trial has ended earlier":      {other: state("trial", 7, 50, 100), want: "real", wantWarnings: 1},
		"a restore has written later":    {other: state("next", 7, 50, 300), want: "next", wantWarnings: 1},
		"the user names the generation":  {other: state("trial", 7, 50, 300), generation: 1, want: "real"},
		"that generation does not exist": {other: state("trial", 7, 50, 300), generation: 3},
	} {
		t.Run(name, func(t *testing.T) {
			chosen, warnings := chooseState([]*logv1.BackupSummary{original, test.other}, test.generation)
			if chosen.GetId() != test.want || len(warnings) != test.wantWarnings {
				t.Errorf("got %q with the warnings %q, want %q with %d", chosen.GetId(), warnings, test.want, test.wantWarnings)
			}
		})
	}
}

func awaitingBackup(id string) *logv1.ClusterVolume_Pending {
	content := &logv1.PendingVolume_PopulateFrom{PopulateFrom: &logv1.PopulateSource{BackupId: id}}
	return &logv1.ClusterVolume_Pending{Pending: &logv1.PendingVolume{Content: content}}
}
