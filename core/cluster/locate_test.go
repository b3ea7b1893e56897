package cluster

import (
	"fmt"
	"testing"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// storeScene returns a cluster whose VM web runs on ant, with the volumes "store" and "logs".
func storeScene(t *testing.T) *scene {
	s := newScene(t, "ant", "bee")
	s.accept(volumeOp("store", 30, "ant"))
	s.accept(volumeOp("logs", 30, "ant"))
	s.runVM("web", statelessSpec(fields{"Volumes": []*blixardv1.VolumeMount{{Volume: "store"}, {Volume: "logs"}}}))
	return s
}

// rejoined returns the restored cluster, in which ant and bee have rejoined, but not reported.
func (s *scene) rejoined() *scene {
	s = s.restored()
	s.rejoin("ant")
	s.rejoin("bee")
	return s
}

// writtenFile returns the report of a file that has been the only copy of a volume, at an entry after the backup.
func (s *scene) writtenFile(volume string, changes ...fields) *logv1.VolumeReport {
	label := &logv1.CopyLabel{LastWriteEpoch: &logv1.Incarnation{Generation: 7, Index: 5000}}
	return edited(&logv1.VolumeReport{Uid: s.Volume(volume).Uid, Name: volume, SizeMib: 30, Label: label}, changes...)
}

func (s *scene) wantUnlocated(volume, why string) {
	s.t.Helper()
	for _, unlocated := range s.UnlocatedVolumes() {
		if unlocated.Volume.Name == volume {
			wantEqual(s.t, unlocated.Why, why)
			return
		}
	}
	s.t.Fatalf("the volume %s is not being located", volume)
}

func acceptOp(choices ...*logv1.VolumeChoice) *logv1.AcceptVolumesOp {
	return &logv1.AcceptVolumesOp{Choices: choices}
}

func TestVolumeIsReadyWhenAllHostsHaveReported(t *testing.T) {
	s := storeScene(t).rejoined()
	s.reportVolumes("bee", s.writtenFile("store", fields{"SizeMib": 50}), s.writtenFile("logs"))
	s.wantUnlocated("store", text.LocateUnconfirmed.With())

	s.confirmOld()
	s.wantUnlocated("store", text.LocateAwaitsHost.With("ant"))
	s.wantVM("web", fields{"Placement": nil, "Status.Reason": vocab.DisksSearched})

	s.reportVolumes("ant")
	s.wantHost("web", "bee")
	wantFields(t, s.Volume("store"), fields{"GetLocating": nil, "Spec.SizeMib": 50, "Epoch.Index": s.index})
	s.wantNode("bee", fields{"Host.OrphanVolumes": nil})
}

func TestMissingReportLeavesTheChoiceToAnOperator(t *testing.T) {
	for name, loseReport := range map[string]func(*scene){
		"a later machine is off": func(s *scene) {
			s.reportVolumes("bee")
			s.confirmOld(fields{"NoOtherMachines": false})
		},
		"a host is removed before its report": func(s *scene) {
			s.loseHost("bee")
			s.confirmOld()
		},
		"a host is removed with a newer file": func(s *scene) {
			s.reportVolumes("bee", s.writtenFile("store", fields{"Label.LastWriteEpoch.Index": 6000}))
			s.refuse(&logv1.RemoveNodeOp{Name: "bee"}, codePrecondition, text.NodeHasFoundFiles, "bee")
			s.loseHost("bee")
			s.confirmOld()
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := storeScene(t).rejoined()
			s.reportVolumes("ant", s.writtenFile("store"))
			loseReport(s)
			s.wantUnlocated("store", text.LocateLacksReports.With())

			again := s.restored(fields{"Node.Name": "second"})
			wantFields(t, again.Meta(), fields{"Recovery.LacksReports": true})
		})
	}
}

func TestOperatorAcceptsFilesAndEmptyVolumes(t *testing.T) {
	s := storeScene(t).rejoined()
	newer := s.writtenFile("store", fields{"Label.LastWriteEpoch.Index": 6000})
	oldLogs := s.writtenFile("logs")
	s.reportVolumes("ant", s.writtenFile("store"))

	file := &logv1.VolumeChoice{Name: "store", NodeId: s.id("ant"), Uid: newer.Uid}
	empty := &logv1.VolumeChoice{Name: "logs", Empty: true}
	s.refuse(acceptOp(file), codePrecondition, text.AcceptUnconfirmed)

	s.confirmOld()
	s.refuse(acceptOp(file, file), codePrecondition, text.AcceptAlreadyLocated, "store")
	s.refuse(acceptOp(empty, edited(file, fields{"NodeId": s.id("bee")})), codePrecondition, text.AcceptNotFound, "store")
	s.accept(acceptOp(file))
	s.wantHost("web", "")
	s.accept(acceptOp(empty))
	s.wantHost("web", "ant")

	// Files that appear later change nothing.
	s.reportVolumes("bee", newer, oldLogs)
	wantList(t, s.node("bee").Host.OrphanVolumes, newer, oldLogs)
	wantFields(t, s.Volume("store"), fields{"Node": "ant"})
	wantEqual(t, s.VolumeByUID(oldLogs.Uid), nil)
}

