package sim

import (
	"fmt"
	"math/rand/v2"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Careful clients change only the VM that they have read: their changes have its uid and its
// revision, and leave a label. So the cluster refuses such a change exactly if another user has
// changed the VM in between, and the label of the newest one stays.

// condition is what a careful client has read, and the label that its change sets.
type condition struct {
	uid      string
	revision uint64
	label    string
}

const (
	carefulLabel = "careful"
	oddLabel     = "odd"
)

// expectedTags returns the labels and annotations of a VM after this change. Both contain
// carefulLabel, and the parity of its value decides which one contains oddLabel.
func (c condition) expectedTags() (labels, annotations map[string]string) {
	labels, annotations = map[string]string{carefulLabel: c.label}, map[string]string{carefulLabel: c.label}
	if c.label[len(c.label)-1]%2 == 1 {
		labels[oddLabel] = "yes"
	} else {
		annotations[oddLabel] = "no"
	}
	return labels, annotations
}

// tagChange returns a change that leads to expectedTags from any earlier state.
func (c condition) tagChange() *logv1.TagChange {
	t := &logv1.TagChange{}
	if t.Labels, t.Annotations = c.expectedTags(); t.Labels[oddLabel] == "" {
		t.RemoveLabels = []string{oddLabel}
	} else {
		t.RemoveAnnotations = []string{"*"}
	}
	return t
}

// addCondition adds a condition to some commands, if the client has read the VM.
func (c *client) addCondition(op *Operation, cmd *logv1.Command) {
	vm := c.lastRead[op.Name]
	switch op.Verb {
	case Stop, Restart, Delete, Update:
	default:
		return
	}
	// With this source, all other draws are the same as without a condition.
	r := rand.New(rand.NewPCG(c.w.cfg.Seed+1, mixBits(uint64(c.w.now)^uint64(c.index)<<56)))
	if vm == nil || r.IntN(100) >= c.w.mix.Careful {
		return
	}
	op.condition = condition{vm.Uid, vm.Revision, ""}
	cmd.IfUid, cmd.IfRevision = vm.Uid, vm.Revision
	if op.Verb != Delete {
		op.condition.label = fmt.Sprint(r.Uint64())
		cmd.Tags = op.condition.tagChange()
	}
}

// rememberVM stores the VM of a response, for later conditions.
func (c *client) rememberVM(op *Operation) {
	if op.VM.GetName() == op.Name && !op.Unknown {
		if c.lastRead == nil {
			c.lastRead = map[string]*logv1.VM{}
		}
		c.lastRead[op.Name] = op.VM
	}
}

// judgeConditions checks that a conditional change was rejected exactly if the VM had changed since
// the read.
func judgeConditions(w *World) {
	type change struct {
		at  uint64
		uid string // empty: unknown
	}
	changes := map[string][]change{}
	for _, op := range w.history {
		if op.Verb.isRead() {
			continue
		}
		switch at := w.judges.witness.executed[op.key]; {
		case op.Unknown || op.Return == 0:
			if at != 0 {
				changes[op.Name] = append(changes[op.Name], change{at: at})
			}
		case op.Error == nil && op.VM != nil && op.VM.Revision == op.Revision:
			changes[op.Name] = append(changes[op.Name], change{op.Revision, op.VM.Uid})
		}
	}
	for _, op := range w.history {
		c := op.condition
		if c.uid == "" || op.Unknown || op.Return == 0 {
			continue
		}
		w.judges.judged["conditions"]++
		heard, perhaps := false, false
		for _, other := range changes[op.Name] {
			between := other.at > c.revision && other.at < op.Revision
			heard = heard || between && other.uid == c.uid
			perhaps = perhaps || between
		}
		switch refused := op.Error.GetCode() == logv1.ErrorCode_ERROR_CODE_CONFLICT; {
		case refused && !perhaps:
			w.failRun("a condition is checked", "%v: it was read at %d, and was not changed since", op, c.revision)
		case op.Error == nil && (heard || op.VM.GetUid() != c.uid):
			w.failRun("a condition is checked", "%v: it was read as %s at %d, and was changed since", op, c.uid, c.revision)
		}
	}
}

// judgeLabels checks that each VM ends with the labels of its newest acknowledged change.
func judgeLabels(w *World, v *cluster.State) {
	newest := map[string]*Operation{} // by uid
	unheard := map[string]uint64{}    // the newest change by name whose answer was lost
	for _, op := range w.history {
		if op.condition.label == "" {
			continue
		}
		if op.Unknown || op.Return == 0 {
			unheard[op.Name] = max(unheard[op.Name], w.judges.witness.executed[op.key])
			continue
		}
		if old := newest[op.VM.GetUid()]; op.Error == nil && (old == nil || old.Revision < op.Revision) {
			newest[op.VM.GetUid()] = op
		}
	}
	v.VMs("", func(vm *logv1.VM) bool {
		if op := newest[vm.Uid]; op != nil && unheard[op.Name] < op.Revision {
			w.judges.judged["conditions"]++
			labels, annotations := op.condition.expectedTags()
			for _, name := range []string{carefulLabel, oddLabel} {
				if is, want := vm.GetTags().GetLabels()[name], labels[name]; is != want {
					w.failRun("acknowledged is never lost", "%v: the label %s should be %q, and is %q", op, name, want, is)
				}
				if is, want := vm.GetTags().GetAnnotations()[name], annotations[name]; is != want {
					w.failRun("acknowledged is never lost", "%v: the annotation %s should be %q, and is %q", op, name, want, is)
				}
			}
		}
		return true
	})
}
