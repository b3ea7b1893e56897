package core

import (
	"fmt"
	"slices"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Add each new operation to one of these lists.
var (
	// internalOperations are proposed only by the leader itself.
	internalOperations = []string{"init", "host_boot", "host_report", "suspect", "fence", "prune_artifacts", "place", "record_duplicate_node", "max_cluster_version", "restore", "absence", "switchover", "repair_copies"}
	clientOperations   = []string{
		"create_token", "delete_token", "login", "set_role", "delete_user", "set_authority", "set_address", "set_voter",
		"put_secret", "reseal_secret", "delete_secret",
		"enable_backups", "disable_backups", "request_backups", "record_backup", "accept_backup_loss", "resume_pruning", "set_volume_backup",
		"set_webhook", "set_delivered_alerts", "reseal_setting", "stage_volumes", "restore_backup", "populate_volume",
		"create_vm", "delete_vm", "power", "cordon", "add_node", "remove_node", "announce_artifact", "tag_image",
		"update_vm", "rollback_vm", "build_vm", "set_pins", "set_host_key", "pause", "set_settings", "drain", "create_network", "delete_network", "allow_host_ports", "add_floating_address", "delete_floating_address", "readmit", "confirm_off", "confirm_old_off",
		"review_access", "accept_volumes", "accept_addresses", "update_floating_address",
		"migrate_vm", "cancel_migration", "create_volume", "grow_volume", "delete_volume", "create_snapshot", "delete_snapshot", "restore_snapshot", "clone_snapshot",
		"session_op", "patch_tags", "add_container", "delete_image", "set_kernel", "set_copy_count", "recover_volume",
		"verify_volume", "repair_volume", "record_audit_event",
	}
)

// commandsByOperation returns an empty command for each operation of the log.
func commandsByOperation() map[string]*logv1.Command {
	commands := map[string]*logv1.Command{}
	fields := (&logv1.Command{}).ProtoReflect().Descriptor().Oneofs().ByName("op").Fields()
	for i := range fields.Len() {
		cmd := &logv1.Command{}
		cmd.ProtoReflect().Mutable(fields.Get(i))
		commands[string(fields.Get(i).Name())] = cmd
	}
	return commands
}

// ClientOp accepts a new operation by default, so its author must decide whether that is right.
func TestEachOperationIsListedAsInternalOrForClients(t *testing.T) {
	for name := range commandsByOperation() {
		if !slices.Contains(internalOperations, name) && !slices.Contains(clientOperations, name) {
			t.Errorf("%s is in no list, want it in internalOperations or clientOperations", name)
		}
	}
}

func TestClientOpAcceptsOnlyOperationsOfClients(t *testing.T) {
	for name, cmd := range commandsByOperation() {
		got := ClientOp(cmd)
		want := slices.Contains(clientOperations, name)
		if got != want {
			t.Errorf("ClientOp(%s): got %t, want %t", name, got, want)
		}
	}
}

// The operation of a newer release is decoded as none.
func TestClientOpRejectsUnknownOperation(t *testing.T) {
	expectEqual(t, "ClientOp of a command without an operation", ClientOp(&logv1.Command{}), false)
}

// onEachServer runs check for each of three servers, in a new cluster that is idle. seen is the server's revision.
func onEachServer(t *testing.T, check func(v *testCluster, server, seen uint64)) {
	for _, name := range threeNodeNames {
		t.Run(name, func(t *testing.T) {
			v := newThreeNodes(t)
			v.runFor(5 * second)
			server := v.byName(t, name)
			check(v, server, v.awaitReply(server, Request{}).View.Revision())
		})
	}
}

// watch sends a server a request for a state after a revision, and returns the key of its reply.
func (v *testCluster) watch(server, after uint64) uint64 {
	v.request++
	id := v.request
	v.stepNode(server, Request{ID: id, After: after})
	return id
}

func TestWatcherGetsNoAnswerWhileNothingChanges(t *testing.T) {
	onEachServer(t, func(v *testCluster, server, seen uint64) {
		watcher := v.watch(server, seen)
		v.runFor(second)

		_, isAnswered := v.replies[watcher]
		expectEqual(v.t, "the watcher has an answer", isAnswered, false)
	})
}

func TestWatcherGetsTheNextChange(t *testing.T) {
	onEachServer(t, func(v *testCluster, server, seen uint64) {
		watcher := v.watch(server, seen)

		v.createVM(1, "web")
		v.runFor(second)

		reply, isAnswered := v.replies[watcher]
		expectEqual(v.t, "the watcher has an answer", isAnswered, true)
		expectAtLeast(v.t, "the revision of the answer", reply.View.Revision(), seen+1)
		expectEqual(v.t, "the answer has the new VM", reply.View.VM("web") != nil, true)
	})
}

func TestLateWatcherGetsTheChangeThatItHasMissed(t *testing.T) {
	onEachServer(t, func(v *testCluster, server, seen uint64) {
		v.createVM(1, "web")
		v.runFor(second)

		reply := v.awaitReply(server, Request{After: seen})

		expectAtLeast(v.t, "the revision of the answer", reply.View.Revision(), seen+1)
	})
}

func TestWatcherGetsTheUnchangedStateAtItsTimeout(t *testing.T) {
	const timeout = 3 * second

	onEachServer(t, func(v *testCluster, server, seen uint64) {
		askedAt := v.now
		farAhead := seen + 1000

		reply := v.awaitReply(server, Request{After: farAhead, Timeout: timeout})

		expectAtLeast(v.t, "the wait in ns", v.now-askedAt, timeout)
		expectEqual(v.t, "the revision of the answer", reply.View.Revision(), seen)
	})
}

// After the leader fails, the first follower can't win if it lacks the last entry. The next one then
// wins without waiting for its election timeout.
func TestNextFollowerIsElected(t *testing.T) {
	v := newThreeNodes(t)
	v.runFor(5 * second)
	leader := v.nodes[v.nodeIDs()[0]].node.Status().Leader
	rest := slices.DeleteFunc(v.nodeIDs(), func(id uint64) bool { return id == leader })
	behind := rest[0]
	next := rest[1]
	v.cut[behind] = true
	v.createVM(leader, "a")
	v.nodes[leader].node = nil
	v.cut[behind] = false
	for _, id := range rest {
		v.stepNode(id, PeerLost{leader})
	}
	v.runFor(400 * milli)
	if got := v.nodes[next].node.Status(); !got.Leading {
		t.Errorf("after 400 ms, node %d follows %d", next, got.Leader)
	}
}

func TestRepetitionOfPendingRequestGetsTheSameResponse(t *testing.T) {
	const (
		firstCall  = 31
		secondCall = 32
	)
	r := newRig(t).lead()

	// Both calls have the same request id and payload.
	r.step(Request{ID: firstCall, Command: cordonCommand(1)})
	r.step(Request{ID: secondCall, Command: cordonCommand(1)})
	r.commit()

	r.expect(r.answered(), firstCall, secondCall)
	first := r.out.Replies[0].Response
	expectEqual(t, "the node in the first response is cordoned", first.GetNode().GetCordoned(), true)
	r.expect(r.out.Replies[1].Response, first)
}

func requestID(n uint64) string { return fmt.Sprintf("%d-%032d", diskRevision, n) }

// cordonCommand returns the nth request to cordon the rig's host.
func cordonCommand(n uint64) *logv1.Command {
	return &logv1.Command{RequestId: requestID(n), Op: &logv1.Command_Cordon{Cordon: &logv1.CordonOp{Name: "n17", Cordoned: true}}}
}

// forwardedTo returns the commands that the last step forwarded, which must all go to one server.
func (r *rig) forwardedTo(n *logv1.Node) (list []*logv1.Command) {
	for _, m := range r.out.Messages {
		if f := m.Envelope.GetForward(); f != nil {
			r.expect([]any{m.To, m.Address}, n.Id, n.Address)
			list = append(list, f.Commands...)
		}
	}
	return list
}

// answered returns the ids of the replies of the last step.
func (r *rig) answered() (ids []uint64) {
	for _, reply := range r.out.Replies {
		ids = append(ids, reply.ID)
	}
	return ids
}

func (r *rig) tickAnswered() any { return r.tick().answered() }

// expectFailure checks that the only reply of the last step is an error with parts of these texts.
func (r *rig) expectFailure(id uint64, code logv1.ErrorCode, message, advice string) {
	r.Helper()
	r.expect(r.answered(), id)
	reply := r.out.Replies[0]
	r.expect([]any{reply.Error.GetCode(), reply.Response.GetError()}, code, reply.Error)
	r.expectText(reply.Error.Message, message)
	r.expectText(reply.Error.Advice, advice)
}

func TestRequestIDIdentifiesOneMutationOfOnePrincipal(t *testing.T) {
	r := newRig(t).lead()
	cmd := cordonCommand(1)
	changed := cordonCommand(1)
	foreign := cordonCommand(1)
	changed.PayloadHash = []byte("changed")
	foreign.Principal = "bob"
	r.step(Request{ID: 30, Command: &logv1.Command{}}).expectFailure(30, logv1.ErrorCode_ERROR_CODE_INVALID, "no request id", "REVISION-RANDOM")
	r.expect(r.step(Request{ID: 31, Command: cmd, Stale: true, After: 5}).proposals(), cmd.GetCordon())
	r.expectNone(r.step(Request{ID: 32, Command: cmd}).proposals())
	r.step(Request{ID: 33, Command: changed}).expectFailure(33, logv1.ErrorCode_ERROR_CODE_REQUEST_ID_REUSED, "in use", "new request id")
	r.expect(r.step(Request{ID: 34, Command: foreign}).commit().answered(), 31, 32)
	first := r.out.Replies[0].Response
	r.expect(r.proposals(), cmd.GetCordon())
	r.expect(r.commit().answered(), 34)

	r.expect(r.step(Request{ID: 35, Command: cmd}).commit().out.Replies, Reply{ID: 35, Response: first})
	r.step(Request{ID: 36, Command: cmd}).expectAfter(defaultTimeout, r.tickAnswered, 36)
	r.tick().expectNone(r.node.server.clients.order)
}

func TestMutationIsForwardedUntilItsLastClientTimesOut(t *testing.T) {
	r := newRig(t).follow()
	cmd := cordonCommand(1)
	poll := func() any { return r.tick().forwardedTo(r.peer) }
	r.expect(r.step(Request{ID: 31, Command: cmd, Timeout: 5 * second}).forwardedTo(r.peer), cmd)
	r.expectAfter(proposalRetry, poll, cmd)
	r.step(Request{ID: 32, Command: cmd, Timeout: 9 * second})
	r.expectAfter(5*second-proposalRetry, r.tickAnswered, 31)
	r.expectFailure(31, logv1.ErrorCode_ERROR_CODE_NO_QUORUM, "may or may not", "the same request id")
	r.expectAfter(4*second+proposalRetry, r.tickAnswered, 32)
	r.expectAfter(proposalRetry, poll, nil)
}

// Seed 4009224: the repetitions kept the leader too busy to answer.
func TestForwardsBackOffUntilNewLeader(t *testing.T) {
	r := newRig(t).follow()
	cmd := cordonCommand(1)
	r.step(Request{Command: cmd})

	pollFirstLeader := func() any {
		return r.receiveFrom(peerID, raftpb.MsgHeartbeat, &raftpb.Message{}).tick().forwardedTo(r.peer)
	}
	for _, seconds := range []int64{1, 2, 4, 8, 8} {
		r.expectAfter(seconds*second, pollFirstLeader, cmd)
	}

	r.receiveFrom(thirdID, raftpb.MsgHeartbeat, &raftpb.Message{Term: proto.Uint64(diskTerm + 1)})
	r.expect(r.forwardedTo(r.third), cmd)
	r.expectAfter(second, func() any { return r.tick().forwardedTo(r.third) }, cmd)
}

func TestRepetitionOfAnUnappliedRequestGetsNoEntry(t *testing.T) {
	r := newRig(t).lead()
	r.step(Request{ID: 31, Command: cordonCommand(1)})
	r.wait(proposalRetry).tick()
	r.expectNone(r.commit().proposals())
}

func TestNewLeaderGetsPendingMutationsInOrder(t *testing.T) {
	r := newRig(t).open()
	a := cordonCommand(3)
	b := cordonCommand(1)
	c := cordonCommand(2)
	for _, cmd := range []*logv1.Command{a, b, c} {
		r.expectNone(r.step(Request{Command: cmd}).out.Messages)
	}
	r.expect(r.replicate().forwardedTo(r.peer), a, b, c)
	r.replicate(b).receiveFrom(thirdID, raftpb.MsgHeartbeat, &raftpb.Message{Term: proto.Uint64(diskTerm + 1)})
	r.expect(r.forwardedTo(r.third), a, c)
}

func TestFirstServerGetsPendingMutationsAsNewLeader(t *testing.T) {
	r := newRig(t)
	cmd := cordonCommand(1)
	first := r.addNode(cluster.FirstID, voting)
	r.meta.Voters = []uint64{first.Id, selfID, peerID, thirdID}
	r.open().step(Request{Command: cmd})
	r.expect(r.receiveFrom(first.Id, raftpb.MsgHeartbeat, &raftpb.Message{}).forwardedTo(first), cmd)
}

func TestOnlyLeaderProposesForwardedClientOperations(t *testing.T) {
	cmd := cordonCommand(1)
	e := &logv1.Envelope{Body: &logv1.Envelope_Forward{Forward: &logv1.Forward{Commands: []*logv1.Command{
		{Op: cmd.Op}, {RequestId: requestID(2), Op: &logv1.Command_Fence{Fence: &logv1.FenceOp{}}}, cmd,
	}}}}
	r := newRig(t)
	r.third.Lost = true
	r.expectNone(r.follow().step(r.envelopeFrom(peerID, e)).proposals())
	r.expect(r.campaign().commit().step(r.envelopeFrom(peerID, e)).proposals(), cmd.GetCordon())
	r.expectNone(r.step(r.envelopeFrom(thirdID, e)).proposals())
	r.expectNone(r.step(r.envelopeFrom(hostID, e)).proposals())
}

// The sender would otherwise wait until its timeout, and then report an unknown outcome.
func TestLeaderDecidesForwardedOperationOfNewerRelease(t *testing.T) {
	const unusedNumber = 2000
	cmd := &logv1.Command{RequestId: requestID(1)}
	cmd.ProtoReflect().SetUnknown(protowire.AppendBytes(protowire.AppendTag(nil, unusedNumber, protowire.BytesType), nil))
	forward := &logv1.Envelope{Body: &logv1.Envelope_Forward{Forward: &logv1.Forward{Commands: []*logv1.Command{cmd}}}}

	r := newRig(t).lead()
	r.step(r.envelopeFrom(peerID, forward)).commit()
	r.expect(r.node.View().Answer(cmd).GetError().GetReason(), text.RequestOfNewerRelease.Name)
}

// An expired id proves that the request was not executed, unless the server has skipped entries.
func TestSnapshotMakesTheOutcomeOfExpiredRequestUnknown(t *testing.T) {
	r := newRig(t).follow()
	a := cordonCommand(1)
	b := cordonCommand(2)
	c := cordonCommand(3)
	b.RequestId = fmt.Sprintf("1-%032d", 2)
	c.RequestId = fmt.Sprintf("1-%032d", 3)
	r.meta.Restored = 100 // the snapshot makes both ids expire
	r.step(Request{ID: 31, Command: a}).step(Request{ID: 32, Command: b})
	r.expect(r.step(r.snapshotAt(300)).forwardedTo(r.peer), a, b)
	r.expectNone(r.replicate(a).out.Replies[0].Response.Error)
	r.replicate(b).expectFailure(32, logv1.ErrorCode_ERROR_CODE_NO_QUORUM, "missed the answer", "the same request id")
	r.step(Request{ID: 33, Command: c})
	r.expect(r.replicate(c).out.Replies[0].Response.Error.Code, logv1.ErrorCode_ERROR_CODE_REQUEST_ID_EXPIRED)
}

func TestStaleReadNeedsNoLeader(t *testing.T) {
	r := newRig(t)
	vm := r.addVM("web", 150)
	all := r.open().step(Request{ID: 31, Stale: true}).out.Replies[0]
	one := r.step(Request{ID: 32, Stale: true, VM: "web"}).out.Replies[0]
	r.expect(all.View == r.node.View(), true) // one copy for each revision
	r.replicate(cordonCommand(1))
	r.expect([]any{all.ID, all.View.Revision(), all.VMDetails, one.ID, one.VMDetails.VM, one.View}, 31, diskRevision, nil, 32, vm, nil)
	r.expect(r.node.View().Revision(), diskRevision+1)
}

// The other request may come from another server, or may have timed out on this one.
func TestMutationDoesNotGetTheAnswerOfAnotherPayload(t *testing.T) {
	cordon := cordonCommand(1)
	uncordon := cordonCommand(1)
	uncordon.PayloadHash = []byte("uncordon")
	uncordon.GetCordon().Cordoned = false
	r := newRig(t).follow().step(Request{ID: 31, Command: uncordon})
	r.expectNone(r.replicate(cordon).answered())
	r.expect(r.replicate(uncordon).out.Replies[0].Response.GetError().GetCode(), logv1.ErrorCode_ERROR_CODE_REQUEST_ID_REUSED)
}

func TestWaitingRequestsShareOneAppendAndKeepTheirEntries(t *testing.T) {
	r := newRig(t).lead()
	r.step(Request{ID: 1, Command: cordonCommand(1)})
	first := r.lastIndex()
	for id := uint64(2); id <= 4; id++ {
		r.expectNone(r.step(Request{ID: id, Command: cordonCommand(id)}).proposals())
	}
	r.expect(r.commit().answered(), 1)
	appends := slices.DeleteFunc(r.sent(raftpb.MsgApp), func(m Message) bool { return m.To != peerID || len(m.Raft.Entries) == 0 })
	r.expect([]int{len(appends), len(appends[0].Raft.Entries)}, 1, 3)
	r.expect(r.commit().answered(), 2, 3, 4)
	for i, reply := range r.out.Replies {
		r.expect(reply.Response.Revision, first+1+uint64(i))
	}
}

func TestFollowerDoesNotAnswerTheFirstNoticeOfACommit(t *testing.T) {
	r := newRig(t).follow()
	r.receiveFrom(peerID, raftpb.MsgApp, r.appendAfter(r.lastIndex(), diskTerm, cordonCommand(1)))
	r.expect(r.recipients(raftpb.MsgAppResp), peerID)
	r.expectNone(r.replicate().recipients(raftpb.MsgAppResp))
	r.expect(r.node.State().Revision(), r.lastIndex())
	r.expect(r.replicate().recipients(raftpb.MsgAppResp), peerID) // the leader has lost the first answer
}
