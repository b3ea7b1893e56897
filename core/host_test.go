package core

import (
	"cmp"
	"fmt"
	"slices"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// startHost starts a node that is only a host, and reports its VMs.
func (r *rig) startHost(reports ...vmm.Report) *rig {
	return r.join(r.host, threeVoters()...).step(Observed{Inventory: true, Reports: reports})
}

// runHost starts a host, and grants it an epoch with assignments of revision 160.
func (r *rig) runHost(list ...*logv1.Assignment) *rig {
	return r.startHost().grant(&logv1.Grant{To: 160, Assignments: list})
}

// push completes g and sends it from peer.
func (r *rig) push(g *logv1.Grant) *rig {
	g.NodeId = cmp.Or(g.NodeId, r.id.ID)
	g.BootId = cmp.Or(g.BootId, "boot")
	return r.step(r.envelopeFrom(peerID, &logv1.Envelope{Body: &logv1.Envelope_Grant{Grant: g}}))
}

// answer sends g as the answer to a heartbeat, by default the last one.
func (r *rig) answer(g *logv1.Grant) *rig {
	g.Nonce = cmp.Or(g.Nonce, r.sentHeartbeat().Nonce)
	g.Settings = cmp.Or(g.Settings, r.meta.Settings)
	return r.push(g)
}

func (r *rig) grant(g *logv1.Grant) *rig {
	g.Granted = true
	g.Epoch = cmp.Or(g.Epoch, rigEpoch)
	g.LeaderId = cmp.Or(g.LeaderId, peerID)
	return r.answer(g)
}

func (r *rig) sentHeartbeat() *logv1.Heartbeat { return r.lastHeartbeat.Envelope.GetHeartbeat() }
func (r *rig) renew() *rig                     { return r.wait(renewMs * milli).tick() }

// tickHeartbeats returns "renewal" or "status" for each heartbeat of a tick.
func (r *rig) tickHeartbeats() any {
	var kinds []string
	for _, m := range r.tick().out.Messages {
		if s := m.Envelope.GetHeartbeat(); s != nil {
			kinds = append(kinds, map[bool]string{false: "renewal", true: "status"}[s.StatusOnly])
		}
	}
	return kinds
}

// vmActions returns the verb and uid of the last step's actions for VMs.
func (r *rig) vmActions() (list []string) {
	for _, a := range r.out.Actions {
		if a.Instance.UID != "" {
			list = append(list, fmt.Sprint(a.Verb, " ", a.Instance.UID))
		}
	}
	return list
}

// actions returns the last step's actions with a verb. Their id, verb and host are checked and cleared.
func (r *rig) actions(verb vmm.Verb) (list []vmm.Action) {
	r.Helper()
	last := uint64(0)
	for _, a := range r.out.Actions {
		r.expect([]any{a.ID > last, a.Host}, true, shimHost(r.node.Status().Epoch))
		if last = a.ID; a.Verb == verb {
			a.ID = 0
			a.Verb = 0
			a.Host = shim.Host{}
			list = append(list, a)
		}
	}
	return list
}

// finish reports the success of the last step's actions for VMs.
func (r *rig) finish() *rig {
	var o Observed
	for _, a := range r.out.Actions {
		o.Done = append(o.Done, vmm.Done{Action: a.ID, UID: a.Instance.UID})
	}
	return r.step(o)
}

func (r *rig) observedUIDs() (uids []string) {
	for _, o := range r.sentHeartbeat().Observations {
		uids = append(uids, o.Uid)
	}
	return uids
}

func shimHost(epoch uint64) shim.Host {
	return shim.Host{ID: fmt.Sprint(hostID), Generation: rigGeneration, Boot: "boot", Epoch: epoch}
}

func extension(from int64, lengths ...uint32) (a vmm.Action) {
	for _, ms := range lengths {
		a.Leases = append(a.Leases, vmm.Lease{Length: ms, Deadline: from + int64(ms)*milli})
	}
	return a
}

func assign(uids ...string) (list []*logv1.Assignment) {
	for _, uid := range uids {
		list = append(list, &logv1.Assignment{
			Uid: uid, Incarnation: &logv1.Incarnation{Generation: rigGeneration, Index: 150}, Spec: &blixardv1.VMSpec{}, SpecGeneration: 1,
			Run: true, RunGeneration: 1, Lease: logv1.LeaseClass_LEASE_CLASS_SHORT, LeaseMs: shortMs,
		})
	}
	return list
}

// reportOf returns the report of an instance that matches assign.
func reportOf(uid string, liveness vmm.Liveness) vmm.Report {
	r := vmm.Report{Liveness: liveness, Ready: true, SpecGeneration: 1, RunGeneration: 1, Lease: logv1.LeaseClass_LEASE_CLASS_SHORT, LeaseMs: shortMs, Epoch: rigEpoch}
	r.Instance.UID = uid
	r.Instance.Generation = rigGeneration
	r.Instance.Index = 150
	r.Instance.Attempt = 1
	return r
}

func TestFirstHeartbeatFollowsTheInventory(t *testing.T) {
	r := newRig(t)
	facts := &logv1.HostFacts{Version: "v"}
	r.join(r.host, threeVoters()...).step(Observed{Facts: facts}).tick().expectNone(r.sentHeartbeat())
	inventory := Observed{Inventory: true}
	want := &logv1.Heartbeat{NodeId: hostID, BootId: "boot", Nonce: rigSeed + 1, Address: r.host.Address, Facts: facts, Lapsed: true, NeedsLongerLease: true}
	for i, a := range assign("a", "b", "c", "d", "e") {
		liveness := vmm.Down
		if i > 0 {
			liveness = vmm.Alive
		}
		inventory.Reports = slices.Insert(inventory.Reports, 0, reportOf(a.Uid, liveness))
	}
	r.expect(r.step(inventory).sentHeartbeat(), want)
	r.expectNone(r.out.Actions)
	r.expectAfter(defaultRenew, r.tickHeartbeats, "renewal")
	r.expectNone(r.out.Actions)

	r.expect(r.grant(&logv1.Grant{To: 160, Assignments: assign("e")}).vmActions(), "Remove a", "Kill b", "Kill c", "Kill d")
}

func TestRenewalRepeatsTheStateOfTheHost(t *testing.T) {
	r := newRig(t).startHost().grant(&logv1.Grant{To: 160, RootRevision: 130, SnapshotRevision: 120, VolumeRevision: 110})
	o := Observed{Facts: &logv1.HostFacts{Version: "v"}, Roots: &logv1.RootReport{Revision: 130}, Volumes: &logv1.VolumeInventory{Revision: 105}, Kept: 115, Missing: []string{"snap"}}
	want := &logv1.Heartbeat{
		NodeId: hostID, BootId: "boot", Epoch: rigEpoch, Nonce: rigSeed + 2, Address: r.host.Address,
		Revision: 160, RootRevision: 130, SnapshotRevision: 120, VolumeRevision: 110,
		Facts: o.Facts, Roots: o.Roots, Volumes: &logv1.VolumeInventory{Revision: 105, Sequence: openedAt + 1}, SnapshotsKept: 115, SnapshotsMissing: o.Missing,
	}
	r.expect(r.step(o).step(Observed{Kept: 115}).renew().sentHeartbeat(), want)

	// A new epoch discards the assignments' revision and the list of snapshots.
	want.Nonce = rigSeed + 3
	want.Epoch = rigEpoch + 1
	want.Revision = 0
	want.SnapshotRevision = 0
	want.SnapshotsKept = 0
	want.SnapshotsMissing = nil
	r.expect(r.grant(&logv1.Grant{Epoch: rigEpoch + 1, RootRevision: 130}).renew().sentHeartbeat(), want)
}

func TestRecordedInventoryIsSentAgainOnlyInANewEpoch(t *testing.T) {
	r := newRig(t).startHost().grant(&logv1.Grant{})
	inventory := r.step(Observed{Volumes: &logv1.VolumeInventory{Revision: 105}}).renew().sentHeartbeat().Volumes

	r.grant(&logv1.Grant{VolumeSequence: inventory.Sequence})
	r.expect(r.renew().sentHeartbeat().Volumes == nil, true)

	r.grant(&logv1.Grant{Epoch: rigEpoch + 1})
	r.expect(r.renew().sentHeartbeat().Volumes, inventory)
}

func TestHostRenewsEarlyOnlyWithReason(t *testing.T) {
	const (
		early = minHeartbeatInterval
		usual = renewMs * milli
	)
	observes := func(o Observed) func(*rig) { return func(r *rig) { r.step(o) } }
	pushed := func(g *logv1.Grant) func(*rig) { return func(r *rig) { g.Epoch = rigEpoch; r.push(g) } }
	answered := func(g *logv1.Grant) func(*rig) { return func(r *rig) { r.answer(g) } }
	facts := observes(Observed{Facts: &logv1.HostFacts{}})
	vm := pushed(&logv1.Grant{From: 160, To: 161, Assignments: assign("a")})
	handsOver := func(r *rig) { r.grant(&logv1.Grant{LeaderId: thirdID}) }
	type reason struct {
		events edits
		after  int64
	}
	runCases(t, map[string]reason{
		"none":                            {edits{observes(Observed{})}, usual},
		"facts":                           {edits{facts}, early},
		"facts, then others":              {edits{facts, observes(Observed{Kept: 120}), vm, handsOver}, early},
		"runners":                         {edits{observes(Observed{Roots: &logv1.RootReport{}})}, early},
		"volumes":                         {edits{observes(Observed{Volumes: &logv1.VolumeInventory{}})}, early},
		"first list is kept":              {edits{observes(Observed{Kept: 120})}, usual},
		"next list is kept":               {edits{observes(Observed{Kept: 1}), observes(Observed{Kept: 120})}, early},
		"snapshot is missing":             {edits{observes(Observed{Kept: 120, Missing: []string{"snap"}})}, early},
		"push without changes":            {edits{pushed(&logv1.Grant{From: 160, To: 160, SnapshotRevision: 120, VolumeRevision: 110})}, usual},
		"push of snapshots":               {edits{pushed(&logv1.Grant{SnapshotRevision: 121})}, early},
		"push of volumes":                 {edits{pushed(&logv1.Grant{VolumeRevision: 111})}, early},
		"old push":                        {edits{pushed(&logv1.Grant{From: 159, To: 170})}, usual},
		"lost push":                       {edits{pushed(&logv1.Grant{From: 161, To: 170})}, early},
		"refusal":                         {edits{answered(&logv1.Grant{LeaderId: peerID})}, refusedRetryInterval},
		"no leader":                       {edits{answered(&logv1.Grant{})}, refusedRetryInterval},
		"redirect":                        {edits{answered(&logv1.Grant{LeaderId: thirdID})}, early},
		"repeated redirect":               {edits{handsOver, func(r *rig) { r.renew() }, answered(&logv1.Grant{LeaderId: thirdID})}, refusedRetryInterval},
		"new leader refuses":              {edits{handsOver, func(r *rig) { r.renew() }, answered(&logv1.Grant{LeaderId: peerID})}, refusedRetryInterval},
		"grant of old leader":             {edits{handsOver}, usual},
		"a status report after a refusal": {edits{answered(&logv1.Grant{LeaderId: peerID}), vm}, early},
	}, func(r *rig, c reason) {
		r.startHost().grant(&logv1.Grant{To: 160, SnapshotRevision: 120, VolumeRevision: 110}).renew()
		r.node.host.lastGrantAt = r.now // the renewal is not overdue
		r.with(c.events...)
		r.expectAfter(c.after, r.tickHeartbeats, "renewal")
		r.expectNone(r.wait(early).tickHeartbeats())
	})
}

func TestObservationsAreRepeatedUntilAcknowledged(t *testing.T) {
	r := newRig(t).startHost(reportOf("a", vmm.Alive), reportOf("b", vmm.Alive), reportOf("c", vmm.Alive))
	r.step(Observed{Facts: &logv1.HostFacts{}}).wait(minHeartbeatInterval).tick().grant(&logv1.Grant{To: 160, Assignments: assign("a", "b", "c")})
	r.expectAfter(minHeartbeatInterval, r.tickHeartbeats, "status")
	r.expect([]any{r.observedUIDs(), r.sentHeartbeat().Facts}, "a", "b", "c", nil)
	paused := reportOf("b", vmm.Alive)
	paused.Paused = true
	r.step(Observed{Reports: []vmm.Report{reportOf("a", vmm.Alive), paused}})
	r.expectAfter(minHeartbeatInterval, r.tickHeartbeats, "status")
	r.expectAfter(renewMs*milli-2*minHeartbeatInterval, r.tickHeartbeats, "renewal")
	r.expect(r.observedUIDs(), "a", "c", "b")

	r.grant(&logv1.Grant{Sequence: r.sentHeartbeat().Observations[0].Sequence}).push(&logv1.Grant{Epoch: rigEpoch, Sequence: 1})
	r.expect(r.renew().observedUIDs(), "c", "b")
	r.grant(&logv1.Grant{Epoch: rigEpoch + 1, To: 170, Assignments: assign("a")})
	r.expect(r.renew().observedUIDs(), "a")
	r.expect(r.sentHeartbeat().Observations[0].Sequence > openedAt+4, true)
}

func TestHostSearchesForTheLeader(t *testing.T) {
	r := newRig(t).runHost()
	visit := func(next func()) {
		r.Helper()
		var addresses []string
		for range 3 {
			next()
			addresses = append(addresses, r.lastHeartbeat.Address)
		}
		r.expect(slices.Sorted(slices.Values(addresses)), "address11", "address12", "address13")
	}
	r.expect(r.wait(renewMs*milli*3/2).tick().lastHeartbeat.To, peerID)
	r.expect(r.wait(minHeartbeatInterval).step(Observed{Facts: &logv1.HostFacts{}}).lastHeartbeat.To, peerID)
	visit(func() { r.renew() })
	visit(func() { r.grant(&logv1.Grant{LeaderId: peerID}).wait(2*renewMs*milli + 1).tick() })
	r.expect(r.grant(&logv1.Grant{LeaderId: selfID}).renew().lastHeartbeat.To, selfID)
	visit(func() { r.answer(&logv1.Grant{}).wait(refusedRetryInterval).tick() })
}

func TestOverdueHostAsksMoreOften(t *testing.T) {
	r := newRig(t).runHost().renew()
	r.expectAfter(renewMs*milli/2+1, r.tickHeartbeats, "renewal")
	r.expectAfter(renewMs*milli/retriesPerRenewal, r.tickHeartbeats, "renewal")
	r.grant(&logv1.Grant{}).expectAfter(renewMs*milli, r.tickHeartbeats, "renewal")
}

func TestHostOfServerAsksTheLeaderOfRaft(t *testing.T) {
	r := newRig(t)
	r.id.Host = true
	r.self.Host = r.host.Host
	r.expect(r.open().step(Observed{Inventory: true}).lastHeartbeat.To, peerID) // the next server of its state
	r.receiveFrom(thirdID, raftpb.MsgHeartbeat, &raftpb.Message{}).answer(&logv1.Grant{LeaderId: peerID, Servers: threeVoters()})
	r.expectNone(r.out.Write)
	r.expect([]any{r.renew().lastHeartbeat.To, r.node.Status().Leader}, thirdID, thirdID)
	r.campaign().commit().renew()
	r.expect([]any{r.node.Status().Granted, r.lastHeartbeat.To, r.grantMessages()}, true, thirdID, nil) // without the network
}

func TestHostIgnoresGrantsThatAreNotForIt(t *testing.T) {
	runCases(t, map[string]func(*logv1.Grant){
		"other node":    func(g *logv1.Grant) { g.NodeId = strangerID },
		"other boot":    func(g *logv1.Grant) { g.BootId = "other" },
		"unknown nonce": func(g *logv1.Grant) { g.Nonce++ },
		"duplicate":     func(g *logv1.Grant) { g.Nonce-- },
		"earlier epoch": func(g *logv1.Grant) { g.Epoch-- },
		"refusal":       func(g *logv1.Grant) { g.Granted = false },
		"push of other epoch": func(g *logv1.Grant) {
			g.Nonce = 0
			g.Epoch = rigEpoch + 1
		},
	}, func(r *rig, spoil func(*logv1.Grant)) {
		g := &logv1.Grant{Nonce: r.runHost().renew().sentHeartbeat().Nonce, Granted: true, Epoch: rigEpoch, Settings: r.meta.Settings, To: 170, Assignments: assign("a")}
		spoil(g)
		r.expectNone(r.push(g).out.Actions)
	})
}

func TestHostStopsNothingWithoutEpochAndFullList(t *testing.T) {
	r := newRig(t).startHost(reportOf("a", vmm.Alive))
	r.expectNone(r.push(&logv1.Grant{Granted: true, To: 160}).out.Actions)
	r.expectNone(r.answer(&logv1.Grant{Granted: true, To: 160}).out.Actions)
	r.expectNone(r.wait(defaultRenew).tick().grant(&logv1.Grant{From: 150, SnapshotRevision: 120}).vmActions())
	r.expectNone(r.actions(vmm.KeepSnapshots))
	r.expectNone(r.push(&logv1.Grant{Epoch: rigEpoch, To: 160}).vmActions())
	r.expect(r.renew().grant(&logv1.Grant{To: 160}).vmActions(), "Kill a")
}

func TestHostTakesOnlyCurrentAssignments(t *testing.T) {
	type list struct {
		from, to, revision uint64
		want               []string
	}
	runCases(t, map[string]list{
		"full":        {0, 160, 160, []string{"Kill a", "Build b"}},
		"old full":    {0, 159, 160, nil},
		"delta":       {160, 170, 170, []string{"Build b"}},
		"old delta":   {159, 170, 160, nil},
		"after a gap": {161, 170, 160, nil},
	}, func(r *rig, c list) {
		r.startHost(reportOf("a", vmm.Alive)).grant(&logv1.Grant{To: 160, Assignments: assign("a")})
		r.expect(r.push(&logv1.Grant{Epoch: rigEpoch, From: c.from, To: c.to, Assignments: assign("b")}).vmActions(), c.want)
		r.expect(r.renew().sentHeartbeat().Revision, c.revision)
	})
}

func TestHostPassesEachListToTheExecutorOnce(t *testing.T) {
	r := newRig(t).runHost()
	g := &logv1.Grant{
		From: 160, To: 160, RootRevision: 130, Roots: []*logv1.DesiredRoot{{StorePath: "/a"}}, VolumeRevision: 110, Volumes: []*logv1.DesiredVolume{{Uid: "data"}},
		SnapshotRevision: 120, Snapshots: []string{"snap"}, Known: []*logv1.KnownHistory{{Generation: 3}},
	}
	lists := func() any {
		r.renew().grant(proto.CloneOf(g))
		return []any{r.actions(vmm.ReconcileRoots), r.actions(vmm.ReconcileVolumes), r.actions(vmm.KeepSnapshots)}
	}
	r.expect(lists(), vmm.Action{Roots: g.Roots, Revision: 130}, vmm.Action{Volumes: g.Volumes, Revision: 110},
		vmm.Action{Keep: &vmm.KeepList{Generation: rigGeneration, Revision: 120, UIDs: g.Snapshots, Known: g.Known}})
	r.expectNone(lists())
	g.VolumeRevision = 109
	g.SnapshotRevision = 119
	g.RootRevision = 129
	r.expectNone(lists())
	g.From = 150
	g.To = 161
	g.SnapshotRevision = 121 // the assignments stay older than the list
	r.expectNone(lists())
}

func TestLeaseCountsFromItsHeartbeat(t *testing.T) {
	r := newRig(t).startHost()
	r.expect(r.wait(second).grant(&logv1.Grant{}).actions(vmm.Extend), extension(openedAt, shortMs, longMs))
	overtaken := r.renew().sentHeartbeat().Nonce
	sent := r.renew().now
	r.expect(r.wait(second).grant(&logv1.Grant{}).actions(vmm.Extend), extension(sent, shortMs, longMs))
	r.expectNone(r.grant(&logv1.Grant{Nonce: overtaken, Settings: &logv1.Settings{RenewMs: renewMs, LeaseMs: shortMs + 1, LongLeaseMs: longMs}}).out.Actions)

	// A renewal is late after half of the lease.
	r.wait(shortMs*milli/2 - second).tick().grant(&logv1.Grant{})
	r.expect(r.node.Status().Counts, Counts{Renewals: 3})
	r.wait(shortMs*milli/2 + 1).tick().grant(&logv1.Grant{})
	r.expect(r.node.Status().Counts, Counts{Renewals: 4, Late: 1})
}

func TestLateAnswerGivesOnlyUnexpiredLeases(t *testing.T) {
	for delay, want := range map[int64]any{
		shortMs*milli - 1:    extension(openedAt, shortMs, longMs),
		shortMs * milli:      extension(openedAt, longMs),
		heartbeatTimeout:     extension(openedAt, longMs),
		heartbeatTimeout + 1: nil,
	} {
		r := newRig(t).startHost()
		g := &logv1.Grant{Nonce: r.sentHeartbeat().Nonce}
		r.expect(r.wait(delay).tick().grant(g).actions(vmm.Extend), want)
	}
}

func TestLeaseLengthIsRenewedWhileItMayBeUsed(t *testing.T) {
	r := newRig(t).runHost()
	list := assign("a")
	list[0].LeaseMs = 4500
	r.expectNone(r.push(&logv1.Grant{Epoch: rigEpoch, From: 160, To: 161, Assignments: list}).out.Actions)
	r.expect(r.renew().grant(&logv1.Grant{From: 161, To: 161}).vmActions(), "Build a")
	r.expect(r.finish().vmActions(), "Start a")
	r.push(&logv1.Grant{Epoch: rigEpoch, To: 162}).wait(minHeartbeatInterval).tick()
	r.expectAfter(4500*milli/3-minHeartbeatInterval, r.tickHeartbeats, "renewal")
	r.expect(r.grant(&logv1.Grant{}).actions(vmm.Extend), extension(r.now, 4500, shortMs, longMs))
	r.renew().grant(&logv1.Grant{Epoch: rigEpoch + 1})
	r.expect(r.actions(vmm.Extend), extension(r.now, shortMs, longMs))
}

func TestGrantExtendsLeaseThatHasEnded(t *testing.T) {
	r := newRig(t).runHost().wait(shortMs * milli).tick()
	r.expect(r.node.Status().Granted, false)
	r.expect(r.sentHeartbeat().Lapsed, true)

	r.expect(r.grant(&logv1.Grant{}).actions(vmm.Extend), extension(r.now, shortMs, longMs))
	r.expect(r.node.Status().Granted, true)
	r.expect(r.wait(minHeartbeatInterval).tick().sentHeartbeat().Lapsed, false)
}

func TestDelayedGrantDoesNotExtendLeaseThatHasEnded(t *testing.T) {
	r := newRig(t).runHost().renew()
	sentAt := r.now
	r.wait(shortMs * milli).grant(&logv1.Grant{})
	r.expect(r.actions(vmm.Extend), extension(sentAt, longMs))
	r.expect(r.node.Status().Granted, false)
}

func TestRestartedHostAdoptsOrDeletesPagesOfItsEpoch(t *testing.T) {
	r := newRig(t)
	r.join(r.host, r.peer).step(Observed{Inventory: true, Pages: []shim.Page{
		{Host: shimHost(rigEpoch), Lease: 20_000 * milli, Deadline: openedAt + 1},
		{Host: shimHost(rigEpoch), Lease: 21_000 * milli, Deadline: openedAt},
		{Host: shimHost(rigEpoch), Lease: 22_000 * milli, Deadline: openedAt + 22*second}, // needs no extension
		{Host: shimHost(rigEpoch - 1), Lease: 23_000 * milli, Deadline: openedAt + 1},
	}}).step(Observed{})
	list := assign("a")
	want := extension(openedAt, shortMs, longMs)
	list[0].LeaseMs = 22_000
	want.Unused = []uint32{20_000, 21_000}
	r.expect(r.grant(&logv1.Grant{To: 160, Assignments: list}).actions(vmm.Extend), want)
}

func TestHostPlansEachVMWhenItsTimerIsDue(t *testing.T) {
	r := newRig(t)
	list := assign("a", "b")
	r.startHost(reportOf("a", vmm.Alive), reportOf("b", vmm.Alive)).grant(&logv1.Grant{To: 160, Assignments: assign("a", "b")})
	for i, a := range list {
		a.Run = false
		a.Spec.StopGrace = blixardv1.Milliseconds(uint32(700 * (i + 1)))
	}
	r.expect(r.push(&logv1.Grant{Epoch: rigEpoch, From: 160, To: 161, Assignments: list}).vmActions(), "Stop a", "Stop b")
	for _, want := range []string{"Kill a", "Kill b"} {
		r.expect(r.node.host.nextPlanAt, r.now+700*milli) // earlier ticks scan no units
		r.expectAfter(700*milli, func() any { return r.tick().vmActions() }, want)
	}
}

func TestHostForgetsVMsThatAreGone(t *testing.T) {
	r := newRig(t)
	list := assign("removed", "stopped")
	list[0].Remove = true
	list[1].Run = false
	r.expect(r.runHost(list...).vmActions(), "Remove removed")
	h := r.node.host
	removal := r.finish().renew().sentHeartbeat().Observations[1]
	for _, c := range []struct {
		push *logv1.Grant
		left int
	}{
		{&logv1.Grant{From: 160, Sequence: removal.Sequence - 1}, 2},
		{&logv1.Grant{From: 160, Sequence: removal.Sequence}, 1},
		{&logv1.Grant{}, 0},
	} {
		c.push.Epoch = rigEpoch
		c.push.To = 160
		r.push(c.push).expect([]int{len(h.units), len(h.observations)}, c.left, c.left)
	}
}

func TestRemovedHostKillsItsVMsAndKeepsTheirFiles(t *testing.T) {
	for _, hasEpoch := range []bool{false, true} {
		r := newRig(t).startHost(reportOf("a", vmm.Alive))
		if hasEpoch {
			r.grant(&logv1.Grant{To: 160, Assignments: assign("a")}).renew()
		}
		late := &logv1.Grant{Nonce: r.sentHeartbeat().Nonce, To: 170, Assignments: assign("b")}
		r.expect(r.wait(defaultRenew).tick().answer(&logv1.Grant{Removed: true}).vmActions(), "Kill a")
		r.expectNone(r.step(Observed{Reports: []vmm.Report{reportOf("a", vmm.Down)}}).out.Actions)
		r.expectNone(r.grant(late).out.Actions)
		r.expectNone(r.wait(defaultRenew).tickHeartbeats())
		r.expect([]bool{r.node.Status().Removed, r.node.Status().Granted}, true, false)
	}
}

// Each early renewal postpones the next regular one, so facts can't wait for that.
func TestEarlyRenewalHasNewFacts(t *testing.T) {
	r := newRig(t).runHost()
	facts := &logv1.HostFacts{Version: "new"}
	r.expect(r.wait(second).step(Observed{Facts: facts}).sentHeartbeat().Facts, facts)
}

func TestHostOfLaggingServerFollowsRedirectToNewServer(t *testing.T) {
	r := newRig(t)
	leader := contactFor(strangerID, voting)
	r.id.Host = true
	r.open().step(Observed{Inventory: true}).wait(minHeartbeatInterval).answer(&logv1.Grant{LeaderId: leader.Id, Servers: []*logv1.Node{leader}})
	r.expect([]any{r.lastHeartbeat.To, r.lastHeartbeat.Address, r.lastHeartbeat.Key}, leader.Id, leader.Address, leader.Key)
}

func TestHostTakesPushesAndSendsStatusInItsFirstEpoch(t *testing.T) {
	r := newRig(t).startHost().grant(&logv1.Grant{Epoch: 1, To: 1})
	r.expect(r.push(&logv1.Grant{Epoch: 1, From: 1, To: 5, Assignments: assign("a")}).vmActions(), "Build a")
	r.expectAfter(minHeartbeatInterval, r.tickHeartbeats, "status")
}

func TestAssignmentsOfAPushDoNotOvertakeTheRoots(t *testing.T) {
	r := newRig(t).startHost().grant(&logv1.Grant{To: 1})
	r.expectNone(r.push(&logv1.Grant{Epoch: rigEpoch, From: 1, To: 5, Assignments: assign("a"), RootRevision: 5}).vmActions())
	r.expectAfter(minHeartbeatInterval, r.tickHeartbeats, "renewal")
}

func TestTimersOfVMStartAtItsReportOrResult(t *testing.T) {
	r := newRig(t)
	list := assign("booting", "removed")
	booting := reportOf("booting", vmm.Alive)
	booting.Ready = false
	list[1].Remove = true
	poll := func() any { return r.tick().vmActions() }
	remove := r.startHost(booting).grant(&logv1.Grant{To: 160, Assignments: list}).out.Actions[0]
	r.step(Observed{Done: []vmm.Done{{Action: remove.ID, UID: "removed", Err: "busy"}}})
	r.expectAfter(second, poll, "Remove removed")

	// A guest has two minutes to boot, and its report three more seconds to arrive.
	r.wait(119*second - 1)
	r.expectNone(poll())
	r.wait(1)
	r.expectNone(poll())
	r.expectAfter(3*second, poll, "Kill booting")
}

// Seed 824979: the election ended in time, and the lease ended before the next renewal.
func TestHostOfServerAsksNewLeaderAtOnce(t *testing.T) {
	r := newRig(t)
	r.id.Host = true
	r.self.Host = r.host.Host
	r.open().step(Observed{Inventory: true}).grant(&logv1.Grant{})
	r.receiveFrom(peerID, raftpb.MsgHeartbeat, &raftpb.Message{}).tick()
	r.expect(r.lastHeartbeat.To, peerID)
	r.expect(r.receiveFrom(thirdID, raftpb.MsgHeartbeat, &raftpb.Message{Term: new(uint64(99))}).tick().lastHeartbeat.To, thirdID)
}

func TestHostReportsWhenTheClusterHasItsFacts(t *testing.T) {
	r := newRig(t).runHost()
	r.expect(r.node.Status().FactsRecorded, false)
	r.renew().grant(&logv1.Grant{FactsRecorded: true})
	r.expect(r.node.Status().FactsRecorded, true)
}
