package check

import (
	"cmp"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
)

// vmChangeAt is an executed request that has changed a VM, or may have.
type vmChangeAt struct {
	revision uint64
	uid      string // empty: unknown
}

// checkConditions checks that a conditional change was rejected exactly if the VM had changed since
// the read.
func (w *env) checkConditions() {
	changes := w.changesByName()
	for _, op := range w.clients.History {
		read := op.Condition
		if read.UID == "" || isUnanswered(op) {
			continue
		}
		w.checks["conditions"]++

		var mayHaveChanged, hasChanged bool
		for _, change := range changes[op.Name] {
			if read.Revision < change.revision && change.revision < op.Revision {
				mayHaveChanged = true
				hasChanged = hasChanged || change.uid == read.UID
			}
		}

		isRefused := op.Error.GetCode() == logv1.ErrorCode_ERROR_CODE_CONFLICT
		isAnotherVM := op.VM.GetUid() != read.UID
		switch {
		case isRefused && !mayHaveChanged:
			w.FailRun("a condition is checked", "%v: it was read at %d, and was not changed since", op, read.Revision)
		case op.Error == nil && (hasChanged || isAnotherVM):
			w.FailRun("a condition is checked", "%v: it was read as %s at %d, and was changed since", op, read.UID, read.Revision)
		}
	}
}

// changesByName returns the changes that the clients have made, by the name of the VM.
func (w *env) changesByName() map[string][]vmChangeAt {
	changes := map[string][]vmChangeAt{}
	for _, op := range w.clients.History {
		if op.Verb.IsRead() {
			continue
		}

		executedAt := w.requests.executed[op.Key]
		switch {
		case op.Verb == client.Explore: // the operation is named after its command, not after a VM
			name := cmp.Or(op.VM.GetName(), op.Command.GetCreateVm().GetName(), op.Command.GetDeleteVm().GetName())
			if executedAt != 0 && op.Error == nil {
				changes[name] = append(changes[name], vmChangeAt{revision: executedAt})
			}
		case isUnanswered(op):
			if executedAt != 0 {
				changes[op.Name] = append(changes[op.Name], vmChangeAt{revision: executedAt})
			}
		case op.Error == nil && op.VM != nil && op.VM.Revision == op.Revision:
			changes[op.Name] = append(changes[op.Name], vmChangeAt{revision: op.Revision, uid: op.VM.Uid})
		}
	}
	return changes
}

// checkLabels checks that each VM ends with the labels of its newest acknowledged change.
func (w *env) checkLabels(state *cluster.State) {
	acknowledged := map[string]*client.Operation{} // the newest change, by uid
	unanswered := map[string]uint64{}              // the index of the newest change whose answer was lost, by name
	for _, op := range w.clients.History {
		if op.Condition.Label == "" {
			continue
		}
		if isUnanswered(op) {
			unanswered[op.Name] = max(unanswered[op.Name], w.requests.executed[op.Key])
			continue
		}

		previous := acknowledged[op.VM.GetUid()]
		isNewer := previous == nil || previous.Revision < op.Revision
		if op.Error == nil && isNewer {
			acknowledged[op.VM.GetUid()] = op
		}
	}

	state.VMs("", func(vm *logv1.VM) bool {
		if op := acknowledged[vm.Uid]; op != nil && unanswered[op.Name] < op.Revision {
			w.checkTagsOf(vm, op)
		}
		return true
	})
}

// checkTagsOf checks that a VM has the labels and annotations that an operation has set.
func (w *env) checkTagsOf(vm *logv1.VM, op *client.Operation) {
	w.checks["conditions"]++
	labels, annotations := op.Condition.ExpectedTags()
	for _, name := range []string{client.ConditionLabel, client.OddLabel} {
		if got := vm.GetTags().GetLabels()[name]; got != labels[name] {
			w.FailRun(neverLost, "%v: the label %s should be %q, and is %q", op, name, labels[name], got)
		}
		if got := vm.GetTags().GetAnnotations()[name]; got != annotations[name] {
			w.FailRun(neverLost, "%v: the annotation %s should be %q, and is %q", op, name, annotations[name], got)
		}
	}
}
