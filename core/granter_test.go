package core

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// hostHeartbeat returns a renewal of the rig's host, which has all assignments.
func hostHeartbeat(changes ...func(*logv1.Heartbeat)) *logv1.Heartbeat {
	m := &logv1.Heartbeat{NodeId: hostID, BootId: "boot", Epoch: rigEpoch, Nonce: 55, Revision: 160, ListTerm: leaderTerm, ListTime: 1e6 * second}
	for _, change := range changes {
		change(m)
	}
	return m
}

func withoutEpoch(m *logv1.Heartbeat) { m.Epoch = 0 }
func ofOtherBoot(m *logv1.Heartbeat)  { m.BootId = "other" }
func withLapse(m *logv1.Heartbeat)    { m.Lapsed = true }

func onMachine(id string) func(*logv1.Heartbeat) {
	return func(m *logv1.Heartbeat) { m.Facts = &logv1.HostFacts{MachineIds: []string{id}} }
}

func (r *rig) sendHeartbeat(m *logv1.Heartbeat) *rig {
	return r.step(r.envelopeFrom(m.NodeId, &logv1.Envelope{Body: &logv1.Envelope_Heartbeat{Heartbeat: m}}))
}

func (r *rig) grantMessages() []Message {
	return slices.DeleteFunc(slices.Clone(r.out.Messages), func(m Message) bool { return m.Envelope.GetGrant() == nil })
}

// answerTo sends a heartbeat, checks the fields that all answers have, and returns the others.
func (r *rig) answerTo(m *logv1.Heartbeat) *logv1.Grant {
	r.Helper()
	list := r.sendHeartbeat(m).grantMessages()
	st := r.node.Status()
	r.expect(len(list), 1)
	g := list[0].Envelope.GetGrant()
	r.expect([]any{list[0].To, g.NodeId, g.BootId, g.Nonce, g.Settings, g.LeaderId, g.Servers, g.ServersRevision},
		m.NodeId, m.NodeId, m.BootId, m.Nonce, r.meta.Settings, st.Leader, threeVoters(), st.Applied)
	g.NodeId = 0
	g.BootId = ""
	g.Nonce = 0
	g.Settings = nil
	g.LeaderId = 0
	g.Servers = nil
	g.ServersRevision = 0
	return g
}

// hasDesiredState gives the host two VMs, a store path to keep, a snapshot and a volume.
func hasDesiredState(r *rig) {
	r.addVM("db", 150)
	vm := r.addVM("web", 160)
	vm.Runner = &logv1.Runner{StorePath: "/nix/store/web"}
	r.records["y/"+string(binary.BigEndian.AppendUint64(nil, hostID))+"/nix/store/web"] = &logv1.StoreRoot{NodeId: hostID, StorePath: "/nix/store/web", Users: 1}
	r.host.Host.RootRevision = 130
	r.host.Host.SnapshotRevision = 120
	r.meta.Known = []*logv1.KnownHistory{{Generation: 3, Revision: 90}}
	r.records["s/snap"] = &logv1.VMSnapshot{Name: "snap", Uid: "snap-uid", NodeId: hostID, Revision: 120, State: logv1.SnapshotState_SNAPSHOT_STATE_READY}
	r.records["b/data"] = &logv1.ClusterVolume{Name: "data", State: pendingVolume, Uid: "data-uid", NodeId: hostID, DesiredRevision: 110, Spec: &logv1.VolumeSpec{}, Status: &logv1.VolumeStatus{}}
}

