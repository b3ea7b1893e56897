package check

import (
	"fmt"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/vmm"
)

// daemonModel has what the earlier steps of one daemon have established. All times are BOOTTIME.
type daemonModel struct {
	forwardedAt map[string]int64 // by principal and request id
	epoch       uint64
	deadlines   map[uint32]int64 // of the leases that the daemon has extended in epoch, by length
}

func (w *env) subscribeMessages() {
	models := map[*world.Machine]*daemonModel{}
	rounds := map[string]bool{}
	leaders := map[[2]uint64]uint64{}
	on(w, func(e world.DaemonStarted) {
		models[e.Daemon.Machine] = &daemonModel{forwardedAt: map[string]int64{}, deadlines: map[uint32]int64{}}
	})
	on(w, func(e world.NodeStepped) {
		why := ""
		if len(e.Output.Messages)+len(e.Output.Actions) > 0 {
			why = models[e.Daemon.Machine].step(&e, rounds)
		}
		if why == "" && w.Steps%64 == 0 {
			w.checks["messages"]++
			why = checkDaemonStatus(e.Daemon.Node, leaders)
		}
		if why != "" {
			w.FailRun(NodeRules, "%s %s", e.Daemon.Machine.Name, why)
		}
	})
}

// step follows a step, and describes a wrong message or returns "". rounds has the ids of all earlier rounds of reads.
func (m *daemonModel) step(e *world.NodeStepped, rounds map[string]bool) string {
	_, isTick := e.Input.(core.Tick)
	now := e.Daemon.Machine.BootTime()
	for i := range e.Output.Messages {
		msg := &e.Output.Messages[i]
		if msg.Raft.GetType() == raftpb.MsgReadIndex && msg.Raft.GetFrom() == msg.Envelope.From {
			id := string(msg.Raft.Entries[0].Data)
			if rounds[id] {
				return fmt.Sprintf("uses the id %x for a second round of reads", id)
			}
			rounds[id] = true
		}
		for _, cmd := range msg.Envelope.GetForward().GetCommands() {
			key := cmd.Principal + " " + cmd.RequestId
			if at, ok := m.forwardedAt[key]; ok && isTick && now-at < int64(time.Second) {
				return fmt.Sprintf("forwards the request %s again after %v", cmd.RequestId, time.Duration(now-at))
			}
			m.forwardedAt[key] = now
		}
		if sync := msg.Envelope.GetSync(); sync != nil && isTick && sync.Epoch == m.epoch && !sync.Lapsed {
			for _, deadline := range m.deadlines { // any order: one is enough
				if deadline <= now {
					return "does not report that a lease has expired"
				}
			}
		}
	}
	for i := range e.Output.Actions {
		if a := &e.Output.Actions[i]; a.Verb == vmm.Extend {
			if a.Host.Epoch != m.epoch {
				m.epoch = a.Host.Epoch
				clear(m.deadlines)
			}
			for _, ms := range a.Unused {
				delete(m.deadlines, ms)
			}
			for _, l := range a.Leases {
				m.deadlines[l.Length] = l.Deadline
			}
		}
	}
	return ""
}

// checkDaemonStatus describes a wrong status of a server, or returns "". leaders has the leader by generation and term.
func checkDaemonStatus(n *core.Node, leaders map[[2]uint64]uint64) string {
	state := n.State()
	if state == nil || state.Settings() == nil {
		return ""
	}
	st := n.Status()
	id := st.Identity.ID
	term := [2]uint64{st.Identity.Generation, st.Term}
	if leaders[term] == 0 {
		leaders[term] = st.Leader
	}
	isGone := state.Revision() > id && state.Node(id) == nil // an id is the index of its admission
	if st.Applied != state.Revision() || st.Applied > st.Committed || st.Quorum != (st.Leader != 0) || st.Leading && st.Leader != id ||
		st.Leader != 0 && st.Leader != leaders[term] || isGone && !st.Removed {
		return fmt.Sprintf("has the status %+v at the revision %d, and the term has the leader %d", st, state.Revision(), leaders[term])
	}
	return ""
}
