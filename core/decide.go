package core

import (
	"fmt"
	"slices"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/mark"
)

// Only the leader executes commands. The log carries their results, which all servers install:
//
//	queue ──► cluster.Batch decides on a fork ──► Raft ──► State.Install ──► answers, Grants, watches
//
// Invariant: each Decision is installed on the state from which it was decided. So the leader decides only while it has
// installed its whole log, including an entry of its own term, and proposes the batch in one call. Nothing else appends.
// Suppose that n1 has installed entry 7, proposes 8 to 10, and is deposed. Raft keeps a prefix of these entries, perhaps
// only 8, and that follows 7 on each server. The new leader decides nothing until it has installed them.
//
// The fork is dropped with its batch, so nothing uncommitted is visible, and a lost proposal needs no undoing.
// Commands that arrive during a commit share the next batch, with its messages and disk writes.

// maxQueuedBytes limits the requests that wait for the leader. Their servers repeat a dropped one.
const maxQueuedBytes = 64 << 20

// queue has the work that waits for the next batch, in the order in which the batch takes it.
type queue struct {
	isConfigDue bool         // a change of the voters may be due
	bugs        []*logv1.Bug // of the leader's own trials
	own         []*logv1.Command
	reporters   []*hostView // with a heartbeat in hostView.unreported
	requests    []*logv1.Command

	requestBytes int

	// unapplied has the commands that are queued, or in the batch under way.
	unapplied map[commandIdentity]struct{}
	// The batch under way has these commands, and ends at this index.
	proposed      []commandIdentity
	proposedUntil uint64
}

// commandIdentity is the same for all repetitions of a command.
type commandIdentity struct {
	principal, name string
	node            uint64
	isOtherKind     bool
}

func identifyCommand(cmd *logv1.Command) commandIdentity {
	if cmd.RequestId != "" {
		return commandIdentity{principal: cmd.Principal, name: cmd.RequestId}
	}

	id := commandIdentity{name: fmt.Sprintf("%T", cmd.Op)}
	switch op := cmd.Op.(type) {
	case *logv1.Command_Place:
		id.isOtherKind = op.Place.Replan
	case *logv1.Command_Fence:
		id.node = op.Fence.NodeId
		id.isOtherKind = op.Fence.Off
	case *logv1.Command_Suspect: // a response of the host must not be lost, because it ends a confirmation that the host is off
		id.node = op.Suspect.NodeId
		id.isOtherKind = op.Suspect.Suspect && !op.Suspect.Lapsed
	case *logv1.Command_HostBoot:
		id.node = op.HostBoot.NodeId
	case *logv1.Command_RecordDuplicateNode:
		id.node = op.RecordDuplicateNode.NodeId
	case *logv1.Command_SetAddress:
		id.node = op.SetAddress.NodeId
	case *logv1.Command_Absence:
		id.node = op.Absence.NodeId
		id.isOtherKind = op.Absence.Absent
	case *logv1.Command_MaxClusterVersion:
		id.node = op.MaxClusterVersion.NodeId
	case *logv1.Command_Switchover:
		id.principal = op.Switchover.Name
	case *logv1.Command_CancelMigration:
		id.principal = op.CancelMigration.Name
	}
	return id
}

// propose queues a command of the leader itself, unless an earlier try of it is still under way. So there are only a few
// for each node. The caller must repeat a command that has no effect.
func (l *leader) propose(cmd *logv1.Command) {
	l.counts.Proposed++
	if l.queue.admit(cmd) {
		l.queue.own = append(l.queue.own, l.withTimes(cmd))
	}
}

// withdraw removes a command of the leader whose reason has ended while it waited in the queue.
func (q *queue) withdraw(cmd *logv1.Command) {
	id := identifyCommand(cmd)
	if _, isUnderWay := q.unapplied[id]; !isUnderWay { // each heartbeat comes here, and the queue may be long
		return
	}

	if i := slices.IndexFunc(q.own, func(queued *logv1.Command) bool { return identifyCommand(queued) == id }); i >= 0 {
		q.own = slices.Delete(q.own, i, i+1)
		delete(q.unapplied, id)
	}
}

// queueRequest queues the command of a client. Each has an entry of its own, because its index is the revision, and a part of the uid.
func (l *leader) queueRequest(cmd *logv1.Command) {
	q := &l.queue
	if q.requestBytes >= maxQueuedBytes {
		l.counts.Proposed++
		l.counts.Dropped++
		return
	}

	// Servers repeat each open request. With an entry for each repetition, a leader that is behind would fall further behind.
	if !q.admit(cmd) {
		mark.Reach("requests: a repetition arrives before the first entry is applied")
		return
	}

	cmd = l.withTimes(cmd)
	l.counts.Proposed++
	q.requests = append(q.requests, cmd)
	q.requestBytes += proto.Size(cmd)
}

// admit notes that a command is under way, and reports whether it was not before.
func (q *queue) admit(cmd *logv1.Command) bool {
	id := identifyCommand(cmd)
	_, isRepeated := q.unapplied[id]
	q.unapplied[id] = struct{}{}
	return !isRepeated
}

// queueReport keeps the newest heartbeat of a host for the next batch. A heartbeat repeats all that the state
// lacks, so it replaces an earlier one. Only then is it compared with the state, which has all earlier reports by then.
func (l *leader) queueReport(view *hostView, heartbeat *logv1.Heartbeat) {
	earlier := view.unreported
	if earlier == nil {
		l.queue.reporters = append(l.queue.reporters, view)
	}

	if earlier.GetFacts() != nil && heartbeat.Facts == nil && earlier.Epoch == heartbeat.Epoch {
		heartbeat = logv1.Shallow(heartbeat)
		heartbeat.Facts = earlier.Facts
		heartbeat.Network = earlier.Network
	}
	view.unreported = heartbeat
}

