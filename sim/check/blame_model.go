package check

import (
	"slices"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// This file has the checkers "blame" and "prompt", which find degradation without a cause.
// Both judge single entries, so they also work while faults overlap.

// The promises against needless degradation.
const (
	NotBlamed      = "a healthy part is not blamed"
	PlacedPromptly = "work does not wait for an unrelated event"
)

// blameLink is a node, as the leader of one term receives it.
type blameLink struct {
	term, node uint64
	boot       string
}

// blameModel checks that a leader reports only those hosts as silent whose Syncs have not reached it.
type blameModel struct {
	w        *world.World
	received map[blameLink][]uint64 // the leader's logged times, ascending
	boots    map[blameLink]int      // the number of boots with Syncs, by term and node
	renewMs  uint32                 // the shortest interval between renewals so far
}

// newBlameModel returns the checker of a new world.
func newBlameModel(w *world.World) *blameModel {
	b := &blameModel{w, map[blameLink][]uint64{}, map[blameLink]int{}, w.Settings.RenewMs}
	world.Observe(w, func(world.ClusterLost) { clear(b.received) })
	world.Observe(w, b.onStep)
	return b
}

func (b *blameModel) onStep(e world.NodeStepped) {
	in, ok := e.Input.(core.Receive)
	if !ok || e.Daemon.Node.Leads() == 0 {
		return
	}
	sync := in.Envelope.GetSync()
	if sync == nil || in.Envelope.Generation != b.w.Generation || b.w.Newest.Nodes[sync.NodeId].GetKey() != in.Sender.Key {
		return
	}
	now := e.Daemon.Node.Status().LeaderTime
	from := blameLink{now.Term, sync.NodeId, sync.BootId}
	if b.received[from] = append(b.received[from], now.Logged); len(b.received[from]) == 1 {
		b.boots[blameLink{now.Term, sync.NodeId, ""}]++
	}
}

// CheckEntry checks the hosts that the newest entry has marked as suspect, and returns their number.
// A host is suspect after three renewals without a Sync, or after half of that if another boot asks for its leases.
func (b *blameModel) CheckEntry(before newest.Records) (checks int) {
	n := &b.w.Newest
	b.renewMs = min(b.renewMs, n.Meta.Settings.RenewMs)
	for _, id := range n.ChangedNodes {
		h := n.Nodes[id].GetHost()
		if !h.GetSuspect() || h.Lapsed || n.Nodes[id].Lost || before.Node(id).GetHost().GetSuspect() {
			continue
		}
		checks++
		silence, at := 3*uint64(b.renewMs)*1e6, n.Meta.LoggedTime
		if b.boots[blameLink{n.Meta.AppliedTerm, id, ""}] > 1 {
			silence /= 2
		}
		times := b.received[blameLink{n.Meta.AppliedTerm, id, h.BootId}]
		if i, _ := slices.BinarySearch(times, at); i > 0 && at-times[i-1] < silence {
			b.w.FailRun(NotBlamed, "index %d: %s is suspect %v after its Sync has reached the leader", n.Index, n.Nodes[id].Name, time.Duration(at-times[i-1]))
		}
	}
	return checks
}

// subscribePrompt subscribes the checker "prompt" to a new world. count is called for each check of waiting work, at most once in a second.
func subscribePrompt(w *world.World, count func()) {
	var checkedAt int64
	world.Observe(w, func(e world.EntryApplied) {
		if e.State.Revision() != w.Newest.Index {
			return
		}
		if checkPromptEvacuation(w, e.State); w.Now-checkedAt > int64(time.Second) && checkPrompt(w, e.State) {
			checkedAt = w.Now
			count()
		}
	})
}

// checkPrompt applies an unrelated request to a copy of the newest state s. The request must not place or move a VM.
// checkPrompt reports whether any work was waiting.
func checkPrompt(w *world.World, s *cluster.State) bool {
	n, isDraining, node := &w.Newest, false, ""
	for o := range s.Nodes {
		isDraining, node = isDraining || o.Drain != nil && !o.Drain.Done, o.Name
	}
	if n.Meta.PlaceMore || n.Meta.DrainMore || len(n.Waiting) == 0 && !isDraining {
		return false
	}
	fork, index := s.Freeze(), n.Index
	if op := s.DueRepairs(n.Meta.LoggedTime); op != nil { // the leader proposes them within a second
		index++
		fork.Apply(index, n.Meta.AppliedTerm, &logv1.Command{Op: &logv1.Command_RepairCopies{RepairCopies: op}})
		if fork.Meta().PlaceMore || fork.Meta().DrainMore || fork.DueRepairs(n.Meta.LoggedTime) != nil {
			return false
		}
	}
	fork.Apply(index+1, n.Meta.AppliedTerm, client.NewOperation(&logv1.TagOnlyOp{Kind: logv1.Kind_KIND_NODE, Name: node}).Command)
	fork.Events(index, func(e *logv1.Event) bool {
		w.FailRun(PlacedPromptly, "index %d: only a change of a label leads to %s of %s on %s: %s", n.Index, e.Type, e.Vm, e.Node, text.Sentence(e.Message))
		return false
	})
	return true
}
