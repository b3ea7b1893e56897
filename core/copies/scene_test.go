package copies

import (
	"bytes"
	"fmt"
	"iter"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// The hosts of a scene.
const (
	ant = iota + 1
	bee
	cat
)

// scene is a volume of 1 MiB whose session runs on ant. Its mirrors on bee and cat are in sync.
type scene struct {
	t     *testing.T
	view  View
	group Group
	nodes map[uint64]*logv1.Node
	// others are the further volumes of the cluster.
	others []*logv1.ClusterVolume
	volume *logv1.ClusterVolume
	// events and restarts are the results of the last entry.
	events   []string
	restarts bool
}

func newScene(t *testing.T) *scene {
	s := &scene{t: t, nodes: map[uint64]*logv1.Node{}}
	for id, name := range map[uint64]string{ant: "ant", bee: "bee", cat: "cat"} {
		s.nodes[id] = &logv1.Node{Id: id, Name: name, Host: &logv1.HostState{EpochState: logv1.EpochState_EPOCH_STATE_ACTIVE}}
	}

	s.view = View{
		Suits:      func(*logv1.VM, *logv1.Node) bool { return true },
		Generation: 1, Index: 100, Now: 1, Labels: noLabels,
		Settings: &logv1.Settings{CopyAbsenceMs: 60_000, VerifyIntervalMs: 86_400_000},
		Node:     func(id uint64) *logv1.Node { return s.nodes[id] },
		BusyOn:   func(uint64) []*logv1.ClusterVolume { return s.others },
	}
	s.group = Group{Host: ant, IsInUse: true, Candidates: func(uint64, []string) iter.Seq[*logv1.Node] { return slices.Values([]*logv1.Node{}) }}

	s.volume = &logv1.ClusterVolume{
		Name: "data", Uid: "data", NodeId: ant, Node: "ant", DesiredRevision: 100, Spec: &logv1.VolumeSpec{SizeMib: 1, CopyCount: 3},
		Status: &logv1.VolumeStatus{Phase: logv1.VolumePhase_VOLUME_PHASE_READY}, State: createdVolume,
		Replication: &logv1.Replication{Epoch: epoch(50), SessionKey: key('s'), Confirmed: checkpoint(50, 5)},
	}
	for _, node := range []uint64{bee, cat} {
		m := &logv1.Mirror{State: inSync, Key: key('m'), JoinedRevision: 60, VerifiedAt: 1}
		s.volume.Copies = append(s.volume.Copies, &logv1.VolumeCopy{NodeId: node, SizeMib: 1, State: asMirror(m)})
	}
	return s
}

var createdVolume = &logv1.ClusterVolume_Created{Created: &logv1.CreatedVolume{}}

func key(b byte) []byte { return bytes.Repeat([]byte{b}, keyBytes) }

func epoch(index uint64) *logv1.Incarnation { return &logv1.Incarnation{Generation: 1, Index: index} }

func checkpoint(session, count uint64) *logv1.Checkpoint {
	return &logv1.Checkpoint{Epoch: epoch(session), Count: count}
}

// block returns the extent of one block of 4 KiB.
func block(n uint64) *logv1.Extent { return &logv1.Extent{Offset: n * 4096, Length: 4096} }

func (s *scene) mirror(node uint64) *logv1.Mirror { return On(s.volume, node).GetMirror() }

func (s *scene) desiredReplication(node uint64) *logv1.DesiredReplication {
	return s.view.Desired(s.volume, node, func() []*blixardv1.ImageRef { return nil })
}

// peer returns a mirror as the writer's desired state shows it.
func (s *scene) peer(node uint64) *logv1.CopyPeer {
	peers := s.desiredReplication(s.volume.NodeId).Peers
	return peers[slices.IndexFunc(peers, func(p *logv1.CopyPeer) bool { return p.Ref.NodeId == node })]
}

// enter applies a log entry: a change, and then the steps that are due.
func (s *scene) enter(change func(*Edit)) {
	s.view.Index++
	s.events = nil
	s.restarts = false

	before := s.desiredReplication(s.volume.NodeId)
	e := s.view.Edit(s.volume)
	change(e)
	for {
		s.volume = e.Volume
		s.restarts = s.restarts || e.MustRestartGuest
		for _, event := range e.Events {
			s.events = append(s.events, string(event.Type)+" "+event.Node)
		}

		s.group.Volumes = []*logv1.ClusterVolume{s.volume}
		e = s.view.Plan(s.group)[0]
		if !e.IsChanged() {
			break
		}
	}

	// Package cluster does this at the end of each entry.
	if !logv1.Equal(before, s.desiredReplication(s.volume.NodeId)) {
		s.volume.DesiredRevision = s.view.Index
	}
}

func (s *scene) plan() { s.enter(func(*Edit) {}) }

// report applies the report of a host that has reconciled its newest desired state.
func (s *scene) report(node uint64, r *logv1.VolumeReport) {
	s.enter(func(e *Edit) { e.Observe(node, r, s.volume.DesiredRevision) })
}

func (s *scene) reportSession(r *logv1.ReplicationReport) {
	s.report(s.volume.NodeId, &logv1.VolumeReport{Replication: r})
}

// proposal returns a proposal of the present session, with the present version.
func (s *scene) proposal(kind logv1.InSyncChangeKind, node uint64) *logv1.InSyncChange {
	return &logv1.InSyncChange{Kind: kind, Version: s.volume.DesiredRevision, SessionKey: key('s'), Ref: &logv1.CopyRef{NodeId: node}}
}

// propose applies a proposal, from an inventory that is as old as its version.
func (s *scene) propose(change *logv1.InSyncChange) {
	r := &logv1.VolumeReport{Replication: &logv1.ReplicationReport{Change: change}}
	s.enter(func(e *Edit) { e.Observe(s.volume.NodeId, r, change.Version) })
}

func (s *scene) reportCondition(node uint64, condition logv1.CopyCondition) {
	s.reportSession(&logv1.ReplicationReport{Progress: []*logv1.CopyProgress{{Ref: &logv1.CopyRef{NodeId: node}, Condition: condition}}})
}

// finishVerification reports the result of the verification that the writer's desired state has for a mirror.
func (s *scene) finishVerification(node uint64, differences ...*logv1.Extent) {
	change := s.proposal(proposesVerified, node)
	change.Verification = s.peer(node).Verification.GetId()
	change.Differences = differences
	s.propose(change)
}

// verify requests a verification, and returns the reason of the refusal or "".
func (s *scene) verify() (reason string) {
	s.enter(func(e *Edit) { reason = e.Verify().GetReason() })
	return reason
}

// repair requests a repair, and returns the reason of the refusal or "".
func (s *scene) repair(from uint64) (reason string) {
	s.enter(func(e *Edit) { reason = e.Repair(s.group, s.nodes[from]).GetReason() })
	return reason
}

func (s *scene) want(what string, got, want any) {
	s.t.Helper()
	isEqual := fmt.Sprint(got) == fmt.Sprint(want)
	if m, ok := got.(proto.Message); ok && want == nil {
		isEqual = !m.ProtoReflect().IsValid()
	}
	if !isEqual {
		s.t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func (s *scene) wantEvents(events ...string) {
	s.t.Helper()
	s.want("events", s.events, events)
}

func (s *scene) wantDifferences(node uint64, extents ...*logv1.Extent) {
	s.t.Helper()
	s.want("differences on "+s.nodes[node].Name, s.mirror(node).Differences, extents)
}

// runScenes runs each case with a new scene.
func runScenes(t *testing.T, cases map[string]func(*scene)) {
	for name, run := range cases {
		t.Run(name, func(t *testing.T) { run(newScene(t)) })
	}
}
