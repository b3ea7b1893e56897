package clock

import (
	"cmp"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

func TestQueueIsInOrder(t *testing.T) {
	type event struct{ at, n int64 }
	rapid.Check(t, func(t *rapid.T) {
		var q Queue[event]
		var want []event
		for n := range rapid.Int64Range(1, 300).Draw(t, "n") {
			if len(want) > 0 && rapid.IntRange(0, 2).Draw(t, "pop") == 0 {
				slices.SortStableFunc(want, func(a, b event) int { return cmp.Compare(a.at, b.at) })
				if got := q.Pop(); got != want[0] {
					t.Fatalf("got %v, want %v", got, want[0])
				}
				want = want[1:]
				continue
			}
			e := event{rapid.Int64Range(0, 20).Draw(t, "at"), n}
			q.Push(e.at, e)
			want = append(want, e)
		}
	})
}
