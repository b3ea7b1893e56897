package torture

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

// The clients of the API use one label of some stopped VMs as registers. No value is written twice, so a read shows
// which write it follows, and a request that is executed twice brings an old value back.

// Verb is the kind of an Operation.
type Verb string

const (
	Read  Verb = "read"
	Write Verb = "write"
	// Swap is a write with the revision at which the client has read the value Expected.
	Swap Verb = "swap"
	// Backup and Restore are those of the cluster. They apply to all registers.
	Backup  Verb = "backup"
	Restore Verb = "restore"
)

// Outcome is what the client of an Operation has learned.
type Outcome string

const (
	Done     Outcome = "done"
	Conflict Outcome = "conflict" // the cluster has refused a Swap
	Unknown  Outcome = "unknown"  // a write may take effect at any later time, or never
)

// Operation is a call of the API. A read without an answer shows nothing, and is not recorded.
type Operation struct {
	Span
	Client   int
	Verb     Verb
	Register string
	// Value is the value that was read or written. A register begins with the empty one.
	Value    string
	Expected string
	Outcome  Outcome
}

func (op Operation) String() string {
	text := fmt.Sprintf("%s %q", op.Verb, op.Value)
	if op.Verb == Swap {
		text += fmt.Sprintf(" for %q", op.Expected)
	}
	return text + ": " + string(op.Outcome)
}

// register is the state of the sequential model.
type register struct{ value, inBackup string }

// step reports whether an operation can have its outcome in this state, and returns the next state.
func (r register) step(op Operation) (isPossible bool, next register) {
	switch op.Verb {
	case Read:
		return op.Value == r.value, r
	case Write:
		r.value = op.Value
	case Swap:
		if r.value != op.Expected {
			return op.Outcome != Done, r
		}
		r.value = op.Value
		return op.Outcome != Conflict, r
	case Backup:
		r.inBackup = r.value
	case Restore:
		r.value = r.inBackup
	}
	return true, r
}

var registerModel = porcupine.Model{
	Init: func() any { return register{} },
	Step: func(state, input, _ any) (bool, any) { return state.(register).step(input.(Operation)) },
}

// searchTimeout limits porcupine's search in the history of one register.
const searchTimeout = 5 * time.Minute

// judgeHistory requires that each operation appears to take effect at one instant between its call and its return.
func judgeHistory(history []Operation) Verdict {
	verdict := Verdict{Judge: HistoryJudge, Phrase: "history linearizable"}
	byRegister := splitByRegister(history)
	for _, name := range slices.Sorted(maps.Keys(byRegister)) {
		ops := forPorcupine(byRegister[name])
		switch porcupine.CheckOperationsTimeout(registerModel, ops, searchTimeout) {
		case porcupine.Illegal:
			verdict.Phrase = "HISTORY NOT LINEARIZABLE"
			verdict.addViolation("the history of %s has no legal order near:%s", name, describeDeadEnd(ops))
		case porcupine.Unknown:
			verdict.Phrase = "HISTORY UNDECIDED"
			verdict.addViolation("porcupine has found no legal order for %s within %v", name, searchTimeout)
		}
	}

	hasWritten := func(op Operation) bool { return op.Verb == Write && op.Outcome == Done }
	if !slices.ContainsFunc(history, hasWritten) {
		verdict.Phrase = "NO HISTORY"
		verdict.addViolation("the API has confirmed no write, so the run proves nothing")
	}
	return verdict
}

// splitByRegister gives each register its own operations, and those of the whole cluster.
func splitByRegister(history []Operation) map[string][]Operation {
	byRegister := map[string][]Operation{}
	for _, op := range history {
		byRegister[op.Register] = append(byRegister[op.Register], op)
	}

	ofCluster := byRegister[""]
	delete(byRegister, "")
	for name := range byRegister {
		byRegister[name] = append(byRegister[name], ofCluster...)
	}
	return byRegister
}

// forPorcupine leaves a write with an unknown outcome open until a read has returned its value. Each open write
// doubles the orders that porcupine may have to try.
func forPorcupine(history []Operation) (ops []porcupine.Operation) {
	firstRead := map[string]time.Duration{}
	for _, op := range history {
		if at, isKnown := firstRead[op.Value]; op.Verb == Read && (!isKnown || op.To < at) {
			firstRead[op.Value] = op.To
		}
	}

	for _, op := range history {
		end := op.To
		if op.Outcome == Unknown {
			end = math.MaxInt64
			if at, wasRead := firstRead[op.Value]; wasRead {
				end = max(at, op.From)
			}
		}
		ops = append(ops, porcupine.Operation{ClientId: op.Client, Input: op, Call: int64(op.From), Return: int64(end)})
	}
	return ops
}

// describeDeadEnd lists the end of the longest legal order, and the first operation that can't follow it.
func describeDeadEnd(ops []porcupine.Operation) string {
	const context = 8

	_, info := porcupine.CheckOperationsVerbose(registerModel, ops, searchTimeout)
	var longest []int
	for _, order := range slices.Concat(info.PartialLinearizations()...) {
		if len(order) > len(longest) {
			longest = order
		}
	}

	isOrdered := map[int]bool{}
	for _, i := range longest {
		isOrdered[i] = true
	}
	stuck := -1
	for i, op := range ops {
		if !isOrdered[i] && (stuck < 0 || op.Return < ops[stuck].Return) {
			stuck = i
		}
	}

	var text strings.Builder
	for _, i := range append(longest[max(0, len(longest)-context):], stuck) {
		op := ops[i].Input.(Operation)
		fmt.Fprintf(&text, "\n  %.3f s to %.3f s, client %d: %v", op.From.Seconds(), op.To.Seconds(), op.Client, op)
	}
	return text.String() + "  <- impossible"
}
