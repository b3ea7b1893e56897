package cluster

import (
	"slices"
	"testing"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// unusedCopiesScene has the volume data, with its writer on ant and its mirror on bee, and no VM.
func unusedCopiesScene(t *testing.T) *scene {
	s := copiesScene(t)
	s.accept(&logv1.DeleteVMOp{Name: "db"})
	s.observe("db", asRemoved)
	return s
}

func TestDeletionMarksOneCopyThatIsInSync(t *testing.T) {
	fill := func(s *scene, host string) {
		s.changeFacts(host, fields{"DiskShortage": &logv1.DiskShortage{NeededMib: 1}})
	}
	for name, c := range map[string]struct {
		prepare        func(*scene)
		writer, mirror fields
	}{
		"usually the writer's":    {func(*scene) {}, fields{"Spare": false}, fields{"Spare": true, "Outdated": false}},
		"not that of a full host": {func(s *scene) { fill(s, "ant") }, fields{"Spare": true, "Outdated": false}, fields{"Spare": false}},
		"never an outdated one": {
			func(s *scene) { s.changeInSyncCopies("data", dropCopy, "bee"); fill(s, "ant") },
			fields{"Spare": false}, fields{"Spare": true, "Outdated": true},
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := copiesScene(t)
			c.prepare(s)
			s.accept(&logv1.DeleteVMOp{Name: "db", Volumes: true})
			s.observe("db", asRemoved)

			volume := s.Volume("data")
			wantFields(t, volume.GetDeleting(), c.writer)
			wantFields(t, copies.On(volume, s.id("bee")).GetRemoving().GetDeletion(), c.mirror)
		})
	}
}

func TestWriterThatHasLostDataGoesToTrashAsOutdated(t *testing.T) {
	s := unusedCopiesScene(t)
	lost := clone(s.Volume("data"))
	lost.Status.Phase = logv1.VolumePhase_VOLUME_PHASE_LOST

	deleted := s.asDeleted(lost, &logv1.Deletion{})
	wantFields(t, deleted.GetDeleting(), fields{"Outdated": true, "Spare": true})
	wantFields(t, deleted.Copies[0].GetRemoving().GetDeletion(), fields{"Outdated": false, "Spare": false})
}

func TestHostThatIsDownDoesNotBlockTheNameOfADeletedVolume(t *testing.T) {
	for name, steps := range map[string]func(s *scene){
		"the host fails first": func(s *scene) { s.suspect("bee", true); s.reportVolumes("ant") },
		"the host fails last":  func(s *scene) { s.reportVolumes("ant"); s.suspect("bee", true) },
	} {
		t.Run(name, func(t *testing.T) {
			s := unusedCopiesScene(t)
			old := s.accept(&logv1.DeleteVolumeOp{Name: "data"}).GetVolume()
			steps(s)
			s.addVolume("data", 1, "ant")
			s.wantEventCount("VolumeDeleted", 1)

			_, desired := s.DesiredVolumes(s.id("bee"))
			i := slices.IndexFunc(desired, func(d *logv1.DesiredVolume) bool { return d.Uid == old.Uid })
			wantFields(t, desired[i], fields{"Name": "data", "Remove": true})

			s.suspect("bee", false)
			s.reportVolumes("bee")
			wantEqual(t, s.VolumeByUID(old.Uid) == nil, true)
			wantEqual(t, s.Volume("data").IsDeleting(), false)
			s.wantEventCount("VolumeDeleted", 1)
		})
	}
}

func TestDeletionThatReleasesTheNameAtOnceAnswersWithThatName(t *testing.T) {
	s := unusedCopiesScene(t)
	s.suspect("ant", true)
	s.suspect("bee", true)

	answer := s.accept(&logv1.DeleteVolumeOp{Name: "data"})
	wantEqual(t, s.Volume("data") == nil, true)
	wantFields(t, answer.GetVolume(), fields{"Name": "data", "ChangeRevision": answer.Revision})
}

func TestPlannedDeletionsHaveOnlyWhatTheRequestDeletes(t *testing.T) {
	s := copiesScene(t)
	planned := func(withVolumes bool) (names []string) {
		for _, deletion := range s.PlanDeletions(nil, []*logv1.VM{s.VM("db")}, withVolumes) {
			names = append(names, s.ShownVolumeName(deletion.Volume))
		}
		return names
	}
	wantValues(t, planned(false), "db/root")
	wantValues(t, planned(true), "db/root", "data")
}

func TestEachPurgeOfAHostBecomesOneEvent(t *testing.T) {
	s := equippedScene(t)
	first := &logv1.TrashPurge{Id: "a", Disks: []string{"data", "db/root"}, Count: 2, FreedMib: 70}
	s.changeFacts("ant", fields{"Purges": []*logv1.TrashPurge{first}})
	s.wantEvent("TrashPurged", "", "ant", text.TrashPurged.With(2, 70, "data, db/root"))

	// A daemon that has just started reports no purges.
	s.changeFacts("ant", fields{"Purges": []*logv1.TrashPurge{}})
	s.changeFacts("ant", fields{"Purges": []*logv1.TrashPurge{first, {Id: "b"}}})
	s.wantEventCount("TrashPurged", 2)
}
