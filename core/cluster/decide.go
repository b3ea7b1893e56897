package cluster

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/mark"
)

// maxDecisionBytes limits an encoded Decision. An entry that fits into no message between servers would block the log.
const maxDecisionBytes = 48 << 20

// A Batch turns commands into the next entries of the log. It works on two forks, and leaves its state unchanged:
//
//	command ──► Apply on the first fork ──► encode ──► decode, Install on the second fork ──► invariants
//
// The second fork does what each server will do with the entry. So a Decision that can't be installed fails
// here, once, and not on each server at each replay of the log.
type Batch struct {
	variant *Variant

	// The forks are equal to base with the accepted decisions. They are nil until they are needed, and after a failure.
	base                *State
	accepted            []*logv1.Decision
	deciding, installed *State
}

// Variant makes a leader decide as another build of Blixard would. Only the simulator and tests have one.
type Variant struct {
	// AvoidedHosts are the last resort of each placement.
	AvoidedHosts []uint64
	// BeforeWrite, if set, is called before a decision stores a record. It may panic.
	BeforeWrite func(key string)
	// BeforeGrant, if set, is called when a Grant has its desired state. It may panic.
	BeforeGrant func()
	// AfterInstall, if set, gets both forks after each accepted decision. They are valid only during the call.
	AfterInstall func(decision *logv1.Decision, decided, installed *State)
}

// NewBatch begins the entries that follow the state's last one, in the same term. The state must have the whole
// log, and must not change while the batch is in use. variant is nil in production.
func (s *State) NewBatch(variant *Variant) *Batch { return &Batch{base: s, variant: variant} }

// Decide returns the encoded Decision for a command, which must become the next entry. It doesn't panic.
//
// If a task of the cluster fails, the command is decided again with that task set aside. If the operation itself
// fails, the Decision only records the bug, and refuses the request. The result is nil if there is nothing to log.
func (b *Batch) Decide(cmd *logv1.Command) []byte {
	var bugs []*logv1.Bug

	// Each round repeats the work, so their number is limited.
	const maxRounds = 32
	for range min(maxRounds, b.base.retention.PerEntry) {
		encoded, bug := b.try(cmd, func(tx *tx) {
			tx.recordBugs(bugs)
			tx.applyCommand()
		})
		if bug == nil {
			return encoded
		}

		bugs = append(bugs, bug)
		if !bug.SetAside {
			return b.RecordBugs(cmd, bugs...)
		}
		mark.Reach("decisions: a command is decided again without a failed task")
	}

	// The command itself has not failed, so it gets no answer. Its repetition skips these tasks, and gets further.
	return b.RecordBugs(&logv1.Command{LoggedTime: cmd.LoggedTime, WallTime: cmd.WallTime}, bugs...)
}

// RecordBugs returns the encoded Decision that records bugs in place of a command, or nil if the state has them already.
// The command has at least the times of the entry.
//
// The refusal of a request is a stored answer like any other. Otherwise a late duplicate could be executed
// by a repaired leader, after the client has learned that its request has failed.
func (b *Batch) RecordBugs(cmd *logv1.Command, bugs ...*logv1.Bug) []byte {
	b.ensureForks()
	isNew := func(bug *logv1.Bug) bool { return !b.installed.hasBug(bug) }
	if cmd.RequestId == "" && !slices.ContainsFunc(bugs, isNew) {
		return nil
	}

	// If even this fails, the client gets no answer, and so can't rely on a refusal.
	encoded, _ := b.try(cmd, func(tx *tx) {
		tx.recordBugs(bugs)
		if cmd.RequestId == "" || tx.Answer(cmd) != nil {
			return
		}

		// An earlier try of the request may have been executed, and only this check can tell.
		refusal := tx.checkRequestID()
		if refusal == nil {
			mark.Reach("decisions: a request is refused because of a bug")
			refusal = refuse(logv1.ErrorCode_ERROR_CODE_INTERNAL, text.RequestHitBug, bugs[len(bugs)-1].Cause)
		}
		refusal.Revision = tx.index
		tx.rememberAnswer(cmd, refusal)
	})
	return encoded
}

