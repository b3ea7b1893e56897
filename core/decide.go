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

// # The log
//
// Only the leader executes commands. The log carries their results, so servers of different builds can't disagree, and a
// command that hits a bug fails once, on the leader, and not on each server at each replay.
//
//	request ──► queue ──► cluster.Batch decides on a fork ──► Raft ──► State.Install ──► answers, Grants, watches
//
// A decision is one entry: a command, and the records that it has changed. A batch is the decisions that the leader
// proposes together. One batch is under way at a time, and the commands that arrive meanwhile share the next one, with its
// messages and disk writes. The fork is dropped with its batch, so nothing uncommitted is visible, and a lost proposal
// needs no undoing.
//
// A client that gets no answer repeats its request, to any server, and each server repeats the requests that it has
// forwarded. So a request has an id, REVISION-RANDOM, whose revision is an index of the log that the client has seen. The
// decision stores the answer under that id, even a refusal. When the cluster forgets an answer, it raises the floor of that
// user, which is the lowest revision that an unknown id may have. No clock of a client takes part.
//
// # One case
//
// n1 leads, and has installed entry 7. At 0 s alice sends "create web" with the id 7-a3f… to n2, which forwards it. n1
// decides it as entry 8, with two other commands as 9 and 10, and proposes all three. Only entry 8 reaches n3 before n1
// loses its power. At 2 s n3 is elected. Raft keeps a prefix of the batch, here entry 8, and that follows entry 7 on
// each server, as it did on the fork. n3 decides nothing until it has installed 8 and its own first entry, 9.
//
// n2 forwards the request again to the new leader, and answers alice as soon as it has installed entry 8. n3 decides the
// repetition as entry 10, which finds the stored answer and creates nothing. The two lost commands have left no trace, so
// their repetitions are executed. Ten minutes later, an entry forgets the answer, and raises alice's floor to 8. A duplicate
// that arrives even later has revision 7, so it is refused.
//
// # Invariants
//
//  1. Each decision is installed on the state from which it was decided. So the leader decides only when it has installed
//     its whole log, including an entry of its own term (mayDecide), and nothing else appends a decision. A decision names
//     its index and term, and has no effect elsewhere (DecodeEntry). Asserted by assertInPlace and State.Install.
//  2. Each decision in the log can be installed, and keeps the invariants in cluster/invariants.go. Otherwise the leader
//     discards it, and logs a record of the bug, which raises an alert and fails the simulator. If the cause is in the work
//     for one VM or volume, the rest is decided again (cluster/task.go). Asserted by cluster.Batch, on a second fork.
//  3. The decision that executes a request also stores its answer, and no repetition replaces that answer. Asserted by
//     cluster.requestViolation.
//  4. A request without a stored answer succeeds only if floor <= revision < index of its entry. Forgetting the answer of
//     an executed request raises the floor above its revision, and a restore raises the floor of all users. With 3, a
//     request is executed at most once. Asserted by cluster.executionViolation and cluster.forgettingViolation.
//  5. Servers that have installed the same index have the same records, and a client is answered only from an entry that a
//     quorum has on disk. This spans servers, so only the simulator sees a violation (checkers "states", "durability"
//     and "acknowledged").
//
// # The code
//
// request.go repeats the requests of a server's clients, and this file queues them on the leader. cluster/decide.go makes
// the decisions, cluster/dedupe.go stores the answers, and server.go installs the committed entries. docs/spec/requests.md
// has the rules for clients, and docs/spec/upgrade.md#bugs-in-decisions the effects of a discarded decision.

// maxQueuedBytes limits the requests that wait for the leader. Their servers repeat a dropped one.
const maxQueuedBytes = 64 << 20

// queue has the work that waits for the next batch, in the order in which the batch takes it.
type queue struct {
	isConfigDue bool         // a change of the voters may be due
	replacement *replacement // its server repeats the Hello
	bugs        []*logv1.Bug // found outside of decisions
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
	bug := cluster.Catch(name, work)
	if bug != nil {
		l.queue.addBug(bug)
	}
	return bug == nil
}

// addBug queues the record of a panic or a violated invariant outside of a decision.
func (q *queue) addBug(bug *logv1.Bug) {
	const maxQueuedBugs = 16 // a further one recurs

	if len(q.bugs) < maxQueuedBugs {
		q.bugs = append(q.bugs, bug)
	}
}

// assertInPlace asserts invariant 1 for a committed entry. decision is the result of DecodeEntry.
func (l *leader) assertInPlace(e *raftpb.Entry, decision *logv1.Decision) {
	isRaftsOwn := len(e.GetData()) == 0
	if decision == nil && !isRaftsOwn {
		cause := fmt.Sprintf("entry %d was decided for another position in the log, and has no effect", e.GetIndex())
		l.queue.addBug(&logv1.Bug{Task: "install", Cause: cause})
	}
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
	isEmpty := !q.isConfigDue && q.replacement == nil && len(q.bugs)+len(q.own)+len(q.reporters)+len(q.requests) == 0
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

	// A change of the voters has a batch of its own. A leader that gives up its vote with a longer log than the
	// remaining voters would not vote for them, and they need that vote until they learn of the commit.
	if len(p.entries) == 0 {
		l.decideWork(&p)
	}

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

// decideWork fills an empty proposal from the queue.
func (l *leader) decideWork(p *proposal) {
	q := &l.queue
	if q.replacement != nil {
		l.decideReplacement(p, q.replacement)
		q.replacement = nil
	}

	// If this leader has just been downgraded, the state must record that before a request raises the cluster version.
	l.recordMaxClusterVersion(l.id.ID, l.cfg.MaxClusterVersion)

	if len(q.bugs) > 0 {
		p.add(p.batch.RecordBugs(l.withTimes(&logv1.Command{}), q.bugs...))
		q.bugs = nil
	}

	// A fence must not wait behind a flood of requests. Each list has its own share of the batch, so none starves.
	q.own = takeShare(p, l.batchBytes, q.own, func(cmd *logv1.Command) { l.decide(p, cmd) })
	q.reporters = takeShare(p, l.batchBytes, q.reporters, func(view *hostView) { l.decideReport(p, view) })
	q.requests = takeShare(p, l.batchBytes, q.requests, func(cmd *logv1.Command) {
		q.requestBytes -= proto.Size(cmd)
		l.decide(p, cmd)
	})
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