func TestGrantHasWhatTheHostLacks(t *testing.T) {
	state := newRig(t).with(hasDesiredState).loadState()
	_, assignments := state.Assignments(hostID, 0)
	_, volumes := state.DesiredVolumes(hostID)
	runCases(t, map[string]func(*logv1.Heartbeat, *logv1.Grant){
		"nothing": func(*logv1.Heartbeat, *logv1.Grant) {},
		"an assignment": func(m *logv1.Heartbeat, g *logv1.Grant) {
			m.Revision = 150
			g.From = 150
			g.Assignments = assignments[1:]
		},
		"runners": func(m *logv1.Heartbeat, g *logv1.Grant) {
			m.RootRevision = 131
			g.Roots = []*logv1.DesiredRoot{{StorePath: "/nix/store/web"}}
		},
		"volumes": func(m *logv1.Heartbeat, g *logv1.Grant) {
			m.VolumeRevision = 109
			g.VolumeRevision = 110
			g.Volumes = volumes
		},
		"snapshots": func(m *logv1.Heartbeat, g *logv1.Grant) {
			m.SnapshotRevision = 119
			g.Snapshots = []string{"snap-uid"}
			g.Known = state.Meta().Known
		},
		"the epoch": func(m *logv1.Heartbeat, g *logv1.Grant) {
			m.Epoch = rigEpoch - 1
			m.Lapsed = true
			g.From = 0
			g.Assignments = assignments
			g.Snapshots = []string{"snap-uid"}
			g.Known = state.Meta().Known
		},
	}, func(r *rig, lacks func(*logv1.Heartbeat, *logv1.Grant)) {
		m := hostHeartbeat(func(m *logv1.Heartbeat) {
			m.RootRevision = 130
			m.SnapshotRevision = 120
			m.VolumeRevision = 110
		})
		caHash := sha256.Sum256(state.Authority().GetCertificate())
		want := &logv1.Grant{
			Granted: true, Epoch: rigEpoch, Sequence: 40, From: 160, To: 160, RootRevision: 130, SnapshotRevision: 120, Term: leaderTerm, LoggedTime: 78 * second,
			CaHash: caHash[:],
		}
		lacks(m, want)
		r.expect(r.with(hasDesiredState).lead().wait(second).answerTo(m), want)
	})
}

// Revision 0 means no list. Any later revision than 1 could cover a snapshot.
func TestHostWithoutSnapshotsGetsTheFirstList(t *testing.T) {
	r := newRig(t).lead()
	r.expect(r.answerTo(hostHeartbeat()).SnapshotRevision, 1)
}

func TestLeaderRefusesLeases(t *testing.T) {
	unleased := hasLease(logv1.LeaseClass_LEASE_CLASS_NONE, 0)
	type refusal struct {
		host      edits
		heartbeat *logv1.Heartbeat
		want      string
	}
	runCases(t, map[string]refusal{
		"unknown":         {nil, &logv1.Heartbeat{NodeId: strangerID}, "was removed"},
		"not a host":      {nil, &logv1.Heartbeat{NodeId: peerID}, "was removed"},
		"lost":            {edits{isLost}, hostHeartbeat(), "was removed"},
		"same machine":    {edits{isFenced, unleased}, hostHeartbeat(ofOtherBoot, onMachine("uuid:original")), "has not joined"},
		"unknown machine": {edits{isFenced, unleased}, hostHeartbeat(ofOtherBoot), "has not joined"},
		"same boot":       {edits{isFenced, unleased}, hostHeartbeat(onMachine("uuid:clone")), "has not joined"},
		"other machine":   {edits{isFenced, unleased}, hostHeartbeat(ofOtherBoot, onMachine("uuid:clone")), "leased"},
		"other boot":      {nil, hostHeartbeat(ofOtherBoot), "an earlier boot"},
	}, func(r *rig, c refusal) {
		g := r.with(c.host...).lead().answerTo(c.heartbeat)
		r.expectText(g.Refusal, c.want)
		r.expect(g, &logv1.Grant{Refusal: g.Refusal, Removed: c.want == "was removed"})
	})
}

