package world

import (
	"math"
	"testing"
	"time"
)

// A machine that wakes early gets its deferred events first, in their original order.
func TestMoveEventsKeepsOrder(t *testing.T) {
	q := queue{}
	m := &Machine{}
	other := &Machine{}
	for n, at := range []int64{50, 100, 70, 100, 60, 100} {
		q.push(queued{at: at, kind: evObserved, m: m, n: uint64(n)})
		q.push(queued{at: at, kind: evObserved, m: other, n: 90})
	}
	q.push(queued{at: 100, kind: evArrive, m: m, n: 80})
	q.moveEvents(m, 100, 55)
	var got []uint64
	last := int64(0)
	for q.IsDue(math.MaxInt64) {
		e := q.Pop()
		if e.at < last {
			t.Fatalf("an event of %d comes after one of %d", e.at, last)
		}
		if last = e.at; e.m == m {
			got = append(got, e.n)
		}
	}
	want := []uint64{0, 1, 3, 5, 4, 2, 80}
	for i := range want {
		if len(got) != len(want) || got[i] != want[i] {
			t.Fatalf("events come in the order %v, want %v", got, want)
		}
	}
}

// Otherwise a healed machine could see an old inventory after a newer report.
func TestHealingWakesInOrder(t *testing.T) {
	w := newTestWorld(t)
	m := w.Machines[0]
	m.PowerOn()
	if err := w.Bootstrap(); err != nil {
		t.Fatal(err)
	}
	m.AsleepUntil = int64(20 * time.Second)
	w.RunFor(2 * time.Second)
	late := 0
	w.EndFaults("healed")
	for w.queue.IsDue(math.MaxInt64) {
		if e := w.queue.Pop(); e.m == m && e.kind == evTick && e.at > w.Now+int64(time.Second) {
			late++
		}
	}
	if late > 0 {
		t.Errorf("%d ticks that it put off come long after it has woken", late)
	}
}
