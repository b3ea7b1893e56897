package newest

import (
	"slices"
	"testing"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestApplyListsEachChangeOfAnEntry(t *testing.T) {
	first := &logv1.VM{Name: "a", Uid: "1-5", Run: true, Spec: &blixardv1.VMSpec{}}
	second := &logv1.VM{Name: "a", Uid: "1-6"}
	n := &State{VMs: map[string]*logv1.VM{}, Names: map[string]string{}, Waiting: map[string]*logv1.VM{}}
	n.Apply([]cluster.Change{{Index: 5, Key: "v/a", Record: first}})
	if n.Index != 5 || n.VMByUID("1-5") != first || n.Waiting["a"] != first {
		t.Fatalf("after the creation, the state is %+v", n)
	}
	n.Apply([]cluster.Change{{Index: 6, Key: "v/a"}, {Index: 6, Key: "v/a", Record: second}})
	if want := []VMChange{{"a", first, nil}, {"a", nil, second}}; !slices.Equal(n.ChangedVMs, want) {
		t.Errorf("the changes are %v, want %v", n.ChangedVMs, want)
	}
	if n.VMByUID("1-5") != nil || n.VMByUID("1-6") != second || len(n.Waiting) != 0 {
		t.Errorf("after the name was reused, the state is %+v", n)
	}
}