func TestProposedFenceBlocksGrantsUntilTheNextEpoch(t *testing.T) {
	r := newRig(t).with(isSuspect, awaitsFence).lead().tick().wait(2 * shortMs * milli).tick()
	r.expect(r.answerTo(hostHeartbeat()), &logv1.Grant{Refusal: "the host is being fenced"})
	r.commit().sendHeartbeat(hostHeartbeat()).commit()
	r.expectNone(r.wait(hostProposalRetry).tickProposals()) // the new epoch has its own window
	r.expect(r.answerTo(hostHeartbeat()).Epoch, rigEpoch+1)
}

func TestFollowerRedirectsHost(t *testing.T) {
	r := newRig(t).follow()
	r.expect(r.answerTo(hostHeartbeat()), &logv1.Grant{Refusal: "this server is not the leader"})
}

func TestOnlyRedirectsAndRemovalsGoToAnUnrecordedAddress(t *testing.T) {
	for _, c := range []struct {
		start         func(*rig) *rig
		from          uint64
		claimed, want string
	}{
		{(*rig).lead, hostID, "new", "address17"},
		{(*rig).lead, strangerID, "new", "new"},
		{(*rig).follow, hostID, "new", "new"},
		{(*rig).follow, hostID, "", "address17"},
		{(*rig).follow, thirdID, "new", "address13"},
	} {
		r := c.start(newRig(t)).sendHeartbeat(&logv1.Heartbeat{NodeId: c.from, Address: c.claimed})
		r.expect(r.grantMessages()[0].Address, c.want)
	}
}

func TestServerListHasVotersAndLearnersAndIsCached(t *testing.T) {
	r := newRig(t)
	r.peer.Server = joining
	r.third.Server = learner
	r.host.Server = leaving
	list := r.open().node.Status().Servers
	r.expect(list, contactFor(selfID, voting), contactFor(thirdID, learner))
	r.expect(&r.node.Status().Servers[0] == &list[0], true)
}

func TestHeartbeatCausesProposalOncePerRetry(t *testing.T) {
	at := func(address string) func(*logv1.Heartbeat) { return func(m *logv1.Heartbeat) { m.Address = address } }
	longest := strings.Repeat("a", cluster.MaxAddress)
	refused := func(r *rig) { r.host.Host.RefusedBoots = []string{"HostRefused other"} }
	unleased := hasLease(logv1.LeaseClass_LEASE_CLASS_NONE, 0)
	copied := hostHeartbeat(withoutEpoch, ofOtherBoot, onMachine("uuid:clone"))
	boot := &logv1.HostBootOp{NodeId: hostID, BootId: "other", Epoch: rigEpoch, Facts: copied.Facts}
	responds := &logv1.SuspectOp{NodeId: hostID, Epoch: rigEpoch}
	type cause struct {
		host      edits
		heartbeat *logv1.Heartbeat
		want      any
	}
	runCases(t, map[string]cause{
		"nothing new":               {nil, hostHeartbeat(onMachine("uuid:original"), at("address17")), nil},
		"suspect":                   {edits{isSuspect}, hostHeartbeat(), responds},
		"suspect, other boot":       {edits{isSuspect}, hostHeartbeat(ofOtherBoot), nil},
		"suspect, no epoch":         {edits{isSuspect}, hostHeartbeat(withoutEpoch), responds},
		"suspect, lease has ended":  {edits{isSuspect}, hostHeartbeat(withLapse), responds},
		"lost":                      {edits{isLost, isFenced}, hostHeartbeat(at("new")), nil},
		"lost and suspect":          {edits{isLost, isFenced, isSuspect}, hostHeartbeat(), responds},
		"lost, other boot":          {edits{isLost, isFenced, isSuspect}, copied, nil},
		"fenced":                    {edits{isFenced, isSuspect}, hostHeartbeat(), &logv1.HostBootOp{NodeId: hostID, BootId: "boot", Epoch: rigEpoch}},
		"new boot":                  {edits{isFenced, unleased}, copied, boot},
		"new boot without facts":    {edits{isFenced}, hostHeartbeat(ofOtherBoot), nil},
		"boot is still refused":     {edits{isFenced, refused, unleased}, copied, nil},
		"boot is allowed now":       {edits{isFenced, refused}, copied, boot},
		"refused boot became owner": {edits{isFenced, refused, unleased, func(r *rig) { r.host.Host.BootId = "other" }}, copied, boot},
		"new address":               {nil, hostHeartbeat(at(longest)), &logv1.SetAddressOp{NodeId: hostID, Address: longest}},
		"address is too long":       {nil, hostHeartbeat(at(longest + "a")), nil},
		"address of other boot":     {nil, hostHeartbeat(at("new"), ofOtherBoot), nil},
		"address of a server":       {edits{func(r *rig) { r.host.Server = learner }}, hostHeartbeat(at("new")), nil},
		"first address is in use":   {edits{func(r *rig) { r.host.Address = "" }}, hostHeartbeat(at("address12")), nil},
	}, func(r *rig, c cause) {
		r.with(c.host...).lead().discardCommands().wait(milli)
		poll := func() any { return r.sendHeartbeat(c.heartbeat).proposals() }
		r.expect(poll(), c.want)
		r.expectAfter(hostProposalRetry, poll, c.want)
	})
}

