package client

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestDrainWithoutOptionsNamesItsNode(t *testing.T) {
	op := &Operation{Verb: Drain, Name: "n2"}

	drain, _ := op.clusterMessage().(*logv1.DrainOp)
	if drain.GetName() != "n2" {
		t.Errorf("the command drains %q, want n2", drain.GetName())
	}
}
