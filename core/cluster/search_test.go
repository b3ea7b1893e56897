package cluster

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// filesOf returns what the host of a VM has of it.
func (s *scene) filesOf(name string, changes ...fields) *logv1.FoundVM {
	vm := s.VM(name)
	return edited(&logv1.FoundVM{Uid: vm.Uid, Incarnation: vm.Placement.Incarnation, Disks: diskUIDs(vm)}, changes...)
}

func (s *scene) reportFound(host string, list ...*logv1.FoundVM) {
	s.apply(&logv1.FoundOp{NodeId: s.id(host), Found: list})
}

func TestVMWaitsUntilItsDisksAreFound(t *testing.T) {
	s := webScene(t, statefulSpec()).restored(hostsOff)
	s.observe("web")
	s.wantVM("web", fields{"Searching": true, "Disks.1.Missing": notFound})
	s.refuseField(&logv1.PowerOp{Name: "web", Run: true, NewDisks: []string{"data"}}, codeInvalid, "new_disks", text.DiskNotMissing, "web", "data")
	s.accept(startOp("web"))
	wantFields(t, s.assigned("ant", "web"), fields{"Run": false})
	files := s.filesOf("web", fields{"Incarnation.Index": 900, "Disks.1": "other"})
	s.reportFound("ant", &logv1.FoundVM{Uid: "7-1"}, files)
	wantFields(t, s.assigned("ant", "web"), fields{"Run": true, "Incarnation": files.Incarnation})
	s.wantVM("web", fields{"Disks.0.Missing": "", "Disks.0.WrittenBy": files.Incarnation, "Disks.1.Missing": notFound})
	s.ignore(&logv1.FoundOp{NodeId: s.id("ant")})
	s.reportFound("bee", edited(files, fields{"Incarnation.Index": 901})) // the VM may have started
	s.wantHost("web", "ant")
}

func TestUnusableFilesAreNotAdopted(t *testing.T) {
	base := webScene(t, systemSpec("db.img")).restored()
	for _, change := range []fields{{"Arriving": true}, {"Disks": nil}, {"Incarnation.Index": 5}} {
		s := base.fork()
		s.reportFound("bee", s.filesOf("web", fields{"Incarnation.Index": 900}, change))
		s.wantVM("web", fields{"Searching": true, "Placement.Node": "ant"})
		s.reportFound("ant")
		s.wantEvents(event{"DiskMissing", "web", "ant", text.DiskMissing.With("db.img", notFound)})
	}
	base.accept(&logv1.DeleteVMOp{Name: "web"})
	base.reportFound("bee", base.filesOf("web"))
	base.wantHost("web", "ant")
}

func TestVMFollowsItsNewestDisks(t *testing.T) {
	old := webScene(t, statefulSpec())
	old.addHost("cat")
	old.accept(&logv1.MigrateVMOp{Name: "web"})
	files := old.filesOf("web", fields{"Incarnation.Index": old.index})
	s := old.restored()
	s.reportFound("ant", s.filesOf("web"))
	s.fence("ant", epochFenced)
	s.reportFound("bee", files)
	s.wantEvents(event{"VMReleased", "web", "bee", text.MovedBeforeRestore.With("bee")}, event{"VMReleased", "web", "ant", text.NewestDisksOn.With("bee")})
	s.wantVM("web", fields{"Placement": nil, "HostLoss": nil, "Searching": false, "Disks.1.NodeId": s.id("bee"), "Disks.1.Node": "bee", "Disks.1.Made": true})

	s = old.restored(hostsOff)
	s.reportFound("bee", edited(files, fields{"HandedOver": 900}))
	s.wantStatus("web", vmPending, "DisksSearched", text.DisksSearched.With("ant, cat"))
	s.reportFound("ant")
	s.suspect("cat", false)
	s.wantVM("web", fields{"Status.Message": text.DisksSearched.With("cat")})
	s.reportFound("cat", edited(files, fields{"Incarnation.Index": 900}))
	s.replan()
	wantFields(t, s.assigned("cat", "web"), fields{"Run": true, "Continues.Index": 900})
}

func TestWritableVolumesFollowFoundVM(t *testing.T) {
	old := newScene(t, "ant", "bee")
	old.request(volumeOp("shared", 20, "ant"))
	old.request(volumeOp("store", 30, "ant"))
	old.runVM("web", specWithVolumes("shared:ro", "store"))
	s := old.restored(hostsOff)
	s.reportFound("bee", s.filesOf("web", fields{"Incarnation.Index": 900}))
	wantFields(t, s.Volume("store"), fields{"NodeId": s.id("bee"), "Node": "bee", "OrderRevision": s.index})
	wantFields(t, s.Volume("shared"), fields{"Node": "ant"})
}

