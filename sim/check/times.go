package check

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/vmm/shim"
)

// The promises about the times of leases.
const (
	LeaseAsSpecified   = "a VM has the lease that its spec and its host require"
	WindowCoversLeases = "the window of a host covers the leases of its VMs"
	FreezesOnTime      = "a VM is suspended an eighth of its lease before the end"
	StopIsAnnounced    = "hosts are told of a planned stop of the quorum"
)

// timesChecker checks the tables of docs/spec/leases.md. A wrong time does harm only if a fault strikes within it, so
// the checker looks at the decisions themselves.
type timesChecker struct {
	*env
	peers map[*world.Daemon]*peerSignals
}

// peerSignals is what a daemon has been told, by node id and in real time.
type peerSignals struct {
	lastSeenAt, stopAnnouncedAt map[uint64]int64
	// followedAt is the last time at which the daemon was not the leader.
	followedAt   int64
	isRestarting bool
}

func (w *env) subscribeTimes() {
	ck := &timesChecker{env: w, peers: map[*world.Daemon]*peerSignals{}}
	on(w, ck.checkFreeze)
	on(w, ck.onStep)
	on(w, func(e world.DaemonStopping) { delete(ck.peers, e.Machine.Daemon) })
	w.onSample("leases", 4, func(_ *rand.Rand, state *cluster.State) {
		w.checks["times"]++
		state.VMs("", func(vm *logv1.VM) bool {
			for _, placement := range bothPlacements(vm) {
				ck.checkWindow(state, vm, placement)
			}
			ck.checkLease(state, vm)
			return true
		})
	})
}

// checkWindow checks the earliest fence for a placement, which may be nil. leasesChecker compares its lease with the shim's.
func (ck *timesChecker) checkWindow(state *cluster.State, vm *logv1.VM, placement *logv1.Placement) {
	node := state.Node(placement.GetNodeId())
	if node == nil || node.Host.GetShutdown().GetComplete() {
		return
	}

	settings := state.Settings()
	drift := float64(settings.DriftPpm) / 1e6
	wantMs := int64((float64(placement.LeaseMs)/(1-drift) + float64(settings.KillMs)) * (1 + drift))
	isLong := placement.Lease != logv1.LeaseClass_LEASE_CLASS_SHORT
	if window := state.FenceWindowOf(node, isLong); window < wantMs*nanosPerMs {
		ck.FailRun(WindowCoversLeases, "index %d: %s has {%v}, and the window is %v", state.Revision(), vm.Name, placement, time.Duration(window))
	}
}

func (ck *timesChecker) checkLease(state *cluster.State, vm *logv1.VM) {
	placement := vm.Placement
	if placement == nil || vm.Deleting || vm.Deallocated {
		return
	}

	settings := state.Settings()
	facts := state.Node(placement.NodeId).GetHost().GetFacts()
	isRight := false
	switch placement.TargetLease {
	case logv1.LeaseClass_LEASE_CLASS_NONE:
		isRight = state.HostCount() == 1
	case logv1.LeaseClass_LEASE_CLASS_LONG:
		isRight = state.HostCount() > 1 && placement.TargetLeaseMs == settings.LongLeaseMs
	case logv1.LeaseClass_LEASE_CLASS_SHORT:
		isKilled := vm.Spec.OnLeaseEnd == blixardv1.OnLeaseEnd_ON_LEASE_END_KILL
		mayRunEarlierSpec := vm.Status.GetSpecGeneration() != vm.SpecGeneration
		least := shortLeaseMs(settings, vm.Spec, facts, isKilled)
		most := shortLeaseMs(settings, vm.Spec, facts, isKilled || mayRunEarlierSpec)
		mayLeave := state.HostCount() > 1 && vm.Spec.OnHostLoss != blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
		isRight = mayLeave && isOneOf(placement.TargetLeaseMs, least, most)
	}
	if !isRight && !ck.excusesVMTask(cluster.LeaseTask, vm.Name) {
		ck.FailRun(LeaseAsSpecified, "index %d: the VM is {%v}\nsettings: %v\nhost: %v", state.Revision(), vm, settings, facts)
	}
}

