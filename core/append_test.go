package core

import (
	"testing"

	"go.etcd.io/raft/v3/raftpb"
)

func TestRepeatedAppendHasNoEntriesUntilItIsAccepted(t *testing.T) {
	r := newRig(t).lead() // the third server has not answered the first append of the term

	repeated := r.receiveFrom(thirdID, raftpb.MsgHeartbeatResp, &raftpb.Message{}).sent(raftpb.MsgApp)[0].Raft
	r.expect(len(repeated.Entries), 0)

	next := r.acknowledge(thirdID, repeated.GetIndex()).sent(raftpb.MsgApp)[0].Raft
	r.expect(len(next.Entries), 1)
}
