package core

import (
	"bytes"
	"slices"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestLeaderDecidesOnlyWithTheWholeLog(t *testing.T) {
	r := newRig(t).open().campaign()
	r.expectNone(r.step(Request{ID: 1, Command: cordonCommand(1)}).proposals()) // the first entry of the term is not committed
	r.expect(len(r.commit().proposals()), 1)

	r.expectNone(r.step(Request{ID: 2, Command: cordonCommand(2)}).proposals())
	r.expect(len(r.commit().proposals()), 1)
}

func TestQueuedFenceBlocksGrantsAndPrecedesRequests(t *testing.T) {
	r := newRig(t).lead().step(Request{ID: 1, Command: cordonCommand(1)}).step(Request{ID: 2, Command: cordonCommand(2)})
	l := r.node.server.leading
	fence := &logv1.FenceOp{}
	l.proposeFence(l.viewOfHost(hostID), l.state.Node(hostID), fence)
	l.proposeFence(l.viewOfHost(hostID), l.state.Node(hostID), &logv1.FenceOp{}) // a retry is merged

	r.expectText(r.answerTo(hostHeartbeat()).Refusal, "being fenced")
	r.expect(r.commit().proposals(), fence, cordonCommand(2).GetCordon())
}

func TestHeartbeatWithdrawsQueuedSuspicion(t *testing.T) {
	r := newRig(t).lead().step(Request{ID: 1, Command: cordonCommand(1)})
	l := r.node.server.leading
	l.proposeSuspect(l.viewOfHost(hostID), l.state.Node(hostID))

	r.answerTo(hostHeartbeat())
	r.expect(r.commit().commit().node.State().Node(hostID).Host.Suspect, false)
}

func TestHeartbeatWithdrawsQueuedFenceOfHostDeclaredOff(t *testing.T) {
	r := newRig(t).with(isSuspect, isOff).lead().step(Request{ID: 1, Command: cordonCommand(1)})
	l := r.node.server.leading
	l.proposeFence(l.viewOfHost(hostID), l.state.Node(hostID), &logv1.FenceOp{Off: true})

	r.answerTo(hostHeartbeat())
	r.expect(hasActiveEpoch(r.commit().commit().node.State().Node(hostID)), true)
}

func TestAnswerWithdrawsQueuedAbsence(t *testing.T) {
	r := newRig(t)
	r.silent = thirdID
	r.host.Host = &logv1.HostState{}
	r.lead().step(Request{ID: 1, Command: cordonCommand(1)})
	r.wait(3 * renewMs * milli).step(nil).node.server.leading.recordAbsence(r.node.State().Node(thirdID))

	r.receiveFrom(thirdID, raftpb.MsgHeartbeatResp, &raftpb.Message{})
	r.expectNone(r.commit().proposals())
}

// leadWithBrokenVM elects a leader whose host has a VM for which the queries of the state panic.
func (r *rig) leadWithBrokenVM() *rig {
	r.addVM("bad", 150)
	r.lead().node.State().VM("bad").Placement = nil
	return r
}

func TestBugInAssignmentKeepsLeasesOfHost(t *testing.T) {
	r := newRig(t).leadWithBrokenVM()
	grant := r.answerTo(hostHeartbeat(func(h *logv1.Heartbeat) { h.Revision = 140 }))
	r.expect([]any{grant.Granted, grant.From, grant.To}, true, uint64(140), uint64(140))
	r.expect(len(slices.Collect(r.commit().node.State().Bugs)), 1)
}

// With its old table, the host would keep a floating address that has moved.
func TestBugInAssignmentKeepsNetworkTableOfHostCurrent(t *testing.T) {
	r := newRig(t)
	r.meta.NetworkRevision = 150
	grant := r.leadWithBrokenVM().answerTo(hostHeartbeat(func(h *logv1.Heartbeat) {
		h.Revision = 140
		h.NetworkCursor = &logv1.NetworkCursor{Rows: 140, Removals: 140}
	}))
	r.expect(grant.Network.GetTo().GetRows() >= 150, true)
}

func TestBugInAssignmentRefusesHostWithoutList(t *testing.T) {
	runCases(t, map[string]func(*logv1.Heartbeat){
		"no epoch":    withoutEpoch,
		"no revision": func(h *logv1.Heartbeat) { h.Revision = 0 },
	}, func(r *rig, change func(*logv1.Heartbeat)) {
		r.expect(r.leadWithBrokenVM().answerTo(hostHeartbeat(change)).Refusal, grantHitBug)
	})
}

func TestBugInDerivedStatusFailsOnlyItsRead(t *testing.T) {
	r := newRig(t).with(isSuspect)
	r.addVM("bad", 150)
	vm := r.lead().node.State().VM("bad")
	vm.Spec = nil
	vm.Status = nil

	r.step(Request{ID: 1, VM: "bad", Stale: true})
	r.expect(r.out.Replies[0].Error.GetCode(), logv1.ErrorCode_ERROR_CODE_INTERNAL)
}

func TestProposalOfPeerIsDropped(t *testing.T) {
	r := newRig(t).lead()
	in := r.raftFrom(peerID, raftpb.MsgProp, &raftpb.Message{Entries: []*raftpb.Entry{{Data: []byte{}}}})
	in.Raft.Term = nil
	r.expect(r.step(in).lastIndex(), diskRevision+1)
}

func TestDecisionForAnotherPositionHasNoEffect(t *testing.T) {
	runCases(t, map[string]func(*logv1.Decision){
		"index": func(d *logv1.Decision) { d.Index++ },
		"term":  func(d *logv1.Decision) { d.Term-- },
	}, func(r *rig, misplace func(*logv1.Decision)) {
		r.follow().replicateEdited(cordonCommand(1), misplace)
		r.expect([]any{len(r.out.Applied), r.node.State().Revision()}, 1, diskRevision+1) // only Meta
	})
}

// replicateEdited sends a follower one committed entry, whose decision is changed.
func (r *rig) replicateEdited(cmd *logv1.Command, edit func(*logv1.Decision)) *rig {
	m := r.appendAfter(r.lastIndex(), diskTerm, cmd)
	decision, _, err := DecodeEntry(m.Entries[0])
	r.must(err)
	edit(decision)

	m.Entries[0].Data = logv1.Encode(decision)
	m.Commit = m.Entries[0].Index
	return r.receiveFrom(peerID, raftpb.MsgApp, m)
}

func TestServerKeepsFieldThatItDoesNotKnow(t *testing.T) {
	newField := protowire.AppendString(protowire.AppendTag(nil, 9999, protowire.BytesType), "of the next version")
	cordon := func(n uint64, isCordoned bool) *logv1.Command {
		cmd := cordonCommand(n)
		cmd.Op = &logv1.Command_Cordon{Cordon: &logv1.CordonOp{Name: "n17", Cordoned: isCordoned}}
		return cmd
	}
	r := newRig(t)
	expectField := func(node *logv1.Node, isCordoned bool) {
		r.Helper()
		r.expect([]bool{bytes.Equal(node.ProtoReflect().GetUnknown(), newField), node.Cordoned}, true, isCordoned)
	}

	// It follows a newer leader, and stores the field.
	r.follow().replicateEdited(cordon(1, true), func(decision *logv1.Decision) {
		for _, write := range decision.Writes {
			if _, isNode := (&cluster.Change{Key: string(write.Key)}).Node(); isNode {
				write.Value = append(write.Value, newField...)
			}
		}
	})
	r.wait(flushEvery).tick().restart()
	expectField(r.node.State().Node(hostID), true)

	// It leads, and changes the record.
	r.campaign().commit().step(Request{ID: 1, Command: cordon(2, false)}).commit()
	expectField(r.node.State().Node(hostID), false)

	// It sends a snapshot.
	rejection := &raftpb.Message{Reject: new(true), Index: proto.Uint64(diskRevision + 1)}
	sent := r.receiveFrom(thirdID, raftpb.MsgAppResp, rejection).sent(raftpb.MsgSnap)[0]
	loaded := loadSnapshot(logv1.Encode(sent.State.Encode()))
	r.must(loaded.err)
	expectField(loaded.state.Node(hostID), false)
}

func TestPanicOfTrialIsRecorded(t *testing.T) {
	r := newRig(t)
	r.lead().node.server.leading.try("place", func() { panic("planted") })

	for bug := range r.step(nil).commit().node.State().Bugs {
		r.expectText(bug.Cause, "planted")
		return
	}
	t.Error("the state has no bug")
}

func TestLeaderSendsAllAssignmentsAgain(t *testing.T) {
	listedAt := func(term, time uint64) *logv1.Heartbeat {
		heartbeat := hostHeartbeat()
		heartbeat.ListTerm = term
		heartbeat.ListTime = time
		return heartbeat
	}
	r := newRig(t).lead()
	isFull := func(heartbeat *logv1.Heartbeat) bool { return r.answerTo(heartbeat).From == 0 }

	r.expect(isFull(listedAt(diskTerm, diskTime)), false) // the first Grants after an election stay small
	r.wait(firstComparison)
	r.expect(isFull(listedAt(diskTerm, diskTime)), true)

	r.wait(comparisonPause)
	r.expect(isFull(listedAt(diskTerm, diskTime)), false) // that list may have been too long for its link

	r.wait(comparisonRetry)
	r.expect(isFull(listedAt(leaderTerm, diskTime)), false)
	r.wait(comparisonInterval)
	r.expect(isFull(listedAt(leaderTerm, diskTime)), true)
}

func TestHostReportsWhatTheDeltasHaveMissed(t *testing.T) {
	type difference struct {
		list   func() []*logv1.Assignment
		wantVM string // the uid in the correction
	}
	edited := func(edit func(*logv1.Assignment)) func() []*logv1.Assignment {
		return func() []*logv1.Assignment {
			list := assign("a")
			edit(list[0])
			return list
		}
	}
	runCases(t, map[string]difference{
		"none":                    {edited(func(*logv1.Assignment) {}), ""},
		"the address of a runner": {edited(func(a *logv1.Assignment) { a.RunnerAddresses = []string{"moved"} }), "a"},
		"a stop":                  {edited(func(a *logv1.Assignment) { a.Run = false }), "a"},
		"a VM is missing":         {func() []*logv1.Assignment { return assign("a", "b") }, "b"},
		"a VM is gone":            {func() []*logv1.Assignment { return nil }, "a"},
	}, func(r *rig, c difference) {
		r.runHost(assign("a")...).renew().grant(&logv1.Grant{To: 160, Term: leaderTerm, LoggedTime: diskTime, Assignments: c.list()})
		heartbeat := r.renew().sentHeartbeat()
		r.expect([]any{heartbeat.Correction.GetUid(), heartbeat.ListTerm, heartbeat.ListTime}, c.wantVM, leaderTerm, diskTime)

		for _, want := range c.list() {
			r.expect(r.node.host.units[want.Uid].Want, want)
		}
	})
}

func TestCorrectionBecomesOneEvent(t *testing.T) {
	r := newRig(t)
	r.addVM("web", 150)
	heartbeat := hostHeartbeat()
	heartbeat.Correction = &logv1.Correction{LoggedTime: diskTime, Vms: 1, Uid: "web-uid"}
	r.lead().sendHeartbeat(heartbeat).commit()
	r.expectNone(r.sendHeartbeat(heartbeat).proposals())

	var events []string
	r.node.State().Events(0, func(e *logv1.Event) bool {
		events = append(events, e.Type+" "+e.Vm)
		return true
	})
	r.expect(events, "HostCorrected web")
}

func TestFailedHandoverLetsTheQueueProceed(t *testing.T) {
	r := newRig(t)
	r.cfg.ElectionTicks = 10
	r.self.Demoted = true
	r.lead().acknowledge(thirdID, r.lastIndex()).tick().step(Request{ID: 1, Command: cordonCommand(1)})

	// The successor never takes over.
	before := r.lastIndex()
	for range r.cfg.ElectionTicks + 1 {
		r.wait(100*milli).acknowledge(thirdID, before).tick()
	}
	r.expect(r.lastIndex() > before, true)
}
