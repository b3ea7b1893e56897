package core

import (
	"errors"
	"fmt"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestLeaderRecordsTheClusterVersionsOfNodes(t *testing.T) {
	r := newRig(t)
	r.lead().discardCommands().now = 5 // a machine that has just booted
	announce := func(from uint64, version uint32) any {
		return r.step(r.envelopeFrom(from, &logv1.Envelope{MaxClusterVersion: version, Body: &logv1.Envelope_Heartbeat{Heartbeat: &logv1.Heartbeat{}}})).proposals()
	}
	r.expectNone([]any{announce(peerID, 0), announce(peerID, rigVersion), announce(strangerID, 8)})
	r.expect(announce(peerID, 8), &logv1.MaxClusterVersionOp{NodeId: peerID, MaxClusterVersion: 8})
	r.expect(announce(hostID, 1), &logv1.MaxClusterVersionOp{NodeId: hostID, MaxClusterVersion: 1})
	r.expectAfter(hostProposalRetry, func() any { return announce(peerID, 8) }, &logv1.MaxClusterVersionOp{NodeId: peerID, MaxClusterVersion: 8})
}

func TestLeaderThatHasGoneBackRecordsThatBeforeAnyRequest(t *testing.T) {
	r := newRig(t)
	r.cfg.MaxClusterVersion = rigVersion - 1
	raise := &logv1.Command{
		RequestId: requestID(1),
		Op:        &logv1.Command_SetSettings{SetSettings: &logv1.SetSettingsOp{Settings: &logv1.Settings{ClusterVersion: rigVersion}}},
	}

	r.open().step(Request{Command: raise})
	r.node.server.leadership.observe(r.now, false)
	r.campaign().commit().commit()
	r.expect(r.node.View().Answer(raise).GetError().GetReason(), text.ClusterVersionUnsupported.Name)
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

func TestHostStopsAtClusterVersionThatItDoesNotSupport(t *testing.T) {
	r := newRig(t).startHost()
	grant := &logv1.Grant{
		NodeId: r.id.ID, BootId: "boot", Nonce: r.sentHeartbeat().Nonce, Granted: true, Epoch: rigEpoch,
		Settings: &logv1.Settings{ClusterVersion: rigVersion + 1},
	}
	err := r.tryStep(r.envelopeFrom(peerID, &logv1.Envelope{Body: &logv1.Envelope_Grant{Grant: grant}}))
	r.expect(errors.Is(err, ErrBehind), true)
}

func TestOlderHostLearnsOfItsRemoval(t *testing.T) {
	r := newRig(t).startHost()
	r.answer(&logv1.Grant{Removed: true, Settings: &logv1.Settings{ClusterVersion: rigVersion + 1}})
	r.expect(r.node.host.removed, true)
}
