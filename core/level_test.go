package core

import (
	"errors"
	"fmt"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestLeaderRecordsTheLevelsOfNodes(t *testing.T) {
	r := newRig(t)
	r.self.Level--
	r.lead().now = 5 // a machine that has just booted
	announce := func(from uint64, level uint32) any {
		return r.step(r.envelopeFrom(from, &logv1.Envelope{Level: level, Body: &logv1.Envelope_Sync{Sync: &logv1.Sync{}}})).proposals()
	}
	r.expectNone([]any{announce(peerID, 0), announce(peerID, rigLevel), announce(strangerID, 8)})
	r.expect(announce(peerID, 8), &logv1.LevelOp{NodeId: peerID, Level: 8})
	r.expect(announce(hostID, 1), &logv1.LevelOp{NodeId: hostID, Level: 1})
	r.expectAfter(hostProposalRetry, func() any { return announce(peerID, 8) }, &logv1.LevelOp{NodeId: peerID, Level: 8})
	r.expect(r.tickProposals(), &logv1.LevelOp{NodeId: selfID, Level: rigLevel})
}

func TestServerStopsAtLevelThatItDoesNotSupport(t *testing.T) {
	raise := &logv1.Command{Op: &logv1.Command_Level{Level: &logv1.LevelOp{NodeId: hostID, Level: rigLevel}}}
	runCases(t, map[string]func(*rig) error{
		"on its disk": func(r *rig) error {
			r.meta.Settings.Level = rigLevel
			r.disk.writeBatch(firstBatch(r.id, r.loadState()))
			_, err := Open(r.cfg, r.image(), r.time())
			return err
		},
		"in a snapshot": func(r *rig) error {
			r.meta.Settings.Level = rigLevel
			return r.tryStep(r.snapshotAt(300))
		},
		"in a new entry": func(r *rig) error {
			m := appendAfter(diskRevision, diskTerm, raise)
			m.Commit = proto.Uint64(diskRevision + 1)
			return r.tryStep(r.raftFrom(peerID, raftpb.MsgApp, m))
		},
		"in a stored entry": func(r *rig) error {
			r.hear(peerID, raftpb.MsgApp, appendAfter(diskRevision, diskTerm, raise))
			return r.tryStep(r.raftFrom(peerID, raftpb.MsgHeartbeat, &raftpb.Message{Commit: new(r.lastIndex())}))
		},
	}, func(r *rig, meetLevel func(*rig) error) {
		r.cfg.Level = rigLevel - 1
		r.host.Level = cluster.Level
		err := meetLevel(r.follow())
		r.expect(errors.Is(err, ErrBehind), true)
		r.expectText(err, fmt.Sprintf("at level %d, and this version of Blixard supports only %d", rigLevel, rigLevel-1))
	})
}
