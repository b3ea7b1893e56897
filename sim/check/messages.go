package check

import (
	"fmt"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/vmm"
)

// daemonModel has what the earlier steps of one daemon have established. All times are BOOTTIME.
type daemonModel struct {
	forwardedAt map[string]int64 // by principal and request id
	epoch       uint64
	leaseMs     uint32           // the cluster's short lease in the Grant of the last extension; 0: unknown
	deadlines   map[uint32]int64 // of the leases that the daemon has extended in epoch, by length
}

// clusterTerm is a term of one generation of the cluster.
type clusterTerm struct{ generation, term uint64 }

// stepsPerStatusCheck is the distance between two checks of a status, in steps of the world.
const stepsPerStatusCheck = 64

func (w *env) subscribeMessages() {
	models := map[*world.Machine]*daemonModel{}
	rounds := map[string]bool{}
	leaders := map[clusterTerm]uint64{}

	on(w, func(e world.DaemonStarted) {
		models[e.Daemon.Machine] = &daemonModel{forwardedAt: map[string]int64{}, deadlines: map[uint32]int64{}}
	})
	on(w, func(e world.NodeStepped) {
		why := ""
		if len(e.Output.Messages) > 0 || len(e.Output.Actions) > 0 {
			why = models[e.Daemon.Machine].step(&e, rounds)
		}
		if why == "" && w.Steps%stepsPerStatusCheck == 0 {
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
	now := e.Daemon.StepTime()

	for i := range e.Output.Messages {
		msg := &e.Output.Messages[i]
		beginsRound := msg.Raft.GetType() == raftpb.MsgReadIndex && msg.Raft.GetFrom() == msg.Envelope.From
		if beginsRound {
			id := string(msg.Raft.Entries[0].Data)
			if rounds[id] {
				return fmt.Sprintf("uses the id %x for a second round of reads", id)
			}
			rounds[id] = true
		}

		// Only repetitions by a tick are limited, because a client may send its request again at any time.
		for _, cmd := range msg.Envelope.GetForward().GetCommands() {
			key := cmd.Principal + " " + cmd.RequestId
			at, isRepeated := m.forwardedAt[key]
			if isRepeated && isTick && now-at < int64(time.Second) {
				return fmt.Sprintf("forwards the request %s again after %v", cmd.RequestId, time.Duration(now-at))
			}
			m.forwardedAt[key] = now
		}

		if isTick && m.hidesLapse(msg.Envelope.GetHeartbeat(), now) {
			return "does not report that a lease has expired"
		}
	}

	for i := range e.Output.Actions {
		if action := &e.Output.Actions[i]; action.Verb == vmm.Extend {
			received, _ := e.Input.(core.Receive)
			m.leaseMs = received.Envelope.GetGrant().GetSettings().GetLeaseMs()
			m.onExtend(action)
		}
	}
	return ""
}

// hidesLapse reports whether a heartbeat, which may be nil, fails to report that the cluster's short lease has ended in its epoch.
func (m *daemonModel) hidesLapse(heartbeat *logv1.Heartbeat, now int64) bool {
	if heartbeat == nil || heartbeat.Epoch != m.epoch || heartbeat.Lapsed {
		return false
	}

	// The Grants of a leader's own host are not messages, so there only the end of all leases is certain.
	if deadline, isKnown := m.deadlines[m.leaseMs]; isKnown {
		return deadline <= now
	}
	for _, deadline := range m.deadlines { // any order: one is enough
		if deadline > now {
			return false
		}
	}
	return len(m.deadlines) > 0
}

func (m *daemonModel) onExtend(action *vmm.Action) {
	if action.Host.Epoch != m.epoch {
		m.epoch = action.Host.Epoch
		clear(m.deadlines)
	}
	for _, lengthMs := range action.Unused {
		delete(m.deadlines, lengthMs)
	}
	for _, lease := range action.Leases {
		m.deadlines[lease.Length] = lease.Deadline
	}
}

// checkDaemonStatus describes a wrong status of a server, or returns "". It adds the leader of a new term to leaders.
func checkDaemonStatus(node *core.Node, leaders map[clusterTerm]uint64) string {
	state := node.State()
	if state == nil || state.Settings() == nil {
		return ""
	}

	status := node.Status()
	id := status.Identity.ID
	term := clusterTerm{status.Identity.Generation, status.Term}
	if leaders[term] == 0 {
		leaders[term] = status.Leader
	}

	hasLeader := status.Leader != 0
	isGone := state.Revision() > id && state.Node(id) == nil // an id is the index of its admission
	switch {
	case status.Applied != state.Revision(),
		status.Applied > status.Committed,
		status.Quorum != hasLeader,
		status.Leading && status.Leader != id,
		hasLeader && status.Leader != leaders[term],
		isGone && !status.Removed:
		return fmt.Sprintf("has the status %+v at the revision %d, and the term has the leader %d", status, state.Revision(), leaders[term])
	}
	return ""
}