func TestReplaceableVMWaitsOnlyForItsHostAndSettling(t *testing.T) {
	base := webScene(t, withDisks(replace, "data")).restored()
	steps := []func(*scene){
		func(s *scene) { s.reportFound("ant") },
		func(s *scene) { s.apply(&logv1.SettleOp{Term: s.term, WaitedNs: s.SettledAfter()}) },
	}
	for first := range steps {
		s := base.fork()
		steps[first](s)
		s.wantVM("web", fields{"Searching": true})
		steps[1-first](s)
		s.wantVM("web", fields{"Searching": false, "Disks.0": s.freshDisk("data", "ant")})
	}
	steps[1](base)
	base.suspect("bee", false)
	base.fence("ant", epochFenced)
	wantFields(t, base.assigned("bee", "web"), fields{"Run": true, "Disks.0.Made": false})
}

func TestUnmadeDiskIsMissingOnlyIfLostHostMayHaveIt(t *testing.T) {
	old := newScene(t)
	old.addVM("db", statefulSpec())
	old.addVM("web", statefulSpec())
	old.restored().wantVM("web", fields{"Searching": false, "Disks.0.Missing": ""})
	old.addHost("ant", fields{"Capacity.MemoryMib": 100})
	s := old.restored(hostsOff)
	s.addHost("bee")
	s.wantHost("web", "")
	lost := s.fork()
	lost.addVM("new", statefulSpec())
	lost.loseHost("ant")
	lost.wantVM("web", fields{"Searching": false, "Disks.0.Missing": maybeLost, "Status.Reason": "DiskMissing"})
	lost.wantVM("new", fields{"Disks.0.Missing": ""})
	s.reportFound("ant")
	s.wantHost("web", "bee")
}

func TestVolumeIsFoundWithItsVMOrSetAside(t *testing.T) {
	old := newScene(t, "ant", "bee")
	uid := old.request(volumeOp("store", 30, "ant")).GetVolume().Uid
	old.addVM("web", statefulSpec(fields{"Volumes": specWithVolumes("store").Volumes}))
	old.addVM("db", statefulSpec()) // keeps the record of bee after its loss
	s := old.restored(hostsOff)
	s.reportFound("bee", s.filesOf("web", fields{"Incarnation.Index": 900, "Disks": nil}))
	wantFields(t, s.Volume("store"), fields{"Node": "bee", "Uid": uid})

	s = old.restored(hostsOff)
	s.loseHost("bee")
	s.reportFound("ant")
	s.wantVM("web", fields{"Searching": false, "Volumes.0.Uid": s.Volume("store").Uid})
	news, _ := s.Since(s.index-1, false)
	wantFields(t, news.Removed[0], fields{"Kind": logv1.Kind_KIND_VOLUME, "Uid": uid, "Name": "store"})
}

// The target of a move may have joined after the backup. The restored cluster can't ask such a host.
func TestHandedOverDisksCountOnlyIfMoveIsKnownToHaveFailed(t *testing.T) {
	before := webScene(t, systemSpec("db.img"))
	during := before.fork()
	move := during.accept(&logv1.MigrateVMOp{Name: "web"}).Revision
	after := during.fork()
	after.request(&logv1.CancelMigrationOp{Name: "web"})
	target := func(id uint64, change fields) []*logv1.FoundVM {
		return []*logv1.FoundVM{before.filesOf("web", fields{"Incarnation.Index": id}, change)}
	}
	for name, c := range map[string]struct {
		backup *scene
		move   uint64
		onBee  []*logv1.FoundVM
		usable bool
	}{
		"unknown target":            {before, move, nil, false},
		"target has nothing left":   {during, move, nil, false},
		"backup has the failure":    {after, move, nil, true},
		"backup has another move":   {after, move + 5, nil, false},
		"guest is still arriving":   {before, move, target(move, fields{"Arriving": true}), true},
		"disks were not copied":     {before, move, target(move, fields{"Disks": nil, "NeverRun": true}), true},
		"target has lost the disks": {before, move, target(move, fields{"Disks": nil}), false},
		"files of an earlier move":  {before, move + 5, target(move, fields{"Arriving": true}), false},
	} {
		found := map[string][]*logv1.FoundVM{"ant": {before.filesOf("web", fields{"HandedOver": c.move})}, "bee": c.onBee}
		for _, order := range [][]string{{"ant", "bee"}, {"bee", "ant"}} {
			s := c.backup.restored(hostsOff)
			for _, host := range order {
				s.reportFound(host, found[host]...)
			}
			want := before.VM("web").Disks[0]
			if !c.usable {
				want = edited(s.freshDisk("db.img", "ant"), fields{"Made": true, "Missing": olderCopy})
			}
			if got := s.VM("web").Disks[0]; !proto.Equal(got, want) {
				t.Errorf("%s, reports of %v: got %v, want %v", name, order, got, want)
			}
		}
	}
}

