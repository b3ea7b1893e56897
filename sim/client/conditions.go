package client

import (
	"fmt"
	"math/rand/v2"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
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
	if lastDigit(c.Label)%2 == 1 {
		labels[OddLabel] = "yes"
	} else {
		annotations[OddLabel] = "no"
	}
	return labels, annotations
}

// tagChange returns a change that leads to ExpectedTags from any earlier state.
func (c Condition) tagChange() *logv1.TagChange {
	change := &logv1.TagChange{}
	change.Labels, change.Annotations = c.ExpectedTags()
	if change.Labels[OddLabel] == "" {
		change.RemoveLabels = []string{OddLabel}
	} else {
		change.RemoveAnnotations = []string{"*"}
	}
	return change
}

// addCondition adds a condition to some commands, if the client has read the VM.
func (c *client) addCondition(op *Operation, cmd *logv1.Command) {
	if !slices.Contains([]Verb{Stop, Restart, Delete, Update}, op.Verb) {
		return
	}
	vm := c.lastRead[op.Name]
	if vm == nil {
		return
	}

	// With this source, all other draws are the same as without a condition.
	r := rand.New(rand.NewPCG(c.w.Config.Seed+1, c.momentSeed()))
	if r.IntN(100) >= c.workload.Conditional {
		return
	}

	op.Condition = Condition{UID: vm.Uid, Revision: vm.Revision}
	cmd.IfUid = vm.Uid
	cmd.IfRevision = vm.Revision
	if op.Verb != Delete {
		op.Condition.Label = fmt.Sprint(r.Uint64())
		cmd.Tags = op.Condition.tagChange()
	}
}

// rememberVM stores the VM of a response, for later conditions.
func (c *client) rememberVM(op *Operation) {
	if op.Unknown || op.VM.GetName() != op.Name {
		return
	}
	if c.lastRead == nil {
		c.lastRead = map[string]*logv1.VM{}
	}
	c.lastRead[op.Name] = op.VM
}
