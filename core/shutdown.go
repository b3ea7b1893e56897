package core

import (
	"cmp"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/mark"
)

// An orderly shutdown stops the guests without the cluster, and informs the cluster if it can:
//
//	host                                       cluster
//	hands its leadership over
//	stops its guests, renews its leases   ──►  records the shutdown, places nothing there
//	removes the VMs that may leave        ◄─►  starts them on other hosts
//	reports that no VM has a process      ──►  gives the next boot an epoch without a fence
//
// The last report must stay true if the shutdown is cancelled, even after a restart of the daemon. So
// a host starts no VM while the newest state that it has received records a shutdown.

const (
	// shutdownHeartbeatInterval is the time between heartbeats while the cluster lacks the report of a shutdown.
	shutdownHeartbeatInterval = 250 * milli
	// answerTimeout is how long a shutdown allows for a Grant, or for the handover of the leadership.
	answerTimeout = 2 * second
	// lastReportsTimeout limits the exchange with a responding cluster after the last guest has ended.
	lastReportsTimeout = 10 * second
)

// ShutdownStatus is the progress of the orderly shutdown of a node's machine.
type ShutdownStatus struct {
	Begun bool
	// Running has the sorted names of the VMs that have a process, or may get one. A VM without an
	// assignment is listed by its uid.
	Running []string
	// Done is set when the machine may be switched off.
	Done bool
}

// shutdown is a node's state of a shutdown.
type shutdown struct {
	begunAt    int64 // when this process learned of the shutdown, or 0
	handoverAt int64 // when the leadership may next be handed over

	// Only a host uses these fields.
	recorded *logv1.Shutdown // in the newest state that a Grant came from
	revision uint64          // of that state
	endedAt  int64           // when the last guest was found ended, or 0
}

func (n *Node) handleShutdown(in Shutdown) {
	if in.Cancel {
		mark.ReachIf(n.shutdown.recorded.GetComplete(), "shutdowns: a shutdown is cancelled after it was recorded as complete")
		n.shutdown.begunAt = 0
	} else if n.shutdown.begunAt == 0 {
		n.shutdown.begunAt = n.now.Boot
	}
	n.announceStop()
	n.handOver()

	if h := n.host; h != nil {
		h.planContext.ShutdownAt = n.shutdown.begunAt
		h.shutdown.endedAt = 0
		h.needsGrant = true // see reportedFacts
		h.planAll()
	}
}

// handOver passes the leadership on during a shutdown. A transfer blocks proposals, so a failed one is
// not repeated at once.
func (n *Node) handOver() {
	due := n.shutdown.begunAt != 0 && n.now.Boot >= n.shutdown.handoverAt
	if !due || n.Leads() == 0 {
		return
	}

	hasSuccessor := n.server.leading.transferLeadership()
	if hasSuccessor {
		n.shutdown.handoverAt = n.now.Boot + n.allowForWrites(answerTimeout)
	}
}

func (n *Node) shutdownStatus() ShutdownStatus {
	if n.shutdown.begunAt == 0 {
		return ShutdownStatus{}
	}

	status := ShutdownStatus{Begun: true, Done: !n.awaitsHandover() && !n.awaitsOtherHosts(n.shutdown.begunAt)}
	if h := n.host; h != nil {
		status.Running = h.runningVMs()
		haveGuestsEnded := h.hasInventory && len(status.Running) == 0
		if !haveGuestsEnded || h.awaitsCluster() {
			status.Done = false
		}
	}
	return status
}

// awaitsHandover reports whether this node still leads during a shutdown, and another voter may yet take over.
func (n *Node) awaitsHandover() bool {
	if n.Leads() == 0 {
		return false
	}
	inTime := n.now.Boot-n.shutdown.begunAt < n.allowForWrites(answerTimeout)
	return inTime && len(n.server.state.Meta().GetVoters()) > 1
}

// runningVMs returns ShutdownStatus.Running.
func (h *host) runningVMs() (names []string) {
	// any order: sorted below
	for uid, u := range h.units {
		if u.MayHaveProcess() {
			names = append(names, cmp.Or(u.Want.GetName(), uid))
		}
	}
	slices.Sort(names)
	return names
}

// awaitsCluster reports whether a host without guests still has changes for a cluster that responds.
func (h *host) awaitsCluster() bool {
	responds := h.now.Boot-max(h.grantedHeartbeatAt, h.shutdown.begunAt) < h.allowForWrites(answerTimeout)
	inTime := h.shutdown.endedAt == 0 || h.now.Boot-h.shutdown.endedAt < h.allowForWrites(lastReportsTimeout)
	return h.hasShutdownChanges() && (responds && inTime)
}

// hasShutdownChanges reports whether the cluster has yet to record the end or the cancellation of a
// shutdown, or the removal of a VM during one.
func (h *host) hasShutdownChanges() bool {
	if h.shutdown.begunAt == 0 {
		return h.shutdown.recorded != nil
	}

	// any order: one is enough
	for uid, u := range h.units {
		if u.Want.GetRemove() || h.observations[uid].GetSequence() > h.ackedSequence {
			return true
		}
	}
	return !h.shutdown.recorded.GetComplete()
}

// shutdownReport returns Heartbeat.Shutdown, and notes when the last guest has ended.
func (h *host) shutdownReport() *logv1.Shutdown {
	if h.shutdown.begunAt == 0 {
		return nil
	}

	ended := len(h.runningVMs()) == 0
	if ended && h.shutdown.endedAt == 0 {
		h.shutdown.endedAt = h.now.Boot
	}
	return &logv1.Shutdown{Index: h.shutdown.recorded.GetIndex(), Complete: ended}
}

// takeShutdown takes the cluster's record of a shutdown from g, unless a newer state has arrived.
func (h *host) takeShutdown(g *logv1.Grant) {
	if g.ServersRevision < h.shutdown.revision {
		mark.ReachIf((g.Shutdown != nil) != h.planContext.Held, "shutdowns: a late Grant contradicts the newest record")
		return
	}

	h.shutdown.recorded = g.Shutdown
	h.shutdown.revision = g.ServersRevision

	if held := g.Shutdown != nil; held != h.planContext.Held {
		h.planContext.Held = held
		h.planAll()
	}
}
