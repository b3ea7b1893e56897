package chance

import (
	"testing"
)

func TestStreamsDoNotDisturbEachOther(t *testing.T) {
	a := Stream(7, "a")
	b := Stream(7, "a")
	other := Stream(7, "b")
	same := 0
	for range 100 {
		x := a.Uint64()
		if x != b.Uint64() {
			t.Fatal("one name gives two streams")
		}
		if x == other.Uint64() {
			same++
		}
	}
	if same > 0 {
		t.Fatal("two names give one stream")
	}
}
