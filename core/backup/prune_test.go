package backup

import (
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// The other decisions of this package are tested with a real state, in core/cluster/backup_schedule_test.go.

// shelf is a repository, together with generation 2 of the cluster "own". That cluster has only the volume "living".
type shelf struct {
	State
	t         *testing.T
	retention *logv1.BackupRetention
	backups   []*logv1.BackupSummary
	ended     []*logv1.BackupWriter
}

func (s *shelf) Meta() *logv1.Meta {
	return &logv1.Meta{ClusterId: "own", Generation: 2, Known: []*logv1.KnownHistory{{Generation: 1, Revision: 10}}}
}

func (s *shelf) BackupConfig() *logv1.BackupConfig {
	return &logv1.BackupConfig{Settings: &logv1.BackupSettings{Retention: s.retention}, EndedWriters: s.ended}
}

func (s *shelf) VMByUID(string) *logv1.VM { return nil }

func (s *shelf) VolumeByUID(uid string) *logv1.ClusterVolume {
	if uid != "living" {
		return nil
	}
	return &logv1.ClusterVolume{}
}

// day returns 03:00 of a day of 2026, counted from 1.
func day(n int) time.Time { return time.Date(2026, 1, n, 3, 0, 0, 0, time.UTC) }

// add stores the backup of a VM that no longer exists. Its id is its date.
func (s *shelf) add(at time.Time, volumes ...string) *logv1.BackupSummary {
	b := &logv1.BackupSummary{
		Id: at.Format("Jan2"), Kind: logv1.SubjectKind_SUBJECT_KIND_VM, Uid: "vm", Time: timestamppb.New(at),
		ClusterId: "own", Generation: 2, Revision: 1,
	}
	if len(s.backups) > 0 {
		b.Revision = s.backups[len(s.backups)-1].Revision + 1
	}
	for _, uid := range volumes {
		b.Volumes = append(b.Volumes, &logv1.SavedVolume{Uid: uid, Disk: uid})
	}
	s.backups = append(s.backups, b)
	return b
}

func (s *shelf) prune(now time.Time) *logv1.BackupWriter {
	remove, other := Prune(s, s.backups, Clock{Now: now.Unix()})
	s.backups = slices.DeleteFunc(s.backups, func(b *logv1.BackupSummary) bool { return slices.Contains(remove, b.Id) })
	return other
}

func (s *shelf) want(ids string) {
	s.t.Helper()
	var got []string
	for _, b := range s.backups {
		got = append(got, b.Id)
	}
	if strings.Join(got, " ") != ids {
		s.t.Errorf("the repository has %v, want %s", got, ids)
	}
}

func TestPruneAfterAYearOfNights(t *testing.T) {
	const usual = "Jul31 Aug31 Sep30 Oct31 Nov30 Dec13 Dec20 Dec25 Dec26 Dec27 Dec28 Dec29 Dec30 Dec31"
	for _, c := range []struct{ name, volume, wantAYearLater string }{
		{"a volume whose backups fail loses none", "living", usual},
		{"a deleted volume keeps its last one", "deleted", "Dec31"},
		{"a deleted container expires", bootspec.WritableLayerDisk, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := &shelf{t: t, retention: DefaultRetention()}
			for n := 1; n <= 365; n++ {
				s.add(day(n), c.volume)
				s.prune(day(n))
			}
			s.want(usual)

			s.prune(day(2 * 365))
			s.want(c.wantAYearLater)
		})
	}
}

func TestPruneKeepsTheLastBackupOfADetachedVolume(t *testing.T) {
	s := &shelf{t: t}
	s.add(day(1), "living", "detached")
	s.add(day(2), "living", "detached")
	s.add(day(3), "living")
	s.add(day(4), "living")
	s.prune(day(4))
	s.want("Jan2 Jan4")
}

func TestPruneKeepsAllRecentBackups(t *testing.T) {
	s := &shelf{t: t, retention: DefaultRetention()}
	s.add(day(1), "living").Id = "before-the-upgrade"
	s.add(day(1).Add(time.Hour), "living")
	s.prune(day(1).Add(23 * time.Hour))
	s.want("before-the-upgrade Jan1")
	s.prune(day(2))
	s.want("Jan1")
}

func TestPruneOrdersByTheLogAndNotByClocks(t *testing.T) {
	s := &shelf{t: t}
	s.add(day(5), "living")
	s.add(day(1), "living")
	s.prune(day(6))
	s.want("Jan1")
}

func TestPruneBesideOtherWriters(t *testing.T) {
	const longAgo = -4000
	for _, c := range []struct {
		name, cluster        string
		generation, revision uint64
		written              int
		confirmed            uint64 // the revision up to which an admin has confirmed the end
		isAlarm              bool
		want                 string
	}{
		{"a predecessor up to the restored state", "own", 1, 10, 1, 0, false, "Jan4"},
		{"the same with a clock that was ahead", "own", 1, 10, 3, 0, false, "Jan4"},
		{"a predecessor after that state", "own", 1, 11, 1, 0, true, "Jan2 Jan4 Jan1"},
		{"a predecessor that has ended", "own", 1, 11, 1, 11, false, "Jan4"},
		{"a successor", "own", 3, 5, 3, 0, true, "Jan2 Jan4 Jan3"},
		{"another cluster whose clock is years behind", "other", 2, 5, longAgo, 0, true, "Jan2 Jan4 " + day(longAgo).Format("Jan2")},
		{"a cluster that has ended keeps its backups", "other", 1, 5, 1, 5, false, "Jan4 Jan1"},
		{"a cluster that writes after the confirmation", "other", 1, 6, 1, 5, true, "Jan2 Jan4 Jan1"},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := &shelf{t: t, ended: []*logv1.BackupWriter{{ClusterId: c.cluster, Generation: c.generation, Revision: c.confirmed}}}
			s.add(day(2), "living")
			s.add(day(4), "living")
			other := s.add(day(c.written), "living")
			other.ClusterId = c.cluster
			other.Generation = c.generation
			other.Revision = c.revision

			if got := s.prune(day(400)); (got != nil) != c.isAlarm {
				t.Errorf("the other writer is %v", got)
			}
			s.want(c.want)
		})
	}
}

func TestIncompleteBackupsDoNotDisplaceTheLastCompleteOne(t *testing.T) {
	s := &shelf{t: t}
	s.add(day(1), "living")
	s.add(day(2), "living")
	s.add(day(3), "living").Incomplete = true
	s.add(day(4), "living").Incomplete = true

	s.prune(day(5))
	s.want("Jan2 Jan4")
}
