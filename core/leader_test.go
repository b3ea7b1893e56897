package core

import (
	"fmt"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestLeaderSuspectsAndFencesSilentHost(t *testing.T) {
	// Times are since the election. The fencing window starts when the leader first checks the epoch.
	const (
		checked       = 300 * milli
		lastHeartbeat = 1700 * milli
		missed        = 3 * renewMs * milli
	)
	window := func(ms uint32) int64 { return record.FenceWindow(record.DefaultSettings(), ms) }
	short := window(shortMs)
	long := window(longMs)
	renewal := hostHeartbeat()
	statusReport := hostHeartbeat()
	otherBoot := hostHeartbeat()
	statusReport.StatusOnly = true
	otherBoot.BootId = "other"
	suspect := &logv1.SuspectOp{NodeId: hostID, Epoch: rigEpoch, Suspect: true}
	neverSeen := &logv1.SuspectOp{NodeId: hostID, Epoch: rigEpoch, Suspect: true, UnknownOutage: true}
	isLapsed := func(r *rig) {
		r.host.Host.Suspect = true
		r.host.Host.Lapsed = true
	}
	refusesBoot := func(r *rig) { r.host.Host.RefusedBoot = "other" }
	shortVM := hasLease(logv1.LeaseClass_LEASE_CLASS_SHORT, 20_000)
	longVM := hasLease(logv1.LeaseClass_LEASE_CLASS_LONG, 100_000)
	type silence struct {
		host      edits
		heartbeat *logv1.Heartbeat
		at        int64
		want      any
	}
	runCases(t, map[string]silence{
		"suspect":                       {nil, nil, missed, neverSeen},
		"lapsed host goes off":          {edits{isLapsed}, nil, missed, neverSeen},
		"suspect after a status report": {nil, statusReport, lastHeartbeat + missed, suspect},
		"suspect despite other boot":    {nil, otherBoot, missed, neverSeen},
		"lost machine goes off":         {edits{isFenced, isLost}, statusReport, lastHeartbeat + missed, suspect},
		"refused boot goes off":         {edits{isFenced, refusesBoot}, otherBoot, lastHeartbeat + missed, suspect},
		"fence":                         {edits{isSuspect, awaitsFence, longVM}, nil, checked + short, &logv1.FenceOp{WaitedNs: short}},
		"fence after a grant":           {edits{isSuspect, awaitsFence}, renewal, lastHeartbeat + short, &logv1.FenceOp{WaitedNs: short}},
		"fence despite a status report": {edits{isSuspect, awaitsFence}, statusReport, checked + short, &logv1.FenceOp{WaitedNs: short}},
		"fence with a VM's lease":       {edits{isSuspect, awaitsFence, shortVM}, nil, checked + window(20_000), &logv1.FenceOp{WaitedNs: window(20_000)}},
		"fence for a new boot":          {edits{isSuspect}, otherBoot, checked + short, &logv1.FenceOp{WaitedNs: short}},
		"fence for a removal":           {edits{isSuspect, isLost}, nil, checked + short, &logv1.FenceOp{WaitedNs: short}},
		"nothing waits for a fence":     {edits{isSuspect, shortVM}, nil, 2 * long, nil},
		"long fence":                    {edits{isFenced}, renewal, checked + long, &logv1.FenceOp{Long: true, WaitedNs: long}},
		"long fence with a VM":          {edits{isFenced, longVM}, nil, checked + window(100_000), &logv1.FenceOp{Long: true, WaitedNs: window(100_000)}},
		"off despite other boot":        {edits{isFenced, isOff}, otherBoot, checked + missed, &logv1.FenceOp{Off: true, WaitedNs: missed}},
		"off after a status report":     {edits{isFenced, isOff}, statusReport, lastHeartbeat + missed, &logv1.FenceOp{Off: true, WaitedNs: lastHeartbeat + missed - checked}},
		"no epoch":                      {edits{isNew, isOff}, nil, 2 * long, nil},
		"both windows have passed":      {edits{func(r *rig) { r.host.Host.EpochState = logv1.EpochState_EPOCH_STATE_FENCED_LONG }}, nil, 2 * long, nil},
	}, func(r *rig, c silence) {
		r.with(c.host...).lead().discardCommands().wait(checked).tick().wait(lastHeartbeat - checked)
		if c.heartbeat != nil {
			r.sendHeartbeat(c.heartbeat)
		}
		fence, fences := c.want.(*logv1.FenceOp)
		if fences {
			fence.NodeId = hostID
			fence.Epoch = rigEpoch
			fence.Term = leaderTerm
		}
		r.expectAfter(c.at-lastHeartbeat, r.tickProposals, c.want)
		if fences {
			fence.WaitedNs += hostProposalRetry
		}
		r.expectAfter(hostProposalRetry, r.tickProposals, c.want)
	})
}

func TestLeaderDoesOneChoreEachSecond(t *testing.T) {
	places := func(r *rig) { r.meta.PlaceMore = true }
	collects := func(r *rig) { r.records["token/t"] = &logv1.Token{Hash: "t", Deadline: diskTime} }
	type chore struct {
		state edits
		want  any
	}
	runCases(t, map[string]chore{
		"none":    {},
		"place":   {edits{places}, &logv1.PlaceOp{}},
		"collect": {edits{collects}, &logv1.PruneArtifactsOp{}},
		"both":    {edits{places, collects}, &logv1.PlaceOp{}},
	}, func(r *rig, c chore) {
		r.expect(r.with(c.state...).lead().discardCommands().wait(milli).tickProposals(), c.want)
		r.node.server.writer.busy = true // an idle leader would not wait
		r.expectAfter(second, r.tickProposals, c.want)
	})
}

func TestLoggedTimeContinuesFromTheNewestEntry(t *testing.T) {
	for inherited, want := range map[uint64]uint64{diskTime + second: diskTime + 5*second, 500 * second: 503 * second} {
		r := newRig(t).follow()
		r.receiveFrom(peerID, raftpb.MsgApp, r.appendAfter(diskRevision, diskTerm, &logv1.Command{LoggedTime: inherited}))
		r.wait(60 * second).campaign().wait(2 * second).commit().wait(3 * second).step(Request{Command: cordonCommand(1)})
		cmd := r.commandOf(r.entries[0])
		r.expect([]any{cmd.LoggedTime, cmd.WallTime}, want, r.time().Wall)
	}
}

func TestLeaderMovesTheConfigurationTowardsTheState(t *testing.T) {
	const (
		fourth = 14
		last   = diskRevision + 1
	)
	server := func(id uint64, state logv1.ServerState) func(*rig) {
		return func(r *rig) {
			n := r.addNode(id, state)
			n.Revision = diskRevision
			n.Standby = true
			n.Start = rigSeed
			if state == learner {
				r.meta.VoterVacancies++
				r.meta.Learners = append(r.meta.Learners, id)
			}
		}
	}
	voters := func(ids ...uint64) func(*rig) { return func(r *rig) { r.meta.Voters = ids } }
	change := func(kind raftpb.ConfChangeType, id uint64) *raftpb.ConfChangeSingle {
		return &raftpb.ConfChangeSingle{Type: &kind, NodeId: &id}
	}
	promotion := change(raftpb.ConfChangeAddNode, fourth)
	type matches map[uint64]uint64 // the last entries of the servers that respond, besides peer
	type config struct {
		servers edits
		has     matches
		want    *raftpb.ConfChangeSingle
	}
	runCases(t, map[string]config{
		"one joins at a time":       {edits{server(fourth, joining), server(15, joining)}, nil, change(raftpb.ConfChangeAddLearnerNode, fourth)},
		"voter is not demoted":      {edits{server(thirdID, joining)}, nil, nil},
		"learner is added once":     {edits{server(fourth, learner), server(fourth, joining)}, nil, nil},
		"silent learner":            {edits{server(fourth, learner)}, nil, nil},
		"lagging learner":           {edits{server(fourth, learner), server(15, learner)}, matches{fourth: last - 65, 15: last}, change(raftpb.ConfChangeAddNode, 15)},
		"learner with an empty log": {edits{server(fourth, learner), func(r *rig) { r.meta.Applied = 30 }}, matches{fourth: 0}, nil},
		"learner has caught up":     {edits{server(fourth, learner)}, matches{fourth: last - 64}, promotion},
		"second server stands by":   {edits{voters(selfID), server(fourth, learner), server(15, learner)}, matches{fourth: last}, nil},
		"third server has come":     {edits{voters(selfID), server(fourth, learner), server(15, learner)}, matches{fourth: last, 15: last}, promotion},
		"only voter leaves":         {edits{voters(selfID), server(selfID, leaving), server(fourth, learner)}, matches{fourth: last}, promotion},
		"failed voter leaves":       {edits{server(thirdID, leaving)}, nil, change(raftpb.ConfChangeRemoveNode, thirdID)},
		"healthy voter leaves":      {edits{server(peerID, leaving)}, matches{thirdID: diskRevision}, change(raftpb.ConfChangeRemoveNode, peerID)},
		"one of two voters leaves":  {edits{voters(selfID, peerID), server(peerID, leaving)}, nil, change(raftpb.ConfChangeRemoveNode, peerID)},
		"the rest has no quorum":    {edits{server(peerID, leaving), server(fourth, learner), server(fourth, joining)}, matches{fourth: last}, nil},
		"no vote is open":           {edits{server(fourth, learner), func(r *rig) { r.meta.VoterVacancies = 0 }}, matches{fourth: last}, nil},
		"demoted voter":             {edits{func(r *rig) { r.third.Demoted = true }}, nil, change(raftpb.ConfChangeAddLearnerNode, thirdID)},
		"demoted voter is needed":   {edits{func(r *rig) { r.peer.Demoted = true }}, nil, nil},
		"promoted host has not started": {edits{func(r *rig) {
			r.host.Server = joining
			r.host.ServerSince = diskRevision
		}}, nil, nil},
		"delayed answer": {edits{server(peerID, leaving)}, matches{thirdID: diskRevision - 1}, nil},
	}, func(r *rig, c config) {
		r.with(c.servers...).lead()
		for id, index := range c.has {
			r.acknowledge(id, index)
		}
		r.expect(r.tickProposals(), c.want)
		r.expectNone(r.sent(raftpb.MsgTimeoutNow))
	})
}

func TestConfigurationChangesKeepTheirDistance(t *testing.T) {
	r := newRig(t)
	r.addNode(14, joining)
	r.lead().wait(milli).tick().commit().acknowledge(14, r.lastIndex())
	r.expect(r.node.Status().Servers, threeVoters(), contactFor(14, learner))
	r.expectAfter(confChangeRetry, r.tickProposals, newConfChange(raftpb.ConfChangeAddNode, 14))
	r.expect(r.commit().node.Status().Servers, threeVoters(), contactFor(14, voting))
}

func TestServersThatStoppedRespondingDoNotCount(t *testing.T) {
	r := newRig(t)
	r.cfg.ElectionTicks = 3
	r.meta.Learners = []uint64{r.addNode(14, joining).Id}
	r.lead().acknowledge(thirdID, r.lastIndex()).acknowledge(14, r.lastIndex())
	l := r.node.server.leading
	r.expect([]bool{l.caughtUp(14), l.canRemoveServer(peerID, diskRevision)}, true, true)
	r.cutOff = true
	r.tick().tick().tick()
	r.expect([]bool{l.caughtUp(14), l.canRemoveServer(peerID, diskRevision), l.transferLeadership()}, false, false, false)
}

func TestLeavingLeaderHandsOverFirst(t *testing.T) {
	runCases(t, map[string]func(*rig){
		"removed": func(r *rig) { r.self.Server = leaving },
		"demoted": func(r *rig) { r.self.Demoted = true },
	}, func(r *rig, edit func(*rig)) {
		r.with(edit).lead().acknowledge(thirdID, r.lastIndex())
		r.expectNone(r.tickProposals())
		r.expect(r.recipients(raftpb.MsgTimeoutNow), peerID)
	})
}

func TestLeaderRecordsAbsenceAndReturn(t *testing.T) {
	r := newRig(t)
	r.silent = thirdID
	r.host.Host = &logv1.HostState{}
	r.lead().expectAfter(2*renewMs*milli, r.tickProposals, &logv1.AbsenceOp{NodeId: thirdID, Absent: true})
	r.commit().wait(hostProposalRetry).receiveFrom(thirdID, raftpb.MsgPreVote, &raftpb.Message{})
	r.expectNone(r.tickProposals())
	r.expect(r.acknowledge(thirdID, r.lastIndex()).tickProposals(), &logv1.AbsenceOp{NodeId: thirdID})
}

func TestAbsenceOutlivesItsLeader(t *testing.T) {
	r := newRig(t)
	r.silent = thirdID
	r.host.Host = &logv1.HostState{}
	r.third.Absence = &logv1.Absence{LoggedTime: diskTime}
	r.meta.Settings.ServerAbsenceMs = 1
	spare := r.addNode(14, learner)
	spare.Standby = true
	r.meta.Learners = []uint64{14}
	r.lead().acknowledge(14, r.lastIndex())
	r.expectAfter(2*renewMs*milli, r.tickProposals, newConfChange(raftpb.ConfChangeAddLearnerNode, thirdID))
}

func TestPromotionIsChosenWithTheWholeLog(t *testing.T) {
	r := newRig(t)
	r.meta.Learners = []uint64{r.addNode(14, learner).Id}
	demote := cordonCommand(1)
	demote.Op = &logv1.Command_SetVoter{SetVoter: &logv1.SetVoterOp{Name: "n14"}}
	r.lead().acknowledge(14, r.lastIndex()).step(Request{Command: demote})
	r.expectNone(r.tickProposals())
	r.expectNone(r.commit().proposals())
	r.expect(r.node.Status().Servers, threeVoters(), contactFor(14, learner))
}

func TestHandoverChoosesTheVoterWithTheLongestLog(t *testing.T) {
	for ahead, want := range map[uint64]uint64{cluster.FirstID: cluster.FirstID, thirdID: thirdID, 14: peerID} {
		r := newRig(t)
		r.meta.Voters = append(r.meta.Voters, r.addNode(cluster.FirstID, voting).Id)
		r.meta.Learners = []uint64{r.addNode(14, learner).Id}
		r.open().campaign().receiveFrom(thirdID, raftpb.MsgPreVoteResp, &raftpb.Message{Term: proto.Uint64(leaderTerm)}).receiveFrom(thirdID, raftpb.MsgVoteResp, &raftpb.Message{})
		r.commit().acknowledge(thirdID, r.lastIndex()).step(Request{Command: cordonCommand(1)}).acknowledge(ahead, r.lastIndex())
		r.step(Shutdown{})
		r.expect(r.node.server.raft.BasicStatus().LeadTransferee, want)
		r.expectNone(r.propose(cordonCommand(2)).proposals())
		r.expect(r.node.Status().Counts, Counts{LeaderChanges: 1, Proposed: 2})
	}
}

func TestNewLeaderDatesSilenceBeforeTheOutage(t *testing.T) {
	const (
		outage = 600 * second
		missed = 3 * renewMs * milli
	)
	r := newRig(t).follow()
	for range 1 + steadyAfter/second {
		r.wait(second).tick()
	}
	lastContact := r.time().Wall
	r.wait(outage).campaign().commit().tick()
	elected := r.time().Wall
	h := r.wait(missed).tick().commit().node.State().Node(hostID).Host
	r.expect([]any{h.SilentSince.AsTime().UnixNano(), h.SilentEarlier, h.WindowStart.AsTime().UnixNano()}, lastContact, false, elected)
}

func TestHostThatGetsNoGrantsIsNotReady(t *testing.T) {
	r := newRig(t).lead()
	poll := func() any { return r.sendHeartbeat(hostHeartbeat(withLapse)).proposals() }
	for range silentAfterRenewals {
		r.wait(renewMs * milli).expectNone(poll())
	}
	r.expectAfter(renewMs*milli, poll, &logv1.SuspectOp{NodeId: hostID, Epoch: rigEpoch, Suspect: true, Lapsed: true})

	state := r.commit().node.State()
	r.expectText(text.Sentence(state.Unready(state.Node(hostID))), "do not reach it")
	r.wait(second).expectNone(poll())
	r.expect(r.sendHeartbeat(hostHeartbeat()).proposals(), &logv1.SuspectOp{NodeId: hostID, Epoch: rigEpoch})
}

func TestIdleLeaderContinuesToPlaceAtEachTick(t *testing.T) {
	r := newRig(t)
	r.meta.PlaceMore = true
	for i := range 300 {
		r.addVM(fmt.Sprint("waiting", i), 150).Placement = nil
	}
	r.lead() // its first entry has no command, and places nothing
	for range 3 {
		r.expect(r.wait(milli).tickProposals(), &logv1.PlaceOp{})
		r.expectNone(r.wait(milli).tickProposals())
		r.commit()
	}
	r.expectNone(r.wait(second).tickProposals())
}

func TestNewLeaderFindsWorkThatNothingHasWoken(t *testing.T) {
	r := newRig(t)
	r.addVM("waiting", 150).Placement = nil
	replan := &logv1.PlaceOp{Replan: true}

	r.expect(r.lead().discardCommands().wait(milli).tickProposals(), replan)
	r.expectAfter(second, r.tickProposals, replan) // the first proposal may have no effect

	r.commitLastDiscarded()
	r.expectNone(r.wait(second).tickProposals())
}

func TestShorterRenewalCountsOnceTheHostHasIt(t *testing.T) {
	r := newRig(t).lead()
	r.answerTo(hostHeartbeat())
	r.node.State().Settings().RenewMs = renewMs / 10
	r.expectNone(r.wait(renewMs * milli).tick().proposals())
}
