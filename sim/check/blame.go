package check

import (
	"slices"
	"time"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/sim/world/newest"
)

// NotBlamed is the promise against degradation without a cause.
const NotBlamed = "a healthy part is not blamed"

// blameLink is a node, as the leader of one term receives it.
type blameLink struct {
	term, node uint64
	boot       string
}

// blameChecker checks that a leader reports only those hosts as silent whose heartbeats have not reached it.
type blameChecker struct {
	w        *world.World
	received map[blameLink][]uint64 // the leader's logged times, ascending
	renewMs  uint32                 // the shortest interval between renewals so far
}

func (ck *blameChecker) subscribe(w *env) {
	*ck = blameChecker{
		w:        w.World,
		received: map[blameLink][]uint64{},
		renewMs:  w.Settings.RenewMs,
	}
	on(w, func(world.ClusterLost) { clear(ck.received) })
	on(w, ck.onStep)

	losses := newDataLosses(w.World)
	on(w, func(e world.EntryApplied) {
		losses.checkEntry(w.before, e.Changes)

		// Stories repeat old suspicions as requests.
		cmd, _ := w.requestOf(e.Changes)
		if cmd == nil {
			w.checks["blame"] += ck.checkEntry(w.before)
		}
	})
}

// onStep records when a heartbeat of a member reaches the leader.
func (ck *blameChecker) onStep(e world.NodeStepped) {
	in, ok := e.Input.(core.Receive)
	if !ok || e.Daemon.Node.Leads() == 0 {
		return
	}

	heartbeat := in.Envelope.GetHeartbeat()
	if heartbeat == nil {
		return
	}
	isFromMember := in.Envelope.Generation == ck.w.Generation && ck.w.Newest.Nodes[heartbeat.NodeId].GetKey() == in.Sender.Key
	if !isFromMember {
		return
	}

	now := e.Daemon.Node.Status().LeaderTime
	from := blameLink{term: now.Term, node: heartbeat.NodeId, boot: heartbeat.BootId}
	ck.received[from] = append(ck.received[from], now.Logged)
}

// checkEntry checks the hosts that the newest entry has marked as suspect, and returns their number.
func (ck *blameChecker) checkEntry(before newest.Records) (checks int) {
	latest := &ck.w.Newest
	ck.renewMs = min(ck.renewMs, latest.Meta.Settings.RenewMs)

	for _, id := range latest.ChangedNodes {
		node := latest.Nodes[id]
		isNewlySuspect := node.GetHost().GetSuspect() && !before.Node(id).GetHost().GetSuspect()
		if !isNewlySuspect {
			continue
		}
		if node.Lost || ck.w.Excuses(exemption.HostWithoutGrants, node.Host.Lapsed) { // such a host is suspect without any silence
			continue
		}

		checks++
		ck.checkSilence(node)
	}
	return checks
}

// checkSilence checks that the leader has had no heartbeat of a suspect host for three renewals.
func (ck *blameChecker) checkSilence(node *logv1.Node) {
	latest := &ck.w.Newest
	term := latest.Meta.AppliedTerm
	required := 3 * uint64(ck.renewMs) * nanosPerMs

	now := latest.Meta.LoggedTime
	owner := blameLink{term: term, node: node.Id, boot: node.Host.BootId}
	times := ck.received[owner]
	earlier, _ := slices.BinarySearch(times, now)
	if earlier == 0 {
		return
	}

	silence := now - times[earlier-1]
	switch {
	case silence >= required:
	case silence >= required/2 && ck.hasOtherBootSince(owner, times[earlier-1]+required/2):
		ck.w.Excuse(exemption.SuspectBesideOtherBoot)
	default:
		ck.w.FailRun(NotBlamed, "index %d: %s is suspect %v after its heartbeat has reached the leader",
			latest.Index, node.Name, time.Duration(silence))
	}
}

// hasOtherBootSince reports whether a heartbeat of another boot of the same node has reached the leader since a logged time.
func (ck *blameChecker) hasOtherBootSince(owner blameLink, since uint64) bool {
	for link, times := range ck.received { // any order: one is enough
		isOtherBoot := link.term == owner.term && link.node == owner.node && link.boot != owner.boot
		if isOtherBoot && times[len(times)-1] >= since {
			return true
		}
	}
	return false
}
