package cluster

import (
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func (s *scene) reportVolume(host, name string, changes ...fields) {
	r := edited(&logv1.VolumeReport{Uid: s.Volume(name).Uid, Name: name, SizeMib: 20}, changes...)
	s.apply(&logv1.FoundOp{NodeId: s.id(host), Volumes: []*logv1.VolumeReport{r}})
}

func TestVolumeWithoutHostInBackupIsSearched(t *testing.T) {
	old := newScene(t, "ant", "bee")
	old.request(volumeOp("store", 20, ""))
	base := old.restored(hostsOff)
	base.reportFound("ant")
	base.addHost("cat")
	base.addVM("web", specWithVolumes("store"))
	base.wantStatus("web", vmPending, "DisksSearched", text.DisksSearched.With("bee"))

	s := base.fork()
	s.reportVolume("bee", "store")
	wantFields(t, s.Volume("store"), fields{"Node": "bee", "Status.Made": true})

	s = base.fork() // no host has it
	s.reportVolume("bee", "store", fields{"Arriving": true})
	s.replan()
	s.wantHost("web", "cat")

	s = base.fork() // its host has joined after the backup
	report := s.reportOf("cat")
	report.Volumes = &logv1.VolumeNews{Sequence: 1000, Orphans: []*logv1.VolumeReport{{Uid: s.Volume("store").Uid, SizeMib: 20}}}
	s.apply(report)
	wantFields(t, s.Volume("store"), fields{"Node": "cat", "Status.Made": true})
	s.replan()
	s.wantHost("web", "cat")
}

func TestUnusedVolumeIsWhereItsNewestFileIs(t *testing.T) {
	old := newScene(t, "ant", "bee", "cat")
	old.request(volumeOp("store", 20, "ant"))
	copyOn := map[string]uint64{"ant": 0, "bee": 900, "cat": 800}
	for _, order := range [][]string{{"ant", "bee", "cat"}, {"cat", "bee", "ant"}} {
		s := old.restored()
		for _, host := range order {
			s.reportVolume(host, "store", fields{"Copy": copyOn[host]})
		}
		wantFields(t, s.Volume("store"), fields{"Node": "bee", "Copy": 900})
	}
}

func TestVolumeOnOtherHostIsNotCreatedForItsReader(t *testing.T) {
	old := newScene(t, "ant", "bee")
	old.request(volumeOp("store", 20, "ant"))
	old.addVM("web", specWithVolumes("store:ro"))
	s := old.restored()
	s.reportVolume("bee", "store", fields{"Copy": 900})
	wantFields(t, s.Volume("store"), fields{"Node": "ant", "Status.Made": true})
}

func TestSearchNoticesVanishedCopyWithoutOrder(t *testing.T) {
	old := newScene(t, "ant", "bee")
	old.request(volumeOp("store", 20, "ant"))
	s := old.restored()
	label := &logv1.CopyLabel{Session: &logv1.Incarnation{Generation: 1, Index: 901}}
	s.reportVolume("bee", "store", fields{"Copy": 900, "Replication": &logv1.ReplicationReport{Label: label, Key: make([]byte, 32)}})
	report := s.reportOf("bee")
	report.Volumes = s.UnrecordedVolumes(s.id("bee"), &logv1.VolumeInventory{Sequence: 1000})
	wantEqual(t, len(report.Volumes.GetChanged()), 1)
	wantEqual(t, observeCopy(s.copySite(), s.id("bee"), report.Volumes.Changed[0], 0).Volume.Replication.Found[0].Label.Partial, true)
}

func TestDiskThatGotCopiesAfterBackupIsMissing(t *testing.T) {
	old := webScene(t, statefulSpec())
	own := &logv1.VolumeReport{Uid: "7-900.disk-data", Name: "web.data." + old.VM("web").Uid,
		Replication: &logv1.ReplicationReport{Label: &logv1.CopyLabel{Session: &logv1.Incarnation{Generation: 1, Index: 901}}}}
	reports := []*logv1.FoundOp{
		{NodeId: old.id("ant"), Found: []*logv1.FoundVM{old.filesOf("web")}}, // with an older file
		{NodeId: old.id("bee"), Volumes: []*logv1.VolumeReport{own}},
	}
	for first := range reports {
		s := old.restored()
		s.apply(reports[first])
		s.apply(reports[1-first])
		s.wantVM("web", fields{"Disks.0.Name": "data", "Disks.0.Missing": gotCopies, "Disks.0.Made": true})
	}
	s := old.restored()
	own.Uid = "1-900.disk-data" // older than the disk
	s.apply(reports[0])
	s.apply(reports[1])
	s.wantVM("web", fields{"Disks.0.Missing": ""})
}

func TestDueRepairEndsVolumeSearch(t *testing.T) {
	old := newScene(t, "ant", "bee")
	old.request(volumeOp("store", 20, "ant"))
	s := old.restored()
	s.editNode("bee", fields{"Cordoned": true})
	s.reportVolume("bee", "store", fields{"Replication": &logv1.ReplicationReport{Label: &logv1.CopyLabel{Partial: true}, Key: make([]byte, 32)}})
	s.reportVolume("ant", "store")
	wantFields(t, s.Volume("store"), fields{"Replication.Searching": true})
	s.apply(s.DueRepairs(s.meta.LoggedTime))
	wantFields(t, s.Volume("store"), fields{"Replication.Searching": false})
}
