package cluster

import (
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/core/copies"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// dataInventory returns the inventory of a host that has reconciled its volumes. change modifies the report of the volume data.
func (s *scene) dataInventory(host string, change func(*logv1.VolumeReport)) *logv1.VolumeInventory {
	revision, desiredVolumes := s.DesiredVolumes(s.id(host))
	inv := &logv1.VolumeInventory{Revision: revision, Sequence: s.node(host).Host.VolumeSequence + 1}
	for _, o := range desiredVolumes {
		r := &logv1.VolumeReport{
			Uid: o.Uid, Name: o.Name, Format: o.Format, SizeMib: o.SizeMib, CopyId: o.CopyId,
			Label: &logv1.CopyLabel{}, Replication: &logv1.ReplicationReport{Key: keyFor(s.id(host))},
		}
		if o.Name == "data" {
			change(r)
		}
		inv.Volumes = append(inv.Volumes, r)
	}
	return inv
}

func (s *scene) reportData(host string, change func(*logv1.VolumeReport)) {
	s.reportFrom(host, &logv1.HostReportOp{Volumes: s.UnrecordedVolumes(s.id(host), s.dataInventory(host, change))})
}

func (s *scene) dataMirror() *logv1.Mirror {
	return copies.On(s.Volume("data"), s.id("bee")).GetMirror()
}

// proposeForData lets the replication session of the volume data make a proposal about its mirror on bee.
func (s *scene) proposeForData(change *logv1.InSyncChange) {
	v := s.Volume("data")
	change.Version = v.DesiredRevision
	change.SessionKey = v.Replication.SessionKey
	change.Ref = &logv1.CopyRef{NodeId: s.id("bee"), CopyId: copies.On(v, s.id("bee")).CopyId}
	s.reportData("ant", func(r *logv1.VolumeReport) { r.Replication.Change = change })
}

// findDifference ends the verification of the volume data with a difference.
func (s *scene) findDifference() {
	s.proposeForData(&logv1.InSyncChange{
		Kind: logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_VERIFIED, Verification: s.dataMirror().Verification.Id,
		Differences: []*logv1.Extent{{Length: 4096}},
	})
}

func (s *scene) wantExplanation(part string) {
	s.t.Helper()
	if got := s.explain(); !strings.Contains(got, part) {
		s.t.Errorf("the explanation lacks %q: %s", part, got)
	}
}

func goBackInTime(r *logv1.VolumeReport) {
	r.Error = "it has gone back in time"
	r.Fault = logv1.FileFault_FILE_FAULT_OUTDATED
}

func TestOutdatedWriterYieldsToItsMirror(t *testing.T) {
	s := copiesScene(t)
	s.reportData("ant", goBackInTime)
	wantFields(t, s.VM("db"), fields{"Placement.Leaving": true})

	s.fence("ant", epochFenced)
	wantFields(t, s.Volume("data"), fields{"NodeId": s.id("bee")})
	wantEqual(t, copies.On(s.Volume("data"), s.id("ant")) == nil, true) // the old file is orphaned
}

func TestOnlyCopyThatIsOutdated(t *testing.T) {
	recovery := &logv1.RecoverVolumeOp{Name: "data", From: "ant"}
	alone := func(t *testing.T) *scene {
		s := copiesScene(t)
		s.proposeForData(&logv1.InSyncChange{Kind: logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_DROP})
		return s
	}

	t.Run("can be recovered", func(t *testing.T) {
		s := alone(t)
		s.reportData("ant", goBackInTime)
		s.wantExplanation("'blixard volume recover data --from ant'")
		s.accept(recovery)
	})
	t.Run("can't be recovered if it is from a catch-up", func(t *testing.T) {
		s := alone(t)
		s.reportData("ant", func(r *logv1.VolumeReport) {
			goBackInTime(r)
			r.Label.Partial = true
		})
		wantEqual(t, s.apply(recovery).GetError() != nil, true)
	})
}

func TestCheckpointOfReplicationSessionBecomesDueInIdleCluster(t *testing.T) {
	s := copiesScene(t)
	confirm := func(count uint64) func(*logv1.VolumeReport) {
		return func(r *logv1.VolumeReport) {
			r.Replication.InSession = true
			r.Label.Confirmed = &logv1.Checkpoint{Epoch: s.Volume("data").Replication.Epoch, Count: count}
		}
	}
	s.reportData("ant", confirm(1))

	inv := s.dataInventory("ant", confirm(2))
	now := s.meta.LoggedTime
	wantEqual(t, s.UnrecordedVolumesAt(s.id("ant"), inv, now+uint64(time.Minute)) != nil, false)
	wantEqual(t, s.UnrecordedVolumesAt(s.id("ant"), inv, now+uint64(time.Hour)) != nil, true)
}

func TestSlowMirrorIsReplaced(t *testing.T) {
	s := copiesScene(t)
	s.proposeForData(&logv1.InSyncChange{Kind: logv1.InSyncChangeKind_IN_SYNC_CHANGE_KIND_DROP})
	ref := &logv1.CopyRef{NodeId: s.id("bee"), CopyId: copies.On(s.Volume("data"), s.id("bee")).CopyId}
	s.reportData("ant", func(r *logv1.VolumeReport) {
		r.Replication.Progress = []*logv1.CopyProgress{{Ref: ref, Condition: logv1.CopyCondition_COPY_CONDITION_TOO_SLOW}}
	})
	s.wantExplanation("the copy of data on bee is too slow to catch up, and is replaced after 10m")
	wantEqual(t, len(s.Volume("data").Copies), 1)

	s.setNextTime(s.meta.LoggedTime + 601e9)
	s.apply(&logv1.RepairCopiesOp{Volumes: []string{"data"}})
	wantEqual(t, copies.On(s.Volume("data"), s.id("cat")).GetMirror() != nil, true)
}

func TestRepairOfWriterRestartsOnlyRunningVM(t *testing.T) {
	for name, c := range map[string]struct {
		run    bool
		starts uint32
	}{
		"a running VM restarts":      {true, 1},
		"a stopped VM stays stopped": {false, 0},
	} {
		t.Run(name, func(t *testing.T) {
			s := copiesScene(t)
			s.accept(&logv1.VerifyVolumeOp{Name: "data"})
			s.findDifference()
			s.wantExplanation("'blixard volume repair data --from HOST'")

			s.accept(&logv1.PowerOp{Name: "db", Run: c.run})
			s.accept(&logv1.RepairVolumeOp{Name: "data", From: "bee"})
			s.findDifference()
			wantEqual(t, s.dataMirror().Verification.Resolution, logv1.Resolution_RESOLUTION_KEEP_MIRROR)
			wantFields(t, s.VM("db"), fields{"Run": c.run, "Placement.Starts": c.starts})
		})
	}
}