func TestRebootedHostIsSuspectAfterOneMissedRenewal(t *testing.T) {
	r := newRig(t).lead().wait(second).tick().sendHeartbeat(hostHeartbeat()).discardCommands()
	poll := func() any { return r.sendHeartbeat(hostHeartbeat(ofOtherBoot)).proposals() }
	want := &logv1.SuspectOp{NodeId: hostID, Epoch: rigEpoch, Suspect: true}
	r.expectNone(poll())
	r.expectAfter(renewMs*milli*3/2+1, poll, want)
	r.expectAfter(hostProposalRetry, poll, want)
	r.commitLastDiscarded().expectAfter(hostProposalRetry, poll, nil)
}

func TestDelayedHeartbeatOfOldBootDoesNotMakeNewOneSuspect(t *testing.T) {
	r := newRig(t).with(isFenced).lead().wait(30 * second).sendHeartbeat(hostHeartbeat(ofOtherBoot, onMachine("uuid:original"))).commit()
	r.expect(r.node.State().Node(hostID).Host.BootId, "other")
	r.expectNone(r.sendHeartbeat(hostHeartbeat()).proposals())
}

func TestDelayedHeartbeatAfterShutdownDoesNotMakeNewBootSuspect(t *testing.T) {
	r := newRig(t).with(func(r *rig) { r.host.Host.Shutdown = &logv1.Shutdown{Index: 1, Complete: true} }).lead().tick().wait(5 * second)
	r.sendHeartbeat(hostHeartbeat(ofOtherBoot, onMachine("uuid:original"), func(m *logv1.Heartbeat) { m.Epoch = 0 })).commit()
	r.expect(r.node.State().Node(hostID).Host.BootId, "other")
	r.expectNone(r.wait(second).sendHeartbeat(hostHeartbeat()).proposals())
}

func TestAlternatingBootsAreClones(t *testing.T) {
	clone := &logv1.RecordDuplicateNodeOp{NodeId: hostID, BootId: "other", Epoch: rigEpoch}
	limit := record.CurrentLimits().OtherBoots
	for boots, want := range map[int]*logv1.RecordDuplicateNodeOp{1: clone, limit: clone, limit + 1: nil} {
		r := newRig(t).lead().discardCommands()
		poll := func() any { return r.sendHeartbeat(hostHeartbeat(ofOtherBoot)).proposals() }
		r.expectNone(poll())
		for i := range boots - 1 {
			r.sendHeartbeat(&logv1.Heartbeat{NodeId: hostID, BootId: fmt.Sprint(i)})
		}
		r.wait(1).sendHeartbeat(hostHeartbeat()).expect(poll(), want)
		r.expectAfter(hostProposalRetry, poll, want)
		r.commitLastDiscarded().expectAfter(hostProposalRetry, poll, nil)
	}
}