func TestNewVMWaitsForOldVolume(t *testing.T) {
	old := newScene(t, "ant", "bee")
	old.accept(volumeOp("store", 30, "")) // a VM may have used it since
	s := old.rejoined()
	s.reportVolumes("ant")
	s.reportVolumes("bee")
	s.confirmOld()
	s.wantUnlocated("store", text.LocateFoundNothing.With())

	withStore := statelessSpec(fields{"Volumes": []*blixardv1.VolumeMount{{Volume: "store"}}})
	s.addVM("placed", statelessSpec())
	s.refuse(&logv1.UpdateVMOp{Name: "placed", Spec: withStore}, codePrecondition, text.VolumeStillUnlocated, "store")

	s.addVM("new", withStore)
	s.wantVM("new", fields{"Placement": nil, "Status.Reason": vocab.DisksSearched})
}

func TestVolumeThatWasCreatedAgainIsFoundByName(t *testing.T) {
	s := storeScene(t).rejoined()
	s.reportVolumes("ant", s.writtenFile("store"))

	// Unknown files don't displace it from the report.
	var files []*logv1.VolumeReport
	for i := range record.CurrentLimits().Orphans {
		files = append(files, &logv1.VolumeReport{Uid: fmt.Sprint("6-", i)})
	}
	s.reportVolumes("bee", append(files, s.writtenFile("store", fields{"Uid": "7-6000", "Label.LastWriteEpoch.Index": 6000}))...)
	s.confirmOld()
	s.wantUnlocated("store", text.LocateFoundOther.With())

	s.accept(acceptOp(ChoiceOf("store", copies.Newest(s.Volume("store")))))
	wantFields(t, s.Volume("store"), fields{"Uid": "7-6000", "Node": "bee"})
	wantEqual(t, s.VM("web").Volumes[0].Uid, "7-6000")
}

func TestHalfRelabelledMoveEndsOnItsTarget(t *testing.T) {
	s := storeScene(t).rejoined()
	const move = 5000
	sent := fields{"Label.InSyncCopies": []*logv1.CopyRef{{NodeId: s.id("ant")}, {NodeId: s.id("bee"), CopyId: move}}}
	s.reportVolumes("ant", s.writtenFile("store", sent), s.writtenFile("logs", sent))
	s.reportVolumes("bee",
		s.writtenFile("store", fields{"CopyId": move, "Label.LastWriteEpoch.Index": move + 1}),
		s.writtenFile("logs", fields{"CopyId": move, "Label": nil, "Arriving": true}))

	s.confirmOld()
	s.wantHost("web", "bee")
}

func TestLocatingForgetsVanishedFile(t *testing.T) {
	s := storeScene(t).rejoined()
	s.reportVolumes("ant", s.writtenFile("store"))
	s.reportVolumes("ant")
	wantFields(t, s.Volume("store"), fields{"GetLocating.Found": nil})
}

func TestRestoreEndsDeletionOfVMWithoutDeletingFiles(t *testing.T) {
	old := storeScene(t)
	old.accept(&logv1.DeleteVMOp{Name: "web", Volumes: true})
	s := old.rejoined()
	wantEqual(t, s.VM("web"), nil)
	wantEqual(t, s.Volume("store"), nil)

	_, desiredVolumes := s.DesiredVolumes(s.id("ant"))
	wantList(t, desiredVolumes)
}

func TestRestoreRepeatsNoStartFromSnapshot(t *testing.T) {
	old := storeScene(t)
	old.editVM("web", fields{"Restore": &logv1.RestoreFrom{Uid: "7-1", NodeId: old.id("ant")}})
	old.restored().wantVM("web", fields{"Restore": nil})

	// A clone needs its snapshot, until a file shows that it has started.
	old.editVM("web", fields{"Restore.Clone": true})
	s := old.rejoined()
	s.reportVolumes("ant", s.writtenFile("store"))
	s.reportVolumes("bee")
	s.wantVM("web", fields{"Restore.Clone": true})
	s.confirmOld()
	s.wantVM("web", fields{"Restore": nil})
}

func TestSessionOfBackupDeletesNoFile(t *testing.T) {
	old := newScene(t, "ant", "bee")
	session := old.accept(&logv1.SessionOp{}).GetSession().Id
	old.accept(edited(commandOf(volumeOp("upload", 30, "ant")), fields{"Session": session}))
	file := old.writtenFile("upload") // a VM has used it since

	s := old.rejoined()
	s.reportVolumes("ant", file)
	s.reportVolumes("bee")
	s.confirmOld()
	s.accept(&logv1.SessionOp{Id: session, End: true})
	wantList(t, s.node("ant").Host.OrphanVolumes, file)
}