func TestVolumeThatMayBeOnUnknownHostIsLost(t *testing.T) {
	old := newScene(t, "ant", "bee")
	old.request(volumeOp("store", 30, "ant"))
	old.runVM("web", specWithVolumes("store"))
	handedOver := []*logv1.FoundVM{old.filesOf("web", fields{"HandedOver": 900})}
	arriving := []*logv1.FoundVM{old.filesOf("web", fields{"Incarnation.Index": 900, "Arriving": true})}
	for name, c := range map[string]struct {
		onAnt, onBee []*logv1.FoundVM
		lost         bool
	}{
		"handed over":                       {handedOver, nil, true},
		"source has deleted the VM's files": {nil, nil, true},
		"backup just after a switch":        {[]*logv1.FoundVM{old.filesOf("web", fields{"Arriving": true})}, nil, false},
		"move has failed":                   {handedOver, arriving, false},
	} {
		s := old.restored(hostsOff)
		s.reportFound("ant", c.onAnt...)
		s.reportFound("bee", c.onBee...)
		s.suspect("ant", false)
		e, _ := s.Explain("web", 0)
		if v := s.Volume("store"); (v.Uid != old.Volume("store").Uid) != c.lost || strings.Contains(e.Summary, text.Sentence(maybeMigrated)) != c.lost {
			t.Errorf("%s: %v: %s", name, v, e.Summary)
		}
	}
}

func TestExplainNamesOutdatedDisk(t *testing.T) {
	old := webScene(t, systemSpec("db.img"))
	for source, other := range map[string]string{"ant": "bee", "bee": "ant"} { // on bee, the VM is not placed
		s := old.restored(hostsOff)
		s.reportFound(source, old.filesOf("web", fields{"Incarnation.Index": 900, "HandedOver": 950}))
		s.reportFound(other)
		s.suspect(source, false)
		want := text.Sentence(text.DiskMissingWhy.With("db.img", olderCopy, text.DiskChoices.With("web", "db.img")))
		if e, _ := s.Explain("web", 0); !strings.Contains(e.Summary, want) {
			t.Errorf("handed over by %s: %s", source, e.Summary)
		}
	}
}

func TestUnmadeDiskIsMissingIfVMHasRunOnLaterHost(t *testing.T) {
	old := newScene(t, "ant", "bee")
	old.addVM("web", systemSpec("db.img"))
	for neverRun, missing := range map[bool]string{false: notFound, true: ""} {
		s := old.restored(hostsOff)
		s.reportFound("ant")
		s.reportFound("bee", s.filesOf("web", fields{"Incarnation.Index": 900, "Disks": nil, "NeverRun": neverRun}))
		s.wantVM("web", fields{"Searching": false, "Disks.0.Made": !neverRun, "Disks.0.Missing": missing})
	}
}

func TestOneReportEndsSeveralUnfinishedMoves(t *testing.T) {
	old := newScene(t, "ant")
	names := []string{"db", "web"}
	for _, name := range names {
		old.runVM(name, statefulSpec())
	}
	old.addHost("bee")
	var files []*logv1.FoundVM
	for _, name := range names {
		old.accept(&logv1.MigrateVMOp{Name: name})
		files = append(files, old.filesOf(name, fields{"Incarnation.Index": old.index}))
	}
	s := old.restored()
	s.reportFound("bee", files...)
	wantEqual(t, s.NodeByName("bee").Host.Instances, 0)
	wantEqual(t, s.NodeByName("bee").Host.Allocated.MemoryMib, 0)
}

func TestOrphanedDiskIsNotCreatedAgain(t *testing.T) {
	base := webScene(t, statefulSpec())
	base.accept(&logv1.CreateVMOp{Name: "new", Spec: statefulSpec(), Stopped: true})
	vm := base.VM("new")
	for uid, missing := range map[string]string{vm.Disks[0].Uid: notFound, "7-900/data": notFound, "7-1/data": ""} {
		s := base.restored(hostsOff)
		s.apply(&logv1.FoundOp{NodeId: s.id("ant"), Orphaned: []*logv1.FoundVM{{Uid: "7-1"}, {Uid: vm.Uid, Disks: []string{uid}}}})
		s.reportFound("bee")
		s.wantVM("new", fields{"Searching": false, "Disks.0.Missing": missing, "Disks.1.Missing": ""})
	}
}

func TestOrphanedDiskCountsAfterAnEmptyDirectory(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.accept(&logv1.CreateVMOp{Name: "web", Spec: statefulSpec()})
	s = s.restored()
	s.reportFound("ant", s.filesOf("web", fields{"Disks": nil}))
	s.apply(&logv1.FoundOp{NodeId: s.id("bee"), Orphaned: []*logv1.FoundVM{s.filesOf("web")}})
	s.wantVM("web", fields{"Disks.0.Made": true, "Disks.0.Missing": notFound})
}

func TestSecondRestoreContinuesTheFirstSearch(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.accept(&logv1.CreateVMOp{Name: "web", Spec: statefulSpec()})
	s = s.restored().restored()
	s.reportFound("bee", s.filesOf("web", fields{"Incarnation.Index": 900, "Disks": nil})) // a start after the first backup
	s.reportFound("ant")
	s.wantVM("web", fields{"Disks.0.Made": true, "Disks.0.Missing": notFound})
}
