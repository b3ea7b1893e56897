package check

import (
	"slices"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// NotBlamed is the promise against degradation without a cause.
const NotBlamed = "a healthy part is not blamed"

// blameLink is a node, as the leader of one term receives it.
type blameLink struct {
	term, node uint64
	boot       string
}

// blameChecker checks that a leader reports only those hosts as silent whose Syncs have not reached it.
type blameChecker struct {
	w        *world.World
	received map[blameLink][]uint64 // the leader's logged times, ascending
	boots    map[blameLink]int      // the number of boots with Syncs, by term and node
	renewMs  uint32                 // the shortest interval between renewals so far
}

func (ck *blameChecker) subscribe(w *env) {
	*ck = blameChecker{w: w.World, received: map[blameLink][]uint64{}, boots: map[blameLink]int{}, renewMs: w.Settings.RenewMs}
	on(w, func(world.ClusterLost) { clear(ck.received) })
	on(w, ck.onStep)

	losses := newDataLosses(w.World)
	on(w, func(e world.EntryApplied) {
		losses.checkEntry(w.before, e.Changes)

		// Faults and stories repeat old suspicions.
		cmd, _ := w.requestOf(e.Changes)
		if cmd == nil && w.Counts["Reproposal"] == 0 {
			w.checks["blame"] += ck.checkEntry(w.before)
		}
	})
}

func (ck *blameChecker) onStep(e world.NodeStepped) {
	in, ok := e.Input.(core.Receive)
	if !ok || e.Daemon.Node.Leads() == 0 {
		return
	}
	sync := in.Envelope.GetSync()
	if sync == nil || in.Envelope.Generation != ck.w.Generation || ck.w.Newest.Nodes[sync.NodeId].GetKey() != in.Sender.Key {
		return
	}
	now := e.Daemon.Node.Status().LeaderTime
	from := blameLink{now.Term, sync.NodeId, sync.BootId}
	ck.received[from] = append(ck.received[from], now.Logged)
	if len(ck.received[from]) == 1 {
		ck.boots[blameLink{now.Term, sync.NodeId, ""}]++
	}
}

// checkEntry checks the hosts that the newest entry has marked as suspect, and returns their number.
// A host is suspect after three renewals without a Sync, or after half of that if another boot asks for its leases.
func (ck *blameChecker) checkEntry(before newest.Records) (checks int) {
	n := &ck.w.Newest
	ck.renewMs = min(ck.renewMs, n.Meta.Settings.RenewMs)
	for _, id := range n.ChangedNodes {
		h := n.Nodes[id].GetHost()
		if !h.GetSuspect() || h.Lapsed || n.Nodes[id].Lost || before.Node(id).GetHost().GetSuspect() {
			continue
		}
		checks++
		silence := 3 * uint64(ck.renewMs) * 1e6
		at := n.Meta.LoggedTime
		if ck.boots[blameLink{n.Meta.AppliedTerm, id, ""}] > 1 {
			silence /= 2
		}
		times := ck.received[blameLink{n.Meta.AppliedTerm, id, h.BootId}]
		if i, _ := slices.BinarySearch(times, at); i > 0 && at-times[i-1] < silence {
			ck.w.FailRun(NotBlamed, "index %d: %s is suspect %v after its Sync has reached the leader", n.Index, n.Nodes[id].Name, time.Duration(at-times[i-1]))
		}
	}
	return checks
}
