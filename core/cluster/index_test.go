package cluster

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/schedule"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// wantIndexesFollow stores each version of a record after each other one. The indexes must
// equal those of a state that is loaded with the second. A nil version is a deletion.
func wantIndexesFollow[M proto.Message](t *testing.T, key string, check func(before, after *State), versions ...M) {
	t.Helper()
	store := func(s *State, index uint64, m M) *State {
		s.meta.Applied = index
		if m.ProtoReflect().IsValid() {
			s.lastTx().putRecord(key, proto.CloneOf(m))
		} else {
			s.lastTx().deleteRecord(key)
		}
		return s
	}
	for _, from := range versions {
		for _, to := range versions {
			s := store(New(), 20, from)
			check(s.ReadOnlyCopy(), store(s, 30, to))
			wantValues(t, s.DescribeIndexes(), loadRecords(t, s.Encode().Records).DescribeIndexes()...)
		}
	}
}

func TestIndexesFollowEveryChangeOfAVM(t *testing.T) {
	on := func(node uint64) *logv1.Placement {
		return &logv1.Placement{NodeId: node, Ports: []*logv1.HostPort{{Port: 80}}}
	}
	versions := []*logv1.VM{
		{}, {Run: true}, {Run: true, Deleting: true},
		{Placement: on(4), AssignmentRevision: 11, Run: true}, {Placement: on(4), AssignmentRevision: 12}, {Placement: on(5), AssignmentRevision: 12},
		{Placement: on(5), AssignmentRevision: 12, Uid: "7-9"}, {Placement: &logv1.Placement{NodeId: 4, Leaving: true}},
		{Placement: on(4), Migration: &logv1.Migration{Other: on(5), AssignmentRevision: 13}}, {Migration: &logv1.Migration{Other: on(5), AssignmentRevision: 14}},
		{PreparedNodes: []uint64{6}}, {PreparedNodes: []uint64{6}, Runner: &logv1.Runner{StorePath: "/nix/store/a"}, Restore: &logv1.RestoreFrom{Uid: "7-2"}},
	}
	for _, vm := range versions {
		vm.Name = "web"
		vm.Uid = cmp.Or(vm.Uid, "7-8")
	}
	wantIndexesFollow(t, vmKey("web"), func(_, s *State) {
		vm := s.VM("web")
		wantEqual(t, s.idx.PendingVMs.Len() == 1, vm.GetRun() && vm.Placement == nil && !vm.Deleting)
		wantEqual(t, s.idx.LeavingVMs.Len() == 1, vm.GetPlacement().GetLeaving())
		wantEqual(t, s.idx.MigratingVMs.Len() == 1, vm.GetMigration() != nil)
		wantEqual(t, s.idx.NamedPaths.Len() == 1, vm.GetRunner() != nil)
	}, append(versions, nil)...)
}

func TestIndexesFollowEveryChangeOfANode(t *testing.T) {
	const (
		voter   = logv1.ServerState_SERVER_STATE_VOTER
		learner = logv1.ServerState_SERVER_STATE_LEARNER
	)
	host := &logv1.HostState{Facts: defaultFacts(), EpochState: logv1.EpochState_EPOCH_STATE_ACTIVE}
	versions := []*logv1.Node{
		{Host: host}, {Host: host, Address: "b", Cordoned: true, Drain: &logv1.Drain{}, Key: "k1"},
		{Server: learner}, {Server: voter}, {Server: voter, Key: "k2"}, {Server: voter, Name: "bee"}, {Server: voter, Address: "b"},
		{Host: edited(proto.CloneOf(host), fields{"ReturnedAt": 7})}, {Host: edited(proto.CloneOf(host), fields{"ReturnedAt": 8})},
	}
	for _, n := range versions {
		n.Id = 4
		n.Name = cmp.Or(n.Name, "ant")
	}
	describeServers := func(s *State) (all string) {
		for _, n := range listOf(s.Servers) {
			all += fmt.Sprint(n.Name, n.Server, n.Address)
		}
		return all
	}
	wantIndexesFollow(t, nodeKey(4), func(before, s *State) {
		n := s.Node(4)
		wantEqual(t, describeServers(s) != "", IsServer(n))
		wantEqual(t, s.ServersVersion() != before.ServersVersion(), describeServers(s) != describeServers(before))
		wantEqual(t, s.idx.DrainedNodes.Len() == 1, n.GetDrain() != nil)
		wantEqual(t, s.idx.ReturnedHosts.Len() == 1, n.GetHost().GetReturnedAt() != 0)
		wantEqual(t, len(slices.Collect(s.emptiestFirst(&schedule.Requirements{}))) == 1, n.GetHost() != nil && !n.Cordoned)
		wantEqual(t, s.hostCount == 1, n.GetHost() != nil)
	}, append(versions, nil)...)
}

func TestPendingVMsAreOrderedByPriorityAndAge(t *testing.T) {
	last := ""
	for _, c := range []struct {
		priority int32
		created  int64
		uid      string
	}{{math.MaxInt32, 9, "7-9"}, {1, 8, "7-8"}, {0, 5, "7-7"}, {0, 6, "7-5"}, {0, 6, "7-6"}, {-1, 4, "7-4"}, {math.MinInt32, 3, "7-3"}} {
		key := pendingKey(&logv1.VM{Uid: c.uid, Spec: &blixardv1.VMSpec{Priority: c.priority}, CreateTime: &timestamppb.Timestamp{Seconds: c.created}})
		if key <= last {
			t.Errorf("%v comes too early", c)
		}
		last = key
	}
}

func TestEachResourceIsIndexedByItsLastRevision(t *testing.T) {
	s := resourcesScene(t)
	for kind, name := range sceneResources {
		r := s.Resource(kind, name)
		wantIndexesFollow[proto.Message](t, keyOf(r), func(before, _ *State) {
			for key := range before.idx.ByRevision.Scan {
				wantEqual(t, key, sortKey(20)+keyOf(r))
			}
		}, r, (*logv1.VM)(nil))
	}
}