// try runs work that shares code with the decisions, and reports whether it has completed. A panic would end each
// leader in turn, so it is recorded like that of a decision. work must not change the state, and must be safe to stop at any point.
func (l *leader) try(name string, work func()) bool {
	const maxQueuedBugs = 16 // a further one recurs

	bug := cluster.Catch(name, work)
	if bug != nil && len(l.queue.bugs) < maxQueuedBugs {
		l.queue.bugs = append(l.queue.bugs, bug)
	}
	return bug == nil
}

// mayDecide reports whether the state has the whole log, and Raft would append a proposal in this term.
func (l *leader) mayDecide() bool {
	hasWholeLog := l.state.Meta().AppliedTerm == l.term && l.state.Revision() >= l.queue.proposedUntil
	if !hasWholeLog {
		return false
	}

	// Raft may have stepped down, or even have won a later term, before its next Ready reports that.
	status := l.raft.BasicStatus()
	return status.Lead == l.id.ID && status.GetTerm() == l.term && status.LeadTransferee == 0
}

// decideQueued decides the next batch, if one is due, and proposes it.
func (l *leader) decideQueued() {
	q := &l.queue
	isEmpty := !q.isConfigDue && len(q.bugs)+len(q.own)+len(q.reporters)+len(q.requests) == 0
	if isEmpty || !l.mayDecide() {
		return
	}
	p := proposal{batch: l.state.NewBatch(l.cfg.Variant)}

	// Raft accepts one change of the voters at a time, and the choice needs the newest state.
	if q.isConfigDue {
		q.isConfigDue = false
		l.reconcileConfig(&p)
		if !l.mayDecide() { // this leader hands over
			return
		}
	}

	if len(q.bugs) > 0 {
		p.add(p.batch.RecordBugs(l.withTimes(&logv1.Command{}), q.bugs...))
		q.bugs = nil
	}

	// A fence must not wait behind a flood of requests. Each list has its own share of the batch, so none starves.
	q.own = takeShare(&p, l.batchBytes, q.own, func(cmd *logv1.Command) { l.decide(&p, cmd) })
	q.reporters = takeShare(&p, l.batchBytes, q.reporters, func(view *hostView) { l.decideReport(&p, view) })
	q.requests = takeShare(&p, l.batchBytes, q.requests, func(cmd *logv1.Command) {
		q.requestBytes -= proto.Size(cmd)
		l.decide(&p, cmd)
	})

	// Raft drops a proposal only if this leader has left the configuration. The next leader gets the commands again.
	if len(p.entries) > 0 {
		err := l.raft.Step(&raftpb.Message{Type: raftpb.MsgProp.Enum(), From: new(l.id.ID), Entries: p.entries})
		if err == nil {
			q.proposedUntil = l.state.Revision() + uint64(len(p.entries))
			return
		}
		l.counts.Dropped += uint64(len(p.entries))
	}
	q.endBatch()
}

// proposal is a batch with its entries.
type proposal struct {
	batch   *cluster.Batch
	entries []*raftpb.Entry
	bytes   int
}

// add appends an entry for an encoded Decision, which may be nil.
func (p *proposal) add(decision []byte) {
	if decision != nil {
		p.entries = append(p.entries, &raftpb.Entry{Data: decision})
		p.bytes += len(decision)
	}
}

// takeShare decides the first items of a list until the proposal has grown by share bytes, and returns the others.
func takeShare[T any](p *proposal, share int, list []T, decide func(T)) []T {
	limit := p.bytes + share
	for len(list) > 0 && p.bytes < limit {
		decide(list[0])
		list = list[1:]
	}
	if len(list) == 0 {
		return nil // releases the items
	}
	return list
}

func (l *leader) decide(p *proposal, cmd *logv1.Command) {
	l.queue.proposed = append(l.queue.proposed, identifyCommand(cmd))
	p.add(p.batch.Decide(cmd))
}

// endBatch accepts repetitions of the commands in the batch under way again.
func (q *queue) endBatch() {
	for _, id := range q.proposed {
		delete(q.unapplied, id)
	}
	q.proposed = nil
}

// withTimes returns a shallow copy of cmd with the present times. The RPC handler may still be reading the original.
func (l *leader) withTimes(cmd *logv1.Command) *logv1.Command {
	stamped := logv1.Shallow(cmd)
	stamped.LoggedTime = l.loggedTime()
	stamped.WallTime = l.now.Wall
	return stamped
}

// DecodeEntry returns the Decision of an entry, and its change of the Raft configuration if it has one.
// Both are nil for Raft's own entries, and for a Decision that was made for another position in the log.
func DecodeEntry(e *raftpb.Entry) (*logv1.Decision, *raftpb.ConfChangeV2, error) {
	data := e.GetData()

	var confChange *raftpb.ConfChangeV2
	if e.GetType() == raftpb.EntryConfChangeV2 {
		confChange = &raftpb.ConfChangeV2{}
		if err := proto.Unmarshal(data, confChange); err != nil {
			return nil, nil, fmt.Errorf("core: decode entry %d: %w", e.GetIndex(), err)
		}
		data = confChange.Context
	}

	decision := &logv1.Decision{}
	if err := proto.Unmarshal(data, decision); err != nil {
		return nil, nil, fmt.Errorf("core: decode entry %d: %w", e.GetIndex(), err)
	}
	if decision.Index != e.GetIndex() || decision.Term != e.GetTerm() {
		return nil, nil, nil
	}
	return decision, confChange, nil
}
