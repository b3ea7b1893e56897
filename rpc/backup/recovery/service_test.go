package recovery

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/backup/repository"
)

// restoredServer has restored a cluster whose host n2 had the volume "data". The volume has one backup.
type restoredServer struct {
	backend.Node
	t     *testing.T
	state *cluster.State
	index uint64
	// duringWait runs in each Await. If it changes nothing, the wait has timed out.
	duringWait func()
}

func newRestoredServer(t *testing.T) *restoredServer {
	s := &restoredServer{t: t, state: cluster.New(), duringWait: func() {}}
	s.apply(`init { cluster_id: "cluster-a" generation: 1 settings { %v } node { name: "n1" address: "n1:1" server: true max_cluster_version: %d } }`,
		record.DefaultSettings(), cluster.MaxClusterVersion)
	s.apply(`add_node { name: "n2" address: "n2:1" host: true max_cluster_version: %d }`, cluster.MaxClusterVersion)
	s.bootHost("old")
	s.apply(`create_volume { name: "data" host: "n2" spec { size_mib: 30 } }`)

	s.index += cluster.RestoreGap - 1
	s.apply(`restore { node { name: "n3" address: "n3:1" server: true max_cluster_version: %d } }`, cluster.MaxClusterVersion)
	return s
}

func (s *restoredServer) Status() core.Status {
	return core.Status{Identity: core.Identity{ClusterID: "cluster-a", Server: true}}
}

func (s *restoredServer) Read(context.Context, bool) (*cluster.State, error) {
	return s.state.ReadOnlyCopy(), nil
}

func (s *restoredServer) Await(context.Context, uint64) (*cluster.State, error) {
	s.duringWait()
	return s.state.ReadOnlyCopy(), nil
}

func (s *restoredServer) apply(format string, args ...any) {
	s.t.Helper()
	cmd := &logv1.Command{}
	if err := prototext.Unmarshal(fmt.Appendf(nil, format, args...), cmd); err != nil {
		s.t.Fatal(err)
	}

	s.index++
	if err := s.state.Apply(s.index, 1, cmd).GetError(); err != nil {
		s.t.Fatal(err)
	}
}

func (s *restoredServer) host() *logv1.Node { return s.state.NodeByName("n2") }

func (s *restoredServer) bootHost(bootID string) {
	s.apply(`host_boot { node_id: %d epoch: %d boot_id: %q facts { capacity { vcpus: 1 memory_mib: 1024 disk_mib: 1000 } } }`,
		s.host().Id, s.host().Host.Epoch, bootID)
}

func (s *restoredServer) rejoinHost() {
	s.apply(`readmit { node_id: %d generation: 1 node { name: "n2" address: "n2:1" host: true max_cluster_version: %d } }`, s.host().Id, cluster.MaxClusterVersion)
}

func (s *restoredServer) reportDisk() {
	s.bootHost("new")
	s.apply(`host_report { node_id: %d epoch: %d boot_id: "new" volumes { sequence: 1 orphans { uid: %q name: "data" size_mib: 30 } } }`,
		s.host().Id, s.host().Host.Epoch, s.state.Volume("data").Uid)
}

func (s *restoredServer) service() *Service { return &Service{Store: backend.Store{Node: s}} }

func (s *restoredServer) plan() (*plan, error) {
	backup := &logv1.BackupSummary{
		Id: "backup", ClusterId: "cluster-a", Generation: 1, Time: &timestamppb.Timestamp{Seconds: 1},
		Volumes: []*logv1.SavedVolume{{Name: "data", Uid: s.state.Volume("data").Uid}},
	}
	from := &source{sheet: &blixardv1.RecoverySheet{ClusterId: "cluster-a"}, listing: &repository.Listing{Backups: []*logv1.BackupSummary{backup}}}
	return s.service().makePlan(s.t.Context(), from, selection{allows: func(*logv1.BackupSummary) bool { return true }})
}

func (s *restoredServer) mustPlan() *plan {
	s.t.Helper()
	planned, err := s.plan()
	if err != nil {
		s.t.Fatal(err)
	}
	return planned
}

// wantDiskKept checks that a run of a plan warns of the disk. The service has no Changes, so it can't accept a backup.
func (s *restoredServer) wantDiskKept(planned *plan) {
	s.t.Helper()
	var warnings []string
	send := func(response *blixardv1.RecoverClusterResponse) error {
		warnings = append(warnings, response.GetWarning())
		return nil
	}

	r := &run{Service: s.service(), plan: planned, send: send}
	if err := r.acceptBackups(s.t.Context(), s.state.ReadOnlyCopy()); err != nil {
		s.t.Fatal(err)
	}
	wantSurvivorWarning(s.t, warnings)
}

func wantSurvivorWarning(t *testing.T, warnings []string) {
	t.Helper()
	if !strings.Contains(strings.Join(warnings, "\n"), "still has a disk of data") {
		t.Errorf("the warnings are %q, want one about the surviving disk", warnings)
	}
}

func TestPlanWaitsForDisksOfRejoinedHost(t *testing.T) {
	s := newRestoredServer(t)
	s.rejoinHost()
	s.duringWait = s.reportDisk

	shown := s.mustPlan().describe()
	wantSurvivorWarning(t, shown.Warnings)
	if len(shown.BackupIds) > 0 || shown.Volumes[0].BackupTime != nil {
		t.Errorf("the plan is {%v}, want no backup", shown)
	}
}

func TestPlanFailsUntilUnreportedHostIsRemoved(t *testing.T) {
	s := newRestoredServer(t)
	s.rejoinHost()
	if _, err := s.plan(); err == nil || !strings.Contains(err.Error(), "node remove --lost n2") {
		t.Fatalf("got the error %v, want the advice to remove n2", err)
	}

	s.apply(`remove_node { name: "n2" lost: true }`)
	if shown := s.mustPlan().describe(); len(shown.BackupIds) != 1 {
		t.Errorf("the plan is {%v}, want the backup", shown)
	}
}

// RecoverCluster plans again with the confirmed backups, and does not show that plan.
func TestRunWarnsOfDiskThatWasReportedDuringQuestion(t *testing.T) {
	s := newRestoredServer(t)
	s.rejoinHost()
	s.reportDisk()
	s.wantDiskKept(s.mustPlan())
}

func TestRunKeepsDiskOfHostThatRejoinsAfterPlan(t *testing.T) {
	s := newRestoredServer(t)
	planned := s.mustPlan()

	s.rejoinHost()
	s.duringWait = s.reportDisk
	s.wantDiskKept(planned)
}

// The service has no Changes, so it can't confirm the end of a writer.
func TestContinuedRestoreEndsNoWriter(t *testing.T) {
	s := newRestoredServer(t)
	later := &logv1.BackupSummary{Id: "later", ClusterId: "cluster-a", Generation: 1, Revision: 500, Time: &timestamppb.Timestamp{Seconds: 2}}
	from := &source{listing: &repository.Listing{Backups: []*logv1.BackupSummary{later}}}

	r := &run{Service: s.service(), source: from, plan: s.mustPlan()}
	if err := r.endOldWriters(s.t.Context(), s.state.ReadOnlyCopy()); err != nil {
		t.Fatal(err)
	}
}