func TestExplainNamesVolumesThatWereFoundApart(t *testing.T) {
	s := storeScene(t).rejoined()
	s.reportVolumes("ant", s.writtenFile("store"))
	s.reportVolumes("bee", s.writtenFile("logs"))
	s.confirmOld()

	s.wantHost("web", "")
	wantEqual(t, s.describeMissingData(s.VM("web")), text.DisksApart.With("store", "ant", "logs", "bee"))
}

func TestAcceptedDiskIsNotReplacedWhileItsHostIsAway(t *testing.T) {
	s := equippedScene(t)
	spec := specWithDisks(&blixardv1.Disk{Name: "root", SizeBytes: 30 << 20})
	spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	s.runVM("db", spec)
	disk := s.diskOf("db", "root")

	s = s.rejoined()
	s.reportVolumes("ant", s.writtenFile(disk.Name))
	s.reportVolumes("bee")
	s.confirmOld()
	s.fence("ant", epochFenced)

	s.accept(acceptOp(&logv1.VolumeChoice{Name: disk.Name, NodeId: s.id("ant"), Uid: disk.Uid}))
	s.wantHost("db", "")
	wantEqual(t, s.diskOf("db", "root").Uid, disk.Uid)

	// Seed 4002242: the VM gave up its disk after an update that only requested a restart.
	s.accept(restartWith("db", spec))
	s.accept(&logv1.PowerOp{Name: "db"})
	s.accept(&logv1.PowerOp{Name: "db", Run: true})
	s.wantHost("db", "")
}

// Seed 4000634: the VM waited for both hosts, although one was removed.
func TestVMWithReplaceKeepsTheAcceptedDiskThatIsLeft(t *testing.T) {
	for _, c := range []struct{ kept, lost string }{{"data", "more"}, {"more", "data"}} {
		t.Run(c.lost+" is lost", func(t *testing.T) {
			s := webScene(t, withDisks(replace, "data", "more"))
			kept := s.diskOf("web", c.kept)
			lost := s.diskOf("web", c.lost)

			s = s.rejoined()
			s.reportVolumes("ant", s.writtenFile(kept.Name))
			s.reportVolumes("bee", s.writtenFile(lost.Name))
			s.confirmOld(fields{"NoOtherMachines": false})
			s.accept(acceptOp(
				&logv1.VolumeChoice{Name: kept.Name, NodeId: s.id("ant"), Uid: kept.Uid},
				&logv1.VolumeChoice{Name: lost.Name, NodeId: s.id("bee"), Uid: lost.Uid}))
			s.wantHost("web", "")

			s.loseHost("bee")
			s.wantHost("web", "ant")
			wantFields(t, s.diskOf("web", c.lost), fields{"Node": "ant", "IsCreated": false})
			wantEqual(t, s.diskOf("web", c.kept).Uid, kept.Uid)
		})
	}
}

// Seed 2012555: a VM with a lower priority took the room before the leader's next pass.
func TestEvictionPlacesTheVMThatWaitedForItsAcceptedDisk(t *testing.T) {
	s := equippedScene(t)
	spec := specWithDisks(&blixardv1.Disk{Name: "root", SizeBytes: 30 << 20})
	spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	s.accept(&logv1.CordonOp{Name: "ant", Cordoned: true})
	s.runVM("db", spec)
	s.accept(&logv1.CordonOp{Name: "ant"})
	disk := s.diskOf("db", "root")

	s = s.rejoined()
	s.accept(&logv1.CordonOp{Name: "bee", Cordoned: true})
	s.reportVolumes("ant")
	s.reportVolumes("bee", s.writtenFile(disk.Name))
	s.confirmOld()
	s.accept(acceptOp(&logv1.VolumeChoice{Name: disk.Name, NodeId: s.id("bee"), Uid: disk.Uid}))
	s.wantHost("db", "")

	s.accept(&logv1.RemoveNodeOp{Name: "bee", Lost: true, Evict: true})
	s.wantHost("db", "ant")
}

// A machine keeps its disks under a new id if it was removed, or has joined an earlier restore of the same backup.
func TestLocatingAwaitsHostWithNewID(t *testing.T) {
	s := storeScene(t).rejoined()
	s.reportVolumes("ant", s.writtenFile("store"))
	s.reportVolumes("bee")
	s.addHost("cat")
	s.confirmOld()
	s.wantUnlocated("store", text.LocateAwaitsHost.With("cat"))

	s.reportVolumes("cat", s.writtenFile("store", fields{"Uid": "7-6000", "Label.LastWriteEpoch.Index": 6000}))
	s.wantUnlocated("store", text.LocateFoundOther.With())
}
