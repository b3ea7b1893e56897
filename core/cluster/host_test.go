package cluster

import (
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestCordonIsRecordedOnce(t *testing.T) {
	f := newFixture(t, "ant", "bee")
	f.refuse(&logv1.CordonOp{Name: "cat"}, codeNotFound, text.NodeNotFound, "cat")
	cordon := &logv1.CordonOp{Name: "bee", Cordoned: true}
	wantFields(t, f.accept(cordon).GetNode(), fields{"Cordoned": true, "Host.Epoch": 3, "Drain": nil})
	f.wantEvents(event{"NodeCordoned", "", "bee", text.NodeCordoned.With()})
	wantProto(t, f.ignore(cordon).GetNode(), f.NodeByName("bee"))
}
