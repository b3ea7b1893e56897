package cluster

import (
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

const (
	faultHung = logv1.FileFault_FILE_FAULT_HUNG
	faultFull = logv1.FileFault_FILE_FAULT_FULL
)

// stallWriter reports a fault of all volumes on ant, in an inventory that lags behind by some revisions.
func (s *scene) stallWriter(fault logv1.FileFault, lag uint64) {
	revision, desiredVolumes := s.DesiredVolumes(s.id("ant"))
	inv := &logv1.VolumeInventory{Revision: revision - lag, Sequence: s.node("ant").Host.VolumeSequence + 1}
	for _, o := range desiredVolumes {
		inv.Volumes = append(inv.Volumes, &logv1.VolumeReport{Uid: o.Uid, SizeMib: o.SizeMib, CopyId: o.CopyId, Error: "why", Fault: fault})
	}
	s.reportFrom("ant", &logv1.HostReportOp{Volumes: s.UnrecordedVolumes(s.id("ant"), inv)})
}

// passedDiskTests returns an inventory in which bee passes the tests that were requested.
func (s *scene) passedDiskTests() *logv1.VolumeInventory {
	revision, desiredVolumes := s.DesiredVolumes(s.id("bee"))
	inv := &logv1.VolumeInventory{Revision: revision, Sequence: s.node("bee").Host.VolumeSequence + 1}
	for _, o := range desiredVolumes {
		report := &logv1.VolumeReport{Uid: o.Uid, SizeMib: o.SizeMib, CopyId: o.CopyId, Label: &logv1.CopyLabel{}}
		report.PassedDiskTest = o.Replication.GetDiskTest().GetId()
		inv.Volumes = append(inv.Volumes, report)
	}
	return inv
}

func (s *scene) reportFromMirror(inv *logv1.VolumeInventory) {
	s.reportFrom("bee", &logv1.HostReportOp{Volumes: s.UnrecordedVolumes(s.id("bee"), inv)})
}

var (
	hangDisk = fields{"DiskHangs": true}
	fillDisk = fields{"DiskShortage": &logv1.DiskShortage{NeededMib: 300}}
)

func TestStalledVMLeavesOnlyForABetterHost(t *testing.T) {
	healthy := fields{}
	lacksMemory := fields{"Capacity.MemoryMib": 1}

	for _, c := range []struct {
		name   string
		fault  logv1.FileFault
		mirror fields
		waits  string // in 'vm explain'; empty: the VM leaves
	}{
		{"hung, and the mirror is healthy", faultHung, healthy, ""},
		{"hung, and the mirror is nearly full", faultHung, fillDisk, ""},
		{"hung, and the mirror hangs", faultHung, hangDisk, "waits for the disk of ant"},
		{"hung, and the mirror lacks memory", faultHung, lacksMemory, "waits for the disk of ant"},
		{"full, and the mirror is healthy", faultFull, healthy, ""},
		{"full, and the mirror is nearly full", faultFull, fillDisk, "waits for free space on ant"},
		{"full, and the mirror hangs", faultFull, hangDisk, "waits for free space on ant"},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := copiesScene(t)
			goodFacts := s.node("bee").Host.Facts
			s.changeFacts("bee", c.mirror)
			s.stallWriter(c.fault, 0)
			wantFields(t, s.VM("db"), fields{"Placement.Leaving": false})
			s.reportFromMirror(s.passedDiskTests())

			if c.waits != "" {
				wantFields(t, s.VM("db"), fields{"Placement.Leaving": false})
				wantEqual(t, strings.Contains(s.explain(), c.waits), true)
				wantEqual(t, s.DueRepairs(s.meta.LoggedTime) == nil, true)

				s.reportFrom("bee", &logv1.HostReportOp{Facts: goodFacts})
				s.apply(s.DueRepairs(s.meta.LoggedTime))
				s.reportFromMirror(s.passedDiskTests())
			}
			wantFields(t, s.assigned("ant", "db"), fields{"Remove": true, "Abandon": true})
			wantFields(t, s.VM("db"), fields{"Placement.NodeId": s.id("ant")})

			gone := observationOf(s.VM("db"), vmRunning)
			gone.Removed = true
			s.sendReport("ant", gone)
			s.apply(&logv1.PlaceOp{})
			wantFields(t, s.VM("db"), fields{"Placement.NodeId": s.id("bee"), "Placement.Abandoned": false})
			s.wantInSync("bee")
		})
	}
}

func TestHungHostNeedNotReachItsDesiredState(t *testing.T) {
	s := copiesScene(t)
	s.stallWriter(faultHung, 1)
	s.reportFromMirror(s.passedDiskTests())
	wantFields(t, s.wantAssigned("db"), fields{"Abandon": true})
}

func TestDiskTestOfAnEarlierStallDoesNotCount(t *testing.T) {
	s := copiesScene(t)
	s.stallWriter(faultFull, 0)
	late := s.passedDiskTests()
	s.runHosts()
	s.stallWriter(faultFull, 0)

	late.Sequence = s.node("bee").Host.VolumeSequence + 1
	s.reportFromMirror(late)
	wantFields(t, s.VM("db"), fields{"Placement.Leaving": false})
}

func TestHungDiskIsShown(t *testing.T) {
	s := copiesScene(t)
	s.changeFacts("ant", hangDisk)
	wantFields(t, s.WithDerivedStatus(s.VM("db")), fields{"Status.Reason": vocab.DiskHung})
	wantEqual(t, strings.Contains(s.explain(), "the disk of the host does not respond"), true)
	wantEqual(t, s.Unready(s.node("ant")) != "", true)
	wantEqual(t, s.couldRun(s.VM("db"), s.node("ant")), false)
}
