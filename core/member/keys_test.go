package member

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestEvictKeepsUnfinishedEvictions(t *testing.T) {
	old := &logv1.Authority{Evictions: []*logv1.Eviction{{Name: "a", KeysReplaced: true}, {Name: "b"}}}
	got := Evict(old, &logv1.Node{Name: "c"}, 7, 1).Evictions
	if len(got) != 2 || got[0].Name != "b" || got[1].Name != "c" {
		t.Errorf("the evictions are %v", got)
	}
}
