package cluster

import (
	"testing"

	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// stageContent stages the volume files with a key, and returns its uid.
func (s staging) stageContent(host, content string) string {
	s.t.Helper()
	wanted := &logv1.StagedVolume{SizeMib: 30, Key: &logv1.RestoreKey{Target: "files", Content: []byte(content)}}
	items := s.accept(s.inSession(&logv1.StageVolumesOp{Host: host, Volumes: []*logv1.StagedVolume{wanted}})).GetSession().Items
	return items[len(items)-1].Uid
}

func (s staging) restoreFiles(uid string) *logv1.Command {
	volume := &logv1.RestoredVolume{StagedUid: uid, Name: "files", ReplacesUid: s.Volume("files").Uid}
	return s.inSession(&logv1.RestoreBackupOp{Volumes: []*logv1.RestoredVolume{volume}})
}

// interruptedScene returns a new session, and the populated volume of one that has expired.
func interruptedScene(t *testing.T) (s staging, kept string) {
	s = stagingScene(t)
	kept = s.stageContent("ant", "monday")
	s.reconcileVolumes("ant")
	s.expireSessions()
	return staging{s.scene, s.openSession()}, kept
}

func TestRepeatedRestoreReusesAFinishedVolume(t *testing.T) {
	s, kept := interruptedScene(t)
	wantEqual(t, s.stageContent("ant", "monday"), kept)
	s.accept(s.restoreFiles(kept))

	s.expireSessions()
	wantEqual(t, s.Volume("files").Uid, kept)
	for session := range s.Sessions {
		t.Errorf("a session is left: %v", session)
	}
}

func TestRepeatedRestoreDoesNotWaitForTheEndOfTheFirst(t *testing.T) {
	first := stagingScene(t)
	uid := first.stageContent("ant", "monday")
	first.reconcileVolumes("ant")

	second := staging{first.scene, first.openSession()}
	wantEqual(t, second.stageContent("ant", "monday"), uid)
	first.refuse(first.restoreFiles(uid), codePrecondition, text.RestoreLacksData, "files")
	second.accept(second.restoreFiles(uid))
}

func TestKeptVolumeIsDeletedWhenItIsOfNoUse(t *testing.T) {
	for name, act := range map[string]func(staging){
		"the next restore has other data":   func(s staging) { s.stageContent("ant", "tuesday") },
		"the next restore has another host": func(s staging) { s.stageContent("bee", "monday") },
		"a day has passed": func(s staging) {
			s.now += s.retention.StagedAge
			s.expireSessions()
		},
	} {
		t.Run(name, func(t *testing.T) {
			s, kept := interruptedScene(t)
			wantEqual(t, s.VolumeByUID(kept).IsDeleting(), false)
			act(s)
			wantEqual(t, s.VolumeByUID(kept).IsDeleting(), true)
		})
	}
}

func TestUnfinishedVolumeIsNotKept(t *testing.T) {
	s := stagingScene(t)
	uid := s.stageContent("ant", "monday")
	s.expireSessions()
	wantEqual(t, s.VolumeByUID(uid).IsDeleting(), true)
}

func TestPruningWaitsForAKeptVolumeOnlyDuringARestore(t *testing.T) {
	pruning := backup.Subject{Kind: backup.KindPruning}
	s, _ := interruptedScene(t)
	wantEqual(t, backup.AwaitsRestore(s.State, pruning), false)

	s.stageContent("ant", "monday")
	wantEqual(t, backup.AwaitsRestore(s.State, pruning), true)
}