func TestReportHasWhatTheStateLacks(t *testing.T) {
	runCases(t, map[string]func(*logv1.Heartbeat, *logv1.HostReportOp){
		"an observation": func(m *logv1.Heartbeat, op *logv1.HostReportOp) {
			m.Observations = []*logv1.Observation{{Sequence: 40}, {Sequence: 41}}
			op.Observations = m.Observations[1:]
		},
		"facts": func(m *logv1.Heartbeat, op *logv1.HostReportOp) {
			m.Facts.Version = "new"
			op.Facts = m.Facts
		},
		"a runner": func(m *logv1.Heartbeat, op *logv1.HostReportOp) {
			m.Roots = &logv1.RootReport{Revision: 130}
			op.Roots = m.Roots
		},
		"a volume": func(m *logv1.Heartbeat, op *logv1.HostReportOp) {
			m.Volumes = &logv1.VolumeInventory{Sequence: 42, Volumes: []*logv1.VolumeReport{{Uid: "orphan"}}}
			op.Volumes = &logv1.InventoryDelta{Sequence: 42, Orphans: m.Volumes.Volumes}
		},
		"a missing snapshot": func(m *logv1.Heartbeat, op *logv1.HostReportOp) {
			m.SnapshotsMissing = []string{"snap-uid"}
			op.SnapshotsMissing = []string{"snap-uid"}
			op.SnapshotsKept = 125
		},
	}, func(r *rig, lacks func(*logv1.Heartbeat, *logv1.HostReportOp)) {
		m := hostHeartbeat(onMachine("uuid:original"))
		want := &logv1.HostReportOp{NodeId: hostID, BootId: "boot", Epoch: rigEpoch}
		m.StatusOnly = true
		m.SnapshotsKept = 125
		m.SnapshotsMissing = []string{"deleted"}
		r.expectNone(r.with(hasDesiredState).lead().sendHeartbeat(m).proposals())
		lacks(m, want)
		r.expect(r.sendHeartbeat(m).proposals(), want)
		r.expectNone(r.grantMessages())
	})
}

func TestHeartbeatsDuringCommitShareOneReport(t *testing.T) {
	a := &logv1.Observation{Sequence: 41}
	b := &logv1.Observation{Sequence: 42}
	c := &logv1.Observation{Sequence: 43}
	observing := func(list ...*logv1.Observation) *logv1.Heartbeat {
		return hostHeartbeat(func(m *logv1.Heartbeat) { m.Observations = list })
	}
	r := newRig(t).lead()
	r.expect(len(r.sendHeartbeat(observing(a)).proposals()), 1)

	// The newest heartbeat lacks the facts, as one that only has observations does.
	withFacts := observing(a, b)
	withFacts.Facts = &logv1.HostFacts{Version: "new"}
	r.expectNone(r.sendHeartbeat(withFacts).proposals())
	r.expectNone(r.sendHeartbeat(observing(a, b, c)).proposals())

	r.expect(r.commit().proposals(), &logv1.HostReportOp{
		NodeId: hostID, BootId: "boot", Epoch: rigEpoch, Observations: []*logv1.Observation{b, c}, Facts: withFacts.Facts,
	})
	r.expectNone(r.commit().sendHeartbeat(observing(a, b, c)).proposals())
}

