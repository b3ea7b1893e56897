package check

import (
	"cmp"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
)

// checkConditions checks that a conditional change was rejected exactly if the VM had changed since
// the read.
func (w *env) checkConditions() {
	type change struct {
		at  uint64
		uid string // empty: unknown
	}
	changes := map[string][]change{}
	for _, op := range w.clients.History {
		if op.Verb.IsRead() {
			continue
		}
		switch at := w.requests.executed[op.Key]; {
		case op.Verb == client.Explore: // its name is that of the command
			name := cmp.Or(op.VM.GetName(), op.Command.GetCreateVm().GetName(), op.Command.GetDeleteVm().GetName())
			if at != 0 && op.Error == nil {
				changes[name] = append(changes[name], change{at: at})
			}
		case op.Unknown || op.Return == 0:
			if at != 0 {
				changes[op.Name] = append(changes[op.Name], change{at: at})
			}
		case op.Error == nil && op.VM != nil && op.VM.Revision == op.Revision:
			changes[op.Name] = append(changes[op.Name], change{op.Revision, op.VM.Uid})
		}
	}
	for _, op := range w.clients.History {
		c := op.Condition
		if c.UID == "" || op.Unknown || op.Return == 0 {
			continue
		}
		w.checks["conditions"]++
		certainly := false
		perhaps := false
		for _, other := range changes[op.Name] {
			between := other.at > c.Revision && other.at < op.Revision
			certainly = certainly || between && other.uid == c.UID
			perhaps = perhaps || between
		}
		switch refused := op.Error.GetCode() == logv1.ErrorCode_ERROR_CODE_CONFLICT; {
		case refused && !perhaps:
			w.FailRun("a condition is checked", "%v: it was read at %d, and was not changed since", op, c.Revision)
		case op.Error == nil && (certainly || op.VM.GetUid() != c.UID):
			w.FailRun("a condition is checked", "%v: it was read as %s at %d, and was changed since", op, c.UID, c.Revision)
		}
	}
}

// checkLabels checks that each VM ends with the labels of its newest acknowledged change.
func (w *env) checkLabels(v *cluster.State) {
	newest := map[string]*client.Operation{} // by uid
	unanswered := map[string]uint64{}        // the newest change by name whose answer was lost
	for _, op := range w.clients.History {
		if op.Condition.Label == "" {
			continue
		}
		if op.Unknown || op.Return == 0 {
			unanswered[op.Name] = max(unanswered[op.Name], w.requests.executed[op.Key])
			continue
		}
		if old := newest[op.VM.GetUid()]; op.Error == nil && (old == nil || old.Revision < op.Revision) {
			newest[op.VM.GetUid()] = op
		}
	}
	v.VMs("", func(vm *logv1.VM) bool {
		if op := newest[vm.Uid]; op != nil && unanswered[op.Name] < op.Revision {
			w.checks["conditions"]++
			labels, annotations := op.Condition.ExpectedTags()
			for _, name := range []string{client.ConditionLabel, client.OddLabel} {
				want := labels[name]
				if is := vm.GetTags().GetLabels()[name]; is != want {
					w.FailRun("acknowledged is never lost", "%v: the label %s should be %q, and is %q", op, name, want, is)
				}
				is := vm.GetTags().GetAnnotations()[name]
				if want := annotations[name]; is != want {
					w.FailRun("acknowledged is never lost", "%v: the annotation %s should be %q, and is %q", op, name, want, is)
				}
			}
		}
		return true
	})
}
