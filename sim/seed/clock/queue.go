package clock

import (
	"cmp"
	"slices"
)

// Queue has future events in the order of their times. Events of one time keep the order in which they were pushed.
// The zero value is empty.
type Queue[E any] struct {
	heap   []timed[E] // the children of i begin at arity*i + 1
	pushed uint64
}

// arity is the number of children of an element in the heap.
const arity = 4

type timed[E any] struct {
	at    int64
	seq   uint64 // the order among the events of one time
	event E
}

func (e *timed[E]) before(other *timed[E]) bool {
	if e.at != other.at {
		return e.at < other.at
	}
	return e.seq < other.seq
}

// Pushed returns the number of events that were ever added.
func (q *Queue[E]) Pushed() uint64 { return q.pushed }

// IsDue reports whether an event has a time of at most end.
func (q *Queue[E]) IsDue(end int64) bool { return len(q.heap) > 0 && q.heap[0].at <= end }

// Push adds an event.
func (q *Queue[E]) Push(at int64, event E) {
	q.pushed++
	added := timed[E]{at: at, seq: q.pushed, event: event}
	q.heap = append(q.heap, added)

	// Later ancestors move down, until the gap is at the place of the new event.
	gap := len(q.heap) - 1
	for gap > 0 {
		parent := (gap - 1) / arity
		if !added.before(&q.heap[parent]) {
			break
		}
		q.heap[gap] = q.heap[parent]
		gap = parent
	}
	q.heap[gap] = added
}

// Pop removes the first event, and returns it. The queue must not be empty.
func (q *Queue[E]) Pop() E {
	first := q.heap[0].event

	size := len(q.heap) - 1
	last := q.heap[size]
	q.heap[size] = timed[E]{} // for the garbage collector
	q.heap = q.heap[:size]
	if size == 0 {
		return first
	}

	// The root is now a gap. Earlier children move up, until the gap is at the place of the last event.
	gap := 0
	for arity*gap+1 < size {
		child := q.earliestChild(gap)
		if !q.heap[child].before(&last) {
			break
		}
		q.heap[gap] = q.heap[child]
		gap = child
	}
	q.heap[gap] = last
	return first
}

// earliestChild returns the index of the earliest child of an element, which must have one.
func (q *Queue[E]) earliestChild(parent int) int {
	earliest := arity*parent + 1
	end := min(earliest+arity, len(q.heap))
	for i := earliest + 1; i < end; i++ {
		if q.heap[i].before(&q.heap[earliest]) {
			earliest = i
		}
	}
	return earliest
}

// Reschedule gives each event the time that newTime returns for it. newTime may change the event.
func (q *Queue[E]) Reschedule(newTime func(*E) int64) {
	for i := range q.heap {
		q.heap[i].at = newTime(&q.heap[i].event)
	}
	slices.SortFunc(q.heap, func(a, b timed[E]) int { // a sorted slice is a heap
		return cmp.Or(cmp.Compare(a.at, b.at), cmp.Compare(a.seq, b.seq))
	})
}