func TestLeaderPushesEachChangeOnce(t *testing.T) {
	r := newRig(t).with(hasDesiredState)
	r.peer.Host = &logv1.HostState{Allocated: &logv1.Resources{}}
	r.records["b/moved"] = &logv1.ClusterVolume{Name: "moved", State: pendingVolume, Uid: "moved-uid", NodeId: peerID, Spec: &logv1.VolumeSpec{}, Status: &logv1.VolumeStatus{},
		Copies: []*logv1.VolumeCopy{{NodeId: hostID, State: &logv1.VolumeCopy_Old{Old: &logv1.OldCopy{}}}}}
	pushes := func(cmd *logv1.Command) (list []*logv1.Grant) {
		cmd.RequestId = requestID(r.lastIndex())
		for _, m := range r.step(Request{Command: cmd}).commit().grantMessages() {
			r.expect([]any{m.To, m.Address}, hostID, r.host.Address)
			list = append(list, m.Envelope.GetGrant())
		}
		r.expectNone(r.out.Replies[0].Response.Error)
		r.expect(len(r.node.server.leading.changedHosts), 0)
		return list
	}
	deleteVM := func(name string) *logv1.Command {
		return &logv1.Command{Op: &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: name}}}
	}
	toggleCordon := func() *logv1.Command {
		cmd := cordonCommand(0)
		cmd.GetCordon().Cordoned = !r.node.State().Node(hostID).Cordoned
		return cmd
	}
	r.lead().expectNone(pushes(toggleCordon()))
	r.tick().expectNone(pushes(toggleCordon())) // the host's revision is unknown
	r.sendHeartbeat(hostHeartbeat()).expectNone(pushes(toggleCordon()))
	r.sendHeartbeat(hostHeartbeat(func(m *logv1.Heartbeat) { m.VolumeRevision = 110 })).expectNone(pushes(toggleCordon()))

	got := pushes(deleteVM("db"))
	want := &logv1.Grant{NodeId: hostID, BootId: "boot", Epoch: rigEpoch, Sequence: 40, LeaderId: selfID, From: 160, To: r.lastIndex(), SnapshotRevision: 120, VolumeRevision: 110, RootRevision: 130}
	want.Settings = &logv1.Settings{ClusterVersion: r.meta.Settings.ClusterVersion}
	_, want.Assignments = r.node.State().Assignments(hostID, 160)
	r.expect(got, want)
	for _, name := range []string{"data", "moved"} {
		want.From = want.To
		want.Assignments = nil
		want.VolumeRevision = r.lastIndex() + 1
		r.expect(pushes(&logv1.Command{Op: &logv1.Command_DeleteVolume{DeleteVolume: &logv1.DeleteVolumeOp{Name: name}}}), want)
		r.expectNone(pushes(toggleCordon()))
	}
	r.node.State().Node(hostID).Host.EpochState = fenced
	r.expectNone(pushes(deleteVM("web")))
}

// Seed 1230366 of the profile copies: the VM without a lease then stayed on the lost host.
func TestLateHeartbeatDoesNotCancelAConfirmation(t *testing.T) {
	r := newRig(t).with(isLost, isSuspect, isOff).lead()
	r.node.server.leading.viewOfHost(hostID).order.setNewest(hostHeartbeat(withNonce(56)))
	proposalsAfter := func(nonce uint64) int {
		return len(r.wait(hostProposalRetry).sendHeartbeat(hostHeartbeat(func(m *logv1.Heartbeat) { m.Nonce = nonce })).proposals())
	}
	r.expect([]int{proposalsAfter(55), proposalsAfter(56), proposalsAfter(57)}, 0, 0, 1)
}

func TestGrantConfirmsOnlyFactsThatTheStateHas(t *testing.T) {
	type testCase struct {
		heartbeat *logv1.Heartbeat
		want      bool
	}
	runCases(t, map[string]testCase{
		"the host still tests its tools": {hostHeartbeat(), false},
		"the facts are only proposed":    {hostHeartbeat(onMachine("uuid:other")), false},
		"the state has the facts":        {hostHeartbeat(onMachine("uuid:original")), true},
	}, func(r *rig, c testCase) {
		r.expect(r.lead().answerTo(c.heartbeat).FactsRecorded, c.want)
	})
}

var pendingVolume = &logv1.ClusterVolume_Pending{Pending: &logv1.PendingVolume{}}
