package cluster

import "testing"

func TestFrozenIndexesIgnoreLaterChanges(t *testing.T) {
	s := New()
	empty := s.ReadOnlyCopy()
	s.idx.VMByUID.Set("1-1", "web")
	frozen := s.ReadOnlyCopy()
	s.idx.VMByUID.Set("1-1", "db")
	if name, _ := frozen.idx.VMByUID.Get("1-1"); name != "web" || empty.idx.VMByUID.Len() != 0 {
		t.Errorf("the frozen indexes are %v and %v", &empty.idx.VMByUID, &frozen.idx.VMByUID)
	}
}