func shortLeaseMs(settings *logv1.Settings, spec *blixardv1.VMSpec, host *logv1.HostFacts, isKilled bool) uint32 {
	ms := settings.LeaseMs
	if isKilled || !host.GetFreezes() {
		ms = max(ms, 15_000)
	}
	ms = cmp.Or(spec.LeaseMs(), ms)
	if host.GetRestarting() {
		ms = max(ms, 30_000)
	}
	return ms
}

// checkFreeze lets copies of a shim read a page without an extension, just before the time of the freeze and at that time.
func (ck *timesChecker) checkFreeze(e world.ShimStepping) {
	s := e.Shim
	in := e.Input
	isSteady := s.Logic.Phase == shim.Running && s.Logic.Change == nil && s.Dir.Suspends()
	isOwnPage := in.Kind == shim.Paged && in.Err == "" && in.Path == s.Logic.Path
	if !isSteady || !isOwnPage || in.Page.Deadline <= s.Timer { // once for each renewal
		return
	}

	in.Page.Deadline = s.Timer
	freezesAt := func(now uint64) bool {
		logic := s.Logic
		return slices.ContainsFunc(logic.Step(now, in), func(out shim.Output) bool { return out.Kind == shim.Freeze })
	}
	due := s.Timer - min(in.Page.Lease/8, uint64(2*time.Second))
	if freezesAt(due-1) || !freezesAt(due) {
		ck.FailRun(FreezesOnTime, "%s: the shim of %s would not freeze at %d: %+v", s.Machine.Name, s.Dir.UID, due, s.Logic)
	}
}

func (ck *timesChecker) onStep(e world.NodeStepped) {
	if !e.Daemon.Machine.Server {
		return
	}
	signals := ck.peers[e.Daemon]
	if signals == nil {
		signals = &peerSignals{lastSeenAt: map[uint64]int64{}, stopAnnouncedAt: map[uint64]int64{}, followedAt: ck.Now}
		ck.peers[e.Daemon] = signals
	}

	switch in := e.Input.(type) {
	case core.Restart:
		signals.isRestarting = true
	case core.Receive:
		from := in.Envelope.GetFrom()
		signals.lastSeenAt[from] = ck.Now
		if hello := in.Envelope.GetHello(); hello != nil {
			delete(signals.stopAnnouncedAt, from)
			isAnswered := slices.ContainsFunc(e.Output.Messages, func(m core.Message) bool { return m.To == from && m.Envelope.GetServerList() != nil })
			if hello.Stopping && isAnswered {
				signals.stopAnnouncedAt[from] = ck.Now
			}
		}
	}

	if e.Daemon.Node.Leads() == 0 {
		signals.followedAt = ck.Now
		return
	}
	for _, message := range e.Output.Messages {
		grant := message.Envelope.GetGrant()
		isAnswer := grant.GetNonce() != 0 && grant.SnapshotRevision != 0 // neither a push nor a refusal
		if isAnswer && !grant.QuorumStops && ck.mustKnowOfStop(e.Daemon, signals) {
			ck.FailRun(StopIsAnnounced, "%s has %+v, and sends {%v}", e.Daemon.Machine.Name, *signals, grant)
		}
	}
}

// mustKnowOfStop reports whether a voter has just announced its stop to a leader, and "the other voters that respond and
// stay are not a majority".
func (ck *timesChecker) mustKnowOfStop(leader *world.Daemon, signals *peerSignals) bool {
	const (
		recently = int64(time.Second)
		longAgo  = int64(5 * time.Second)
	)
	voters := leader.Node.State().Meta().Voters
	var stopping, silent int
	for _, id := range voters {
		announcedAt, hasAnnounced := signals.stopAnnouncedAt[id]
		switch {
		case id == leader.Machine.ID:
			if signals.isRestarting {
				stopping++
			}
		case hasAnnounced && ck.Now-announcedAt < recently:
			stopping++
		case ck.Now-max(signals.lastSeenAt[id], signals.followedAt) > longAgo:
			silent++
		}
	}
	return stopping > 0 && 2*(stopping+silent) >= len(voters)
}
