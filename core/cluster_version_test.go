package core

import (
	"errors"
	"fmt"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestLeaderRecordsTheClusterVersionsOfNodes(t *testing.T) {
	r := newRig(t)
	r.self.MaxClusterVersion--
	r.lead().discardCommands().now = 5 // a machine that has just booted
	announce := func(from uint64, version uint32) any {
		return r.step(r.envelopeFrom(from, &logv1.Envelope{MaxClusterVersion: version, Body: &logv1.Envelope_Heartbeat{Heartbeat: &logv1.Heartbeat{}}})).proposals()
	}
	r.expectNone([]any{announce(peerID, 0), announce(peerID, rigVersion), announce(strangerID, 8)})
	r.expect(announce(peerID, 8), &logv1.MaxClusterVersionOp{NodeId: peerID, MaxClusterVersion: 8})
	r.expect(announce(hostID, 1), &logv1.MaxClusterVersionOp{NodeId: hostID, MaxClusterVersion: 1})
	r.expectAfter(hostProposalRetry, func() any { return announce(peerID, 8) }, &logv1.MaxClusterVersionOp{NodeId: peerID, MaxClusterVersion: 8})
	r.expect(r.tickProposals(), &logv1.MaxClusterVersionOp{NodeId: selfID, MaxClusterVersion: rigVersion})
}

func TestServerStopsAtClusterVersionThatItDoesNotSupport(t *testing.T) {
	raise := &logv1.Command{Op: &logv1.Command_SetSettings{SetSettings: &logv1.SetSettingsOp{Settings: &logv1.Settings{ClusterVersion: rigVersion}}}}
	runCases(t, map[string]func(*rig) error{
		"on its disk": func(r *rig) error {
			r.meta.Settings.ClusterVersion = rigVersion
			r.disk.writeBatch(firstBatch(r.id, r.loadState()))
			_, err := Open(r.cfg, r.image(), r.time())
			return err
		},
		"in a snapshot": func(r *rig) error {
			r.meta.Settings.ClusterVersion = rigVersion
			return r.tryStep(r.snapshotAt(300))
		},
		"in a new entry": func(r *rig) error {
			m := r.appendAfter(diskRevision, diskTerm, raise)
			m.Commit = proto.Uint64(diskRevision + 1)
			return r.tryStep(r.raftFrom(peerID, raftpb.MsgApp, m))
		},
		"in a stored entry": func(r *rig) error {
			r.receiveFrom(peerID, raftpb.MsgApp, r.appendAfter(diskRevision, diskTerm, raise))
			return r.tryStep(r.raftFrom(peerID, raftpb.MsgHeartbeat, &raftpb.Message{Commit: new(r.lastIndex())}))
		},
	}, func(r *rig, meetVersion func(*rig) error) {
		r.cfg.MaxClusterVersion = rigVersion - 1
		err := meetVersion(r.follow())
		r.expect(errors.Is(err, ErrBehind), true)
		r.expectText(err, fmt.Sprintf("cluster version is %d, and this version of Blixard supports only %d", rigVersion, rigVersion-1))
	})
}
