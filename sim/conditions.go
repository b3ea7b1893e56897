package sim

import (
	"fmt"
	"math/rand/v2"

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
	if vm == nil || r.IntN(100) >= c.mix.Careful {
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