// Reconfigure returns the encoded Decision for a change of the Raft configuration, or else the bug that has
// prevented it. times has the times of the entry.
func (b *Batch) Reconfigure(voters, learners []uint64, times *logv1.Command) ([]byte, *logv1.Bug) {
	return b.try(times, func(tx *tx) { tx.reconfigure(voters, learners) })
}

// try makes one decision, and returns either its encoding or the reason why it was discarded.
func (b *Batch) try(cmd *logv1.Command, decide func(*tx)) (encoded []byte, bug *logv1.Bug) {
	b.ensureForks()

	var (
		decision  *logv1.Decision
		violation *logv1.Bug
	)
	bug = Catch(operationOf(cmd), func() {
		var changes []Change
		encoded, changes = b.deciding.encodeDecision(b.installed, cmd, decide)
		decision = b.installed.mustInstall(encoded)
		violation = b.installed.findViolation(cmd, changes)
	})
	if bug == nil {
		bug = violation
	}

	// A failure may have left a record or an index half written, so both forks are dropped.
	if bug != nil {
		b.deciding = nil
		b.installed = nil
		return nil, bug
	}

	b.accepted = append(b.accepted, decision)
	if b.variant != nil && b.variant.AfterInstall != nil {
		b.variant.AfterInstall(decision, b.deciding, b.installed)
	}
	return encoded, nil
}

// encodeDecision runs decide as the next entry of a fork, and returns the encoded Decision and its changes. It may panic.
func (s *State) encodeDecision(before *State, cmd *logv1.Command, decide func(*tx)) ([]byte, []Change) {
	tx := s.beginEntry(before, s.Revision()+1, s.meta.AppliedTerm, cmd)
	decide(tx)
	tx.endEntry()
	changes := s.Changes()

	encoded := logv1.Encode(&logv1.Decision{Index: tx.index, Term: tx.term, Command: cmd, Writes: encodeWrites(changes)})
	if len(encoded) > maxDecisionBytes {
		panic(fmt.Sprintf("the decision has %d bytes, and the limit is %d", len(encoded), maxDecisionBytes))
	}
	return encoded, changes
}

// mustInstall does on a fork what each server will do with an encoded Decision, and panics where a server would stop.
func (s *State) mustInstall(encoded []byte) *logv1.Decision {
	decision := &logv1.Decision{}
	if err := proto.Unmarshal(encoded, decision); err != nil {
		panic(err)
	}
	if err := s.Install(decision); err != nil {
		panic(err)
	}
	return decision
}

// ensureForks creates the forks if they are missing.
func (b *Batch) ensureForks() {
	if b.deciding != nil {
		return
	}

	if len(b.accepted) > 0 {
		b.base = b.base.unhashedCopy()
		for _, decision := range b.accepted {
			_ = b.base.Install(decision) // it has succeeded on an equal state
		}
		b.accepted = nil
	}

	b.installed = b.base.unhashedCopy()
	b.deciding = b.base.unhashedCopy()
	b.deciding.trackChanges = true
	b.deciding.variant = b.variant
}

// unhashedCopy returns a private copy that maintains no hash, and so encodes no records.
func (s *State) unhashedCopy() *State {
	copied := s.ReadOnlyCopy()
	copied.hashing = false
	return copied
}

// operationOf returns the name of a command's operation, such as create_vm. Only a change of the voters has none.
func operationOf(cmd *logv1.Command) string {
	message := cmd.ProtoReflect()
	if field := message.WhichOneof(opOfCommand); field != nil {
		return string(field.Name())
	}
	return "reconfigure"
}

var opOfCommand = (&logv1.Command{}).ProtoReflect().Descriptor().Oneofs().ByName("op")
