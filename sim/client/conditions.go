package client

import (
	"fmt"
	"math/rand/v2"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
)

// Careful clients change only the VM that they have read: their changes have its uid and its
// revision, and leave a label. So the cluster refuses such a change exactly if another user has
// changed the VM in between, and the label of the newest one stays.

// Condition is what a careful client has read, and the label that its change sets.
type Condition struct {
	UID      string
	Revision uint64
	Label    string
}

// The labels that a conditional change sets.
const (
	ConditionLabel = "careful"
	OddLabel       = "odd"
)

// ExpectedTags returns the labels and annotations of a VM after this change. Both contain
// ConditionLabel, and the parity of its value decides which one contains OddLabel.
func (c Condition) ExpectedTags() (labels, annotations map[string]string) {
	labels = map[string]string{ConditionLabel: c.Label}
	annotations = map[string]string{ConditionLabel: c.Label}
	if c.Label[len(c.Label)-1]%2 == 1 {
		labels[OddLabel] = "yes"
	} else {
		annotations[OddLabel] = "no"
	}
	return labels, annotations
}

// tagChange returns a change that leads to ExpectedTags from any earlier state.
func (c Condition) tagChange() *logv1.TagChange {
	t := &logv1.TagChange{}
	t.Labels, t.Annotations = c.ExpectedTags()
	if t.Labels[OddLabel] == "" {
		t.RemoveLabels = []string{OddLabel}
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
	r := rand.New(rand.NewPCG(c.w.Config.Seed+1, chance.Scramble(uint64(c.w.Now)^uint64(c.index)<<56)))
	if vm == nil || r.IntN(100) >= c.workload.Conditional {
		return
	}
	op.Condition = Condition{vm.Uid, vm.Revision, ""}
	cmd.IfUid = vm.Uid
	cmd.IfRevision = vm.Revision
	if op.Verb != Delete {
		op.Condition.Label = fmt.Sprint(r.Uint64())
		cmd.Tags = op.Condition.tagChange()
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
