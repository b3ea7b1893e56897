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
			volume: used, versions: []savedVersion{version("old", "2-5", 2, 200), version("new", "2-5", 2, 300)}, wantBackup: "new",
		},
		"the backup from before an earlier recovery counts": {
			volume: used, versions: []savedVersion{version("first", "1-9", 1, 200)}, wantBackup: "first",
		},
		"a deleted namesake does not count":          {volume: used, versions: []savedVersion{version("other", "1-3", 1, 50)}},
		"data that a user has replaced do not count": {volume: used, versions: []savedVersion{version("replaced", "2-3", 2, 200)}},
		"a used volume without a backup waits":       {volume: used},
		"a searched volume without a backup waits":   {volume: &logv1.ClusterVolume{Search: &logv1.VolumeSearch{}}},
		"an unfilled volume without a backup waits":  {volume: &logv1.ClusterVolume{Fill: &logv1.VolumeFill{}}},
		"a volume that was never used begins empty":  {volume: &logv1.ClusterVolume{}, wantEmpty: true},
	} {
		t.Run(name, func(t *testing.T) {
			choice := planVolume(test.volume, generation, test.versions).choice
			if choice.GetFill().GetBackupId() != test.wantBackup || choice.GetEmpty() != test.wantEmpty {
				t.Errorf("the choice is {%v}, want the backup %q and empty %t", choice, test.wantBackup, test.wantEmpty)
			}
		})
	}
}
