package check

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/check/refusals"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// refusalsChecker compares each answer with the prediction of package refusals.
type refusalsChecker struct{}

func (*refusalsChecker) subscribe(w *env) {
	on(w, func(e world.EntryApplied) {
		cmd, resp := w.requestOf(e.Changes)
		if cmd == nil || !core.ClientOp(cmd) {
			return
		}

		w.checks["refusals"]++
		w.countAnswer(w.before, cmd, resp)
		if promise, why := refusals.Check(w.before, cmd, resp.Error); promise != "" {
			w.FailRun(promise, "index %d: %s %s: %v", w.Newest.Index, client.OpName(cmd), why, newest.OpOf(cmd))
		}
	})
}

// A run counts the answers to each operation under its name, after one of these prefixes.
const (
	acceptedPrefix    = "Accepted:"
	unexplainedPrefix = "RefusedWithoutRule:"
)

func (w *env) countAnswer(before newest.Records, cmd *logv1.Command, resp *logv1.Response) {
	if resp.Error == nil {
		w.CountEvent(acceptedPrefix + client.OpName(cmd))
		w.countSwitches(acceptedPrefix, cmd)
		return
	}

	w.CountEvent("Refused" + resp.Error.Reason)
	lacksRight := resp.Error.Code == logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED || resp.Error.Code == logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED
	if lacksRight || refusals.IsForbidden(before, cmd) {
		return
	}

	w.CountEvent(unexplainedPrefix + client.OpName(cmd))
	if resp.Error.Code != logv1.ErrorCode_ERROR_CODE_INVALID { // a switch may have only one valid value
		w.countSwitches(unexplainedPrefix, cmd)
	}
}

// countSwitches counts each boolean of an operation with its value. Offline moves must not hide that no live move is accepted.
func (w *env) countSwitches(prefix string, cmd *logv1.Command) {
	op := newest.OpOf(cmd).ProtoReflect()
	fields := op.Descriptor().Fields()
	for i := range fields.Len() {
		if field := fields.Get(i); field.Kind() == protoreflect.BoolKind {
			w.CountEvent(fmt.Sprintf("%s%s(%s=%v)", prefix, client.OpName(cmd), field.Name(), op.Get(field)))
		}
	}
}

// SometimesAccepted is the promise that NeverAccepted checks.
const SometimesAccepted = "a valid request is accepted"

// runsForAcceptance is the number of runs with an unexplained refusal after which bad luck is no longer plausible.
const runsForAcceptance = 20

// NeverAccepted returns the operations that no run has accepted, although many have sent a request that no rule forbids.
// runs has the number of runs for each name in [world.World.Counts].
func NeverAccepted(runs map[string]int) (operations []string) {
	for name, count := range runs { // any order: the result is sorted
		operation, isRefusal := strings.CutPrefix(name, unexplainedPrefix)
		if isRefusal && count >= runsForAcceptance && runs[acceptedPrefix+operation] == 0 {
			operations = append(operations, operation)
		}
	}
	slices.Sort(operations)
	return operations
}
