package sim

import (
	"bytes"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/mutant"
	"go.etcd.io/raft/v3/raftpb"
)

// This file has planted bugs of the simulated environment. Others are in the files of the affected
// parts, and all are guarded by mutant.On. Package sim/mutants lists them, together with the bugs in
// production code.

// mutateOrder returns the machines in map order if MapOrder is planted.
func mutateOrder(list []*Machine) (any []*Machine) {
	if !mutant.On("MapOrder") {
		return list
	}
	set := map[*Machine]bool{}
	for _, m := range list {
		set[m] = true
	}
	for m := range set {
		any = append(any, m)
	}
	return any
}

// Clients and requests.

func (d *Daemon) mutateRequest(in *core.Request) {
	switch {
	case mutant.On("NoDedupe") && in.Command != nil && in.Command.GetAddNode() == nil:
		id := in.Command.RequestId
		in.Command.RequestId = id[:len(id)-12] + fmt.Sprintf("%012x", d.m.w.attempts)
	case mutant.On("StaleRead") && in.Command == nil,
		mutant.On("LeaderReadsLocally") && in.Command == nil && d.node.Status().Leading:
		in.Stale = true
	}
}

// mutateRevision replaces the revision of a request id by the client's wall time if ClockInRequestID
// is planted.
func (c *client) mutateRevision(revision uint64) uint64 {
	if mutant.On("ClockInRequestID") && c.random {
		return uint64(c.clock.wallTime(c.w.now) / int64(time.Millisecond))
	}
	return revision
}

// mutateReply directs a reply to the oldest request of its kind if AnswersByOrder is planted.
func (d *Daemon) mutateReply(r core.Reply) core.Reply {
	if mutant.On("AnswersByOrder") {
		for _, q := range sortedValues(d.waiting) {
			if requestKind(q.in) == replyKind(r) {
				r.ID = q.in.ID
				break
			}
		}
	}
	return r
}

// requestKind returns 0 for a mutation, 1 for a read of one VM, and 2 for a read of the whole state.
func requestKind(in core.Request) int {
	switch {
	case in.Command != nil:
		return 0
	case in.VM != "":
		return 1
	}
	return 2
}

func replyKind(r core.Reply) int {
	switch {
	case r.One != nil:
		return 1
	case r.View != nil:
		return 2
	}
	return 0
}

// The network.

func (w *World) mutateMessage(from, to *Machine, msg *core.Message) {
	if s := msg.Envelope.GetSync(); s != nil {
		w.net.nonces[s.NodeId] = s.Nonce
	}
	if msg.Raft != nil && mutant.On("Misheard") && to.Index == 3 {
		corruptEntries(msg.Raft)
	}
}

// mutateArrival changes a message at its recipient.
func (w *World) mutateArrival(env *logv1.Envelope) {
	if g := env.GetGrant(); mutant.On("LateGrant") && g.GetNonce() != 0 {
		g.Nonce = w.net.nonces[g.NodeId]
	}
}

// mutateSnapshot changes the content of a snapshot, but never its index.
func mutateSnapshot(from *Machine, s *logv1.Snapshot) *logv1.Snapshot {
	if mutant.On("NewerSnapshot") {
		old := slices.IndexFunc(s.Records, isMeta)
		newer := from.daemon.node.View().Encode()
		newer.Records[slices.IndexFunc(newer.Records, isMeta)] = s.Records[old]
		return newer
	}
	if mutant.On("SnapshotMissesTable") {
		s.Records = slices.DeleteFunc(s.Records, func(r *logv1.Record) bool { return r.Key[0] == 'd' })
	}
	return s
}

func isMeta(r *logv1.Record) bool { return string(r.Key) == "m" }

// corruptEntries changes the memory of the VMs that a message's entries create.
func corruptEntries(m *raftpb.Message) {
	m.Entries = slices.Clone(m.Entries)
	for i, e := range m.Entries {
		cmd := &logv1.Command{}
		if proto.Unmarshal(e.Data, cmd) != nil || cmd.GetCreateVm() == nil {
			continue
		}
		cmd.GetCreateVm().Spec.MemoryMib++
		m.Entries[i] = proto.CloneOf(e)
		m.Entries[i].Data = logv1.Encode(cmd)
	}
}

// Disks.

// mutateBatch changes what a node writes.
func (m *Machine) mutateBatch(b core.Batch) core.Batch {
	switch {
	case mutant.On("BatchOutOfOrder"):
		b.Ops = slices.Clone(b.Ops)
		slices.Reverse(b.Ops)
	case mutant.On("RestoreMerges"):
		b.Ops = slices.DeleteFunc(slices.Clone(b.Ops), func(op core.Op) bool { return op.Table == core.State && op.Range })
	case mutant.On("VoteForgotten"):
		b.Ops = slices.Clone(b.Ops)
		for i, op := range b.Ops {
			if hard := hardState(op); hard != nil {
				hard.Vote = nil
				b.Ops[i].Value = logv1.Encode(hard)
			}
		}
	case mutant.On("AppliedBeyondCommit") && !slices.ContainsFunc(b.Ops, func(op core.Op) bool { return op.Table == core.Log }):
		// Raft requires no sync of the hard state without a new entry, vote or term.
		b.Ops = slices.DeleteFunc(slices.Clone(b.Ops), func(op core.Op) bool {
			hard := hardState(op)
			if hard == nil {
				return false
			}
			old := hardState(core.Op{Table: core.Meta, Key: op.Key, Value: m.disk.valueOf(core.Meta, op.Key)})
			return old.GetTerm() == hard.GetTerm() && old.GetVote() == hard.GetVote()
		})
	}
	return b
}

// mutateLoss returns the part of a lost batch that survives a crash. Without a planted bug, that is
// nothing.
func mutateLoss(b core.Batch) core.Batch {
	return core.Batch{Ops: slices.DeleteFunc(slices.Clone(b.Ops), func(op core.Op) bool {
		return !(mutant.On("HardStateFirst") && hardState(op) != nil ||
			mutant.On("AppliedApart") && op.Table == core.State && string(op.Key) == "m")
	})}
}

func hardState(op core.Op) *raftpb.HardState {
	if op.Table != core.Meta || !bytes.Equal(op.Key, []byte("hardstate")) {
		return nil
	}
	hard := &raftpb.HardState{}
	if proto.Unmarshal(op.Value, hard) != nil {
		return nil
	}
	return hard
}

// Hosts.

// mutateFacts doubles the reported memory if BigFacts is planted.
func (w *World) mutateFacts(f *logv1.HostFacts) *logv1.HostFacts {
	if mutant.On("BigFacts") {
		f = proto.CloneOf(f)
		f.Capacity.MemoryMib *= 2
	}
	return f
}

// mutateSeed makes nonces repeat in every boot if GrantAcrossReboot is planted.
func mutateSeed(seed uint64) uint64 {
	if mutant.On("GrantAcrossReboot") {
		return 0
	}
	return seed
}

// Forge submits a command directly to the leader. Stories use it to simulate the late proposal of an
// old leader.
func (w *World) Forge(cmd *logv1.Command) {
	l := w.Leader()
	if l == nil {
		return
	}
	cmd.PayloadHash = logv1.Encode(cmd)
	cmd.RequestId, cmd.Principal = w.operator.requestID(l.daemon.node.State().Revision()), "an old leader"
	l.daemon.acceptRequest(&ask{client: w.operator, server: l, request: core.Request{Command: cmd}})
}
