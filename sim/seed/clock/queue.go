package clock

import (
	"cmp"
	"slices"
)

// Queue has future events in the order of their times. Events of one time keep the order in which they were pushed.
// The zero value is empty.
type Queue[E any] struct {
	heap   []timed[E] // 4-ary
	pushed uint64
}

type timed[E any] struct {
	at    int64
	seq   uint64
	event E
}

func (e *timed[E]) before(f *timed[E]) bool { return e.at < f.at || e.at == f.at && e.seq < f.seq }

// Pushed returns the number of events that were ever added.
func (q *Queue[E]) Pushed() uint64 { return q.pushed }

// IsDue reports whether an event has a time of at most end.
func (q *Queue[E]) IsDue(end int64) bool { return len(q.heap) > 0 && q.heap[0].at <= end }

// Push adds an event.
func (q *Queue[E]) Push(at int64, event E) {
	q.pushed++
	e := timed[E]{at, q.pushed, event}
	q.heap = append(q.heap, e)
	i := len(q.heap) - 1
	for i > 0 {
		up := (i - 1) / 4
		if !e.before(&q.heap[up]) {
			break
		}
		q.heap[i] = q.heap[up]
		i = up
	}
	q.heap[i] = e
}

// Pop removes the first event, and returns it. The queue must not be empty.
func (q *Queue[E]) Pop() E {
	top := q.heap[0].event
	n := len(q.heap) - 1
	e := q.heap[n]
	q.heap[n] = timed[E]{}
	q.heap = q.heap[:n]
	if n == 0 {
		return top
	}
	i := 0
	for first := 1; first < n; first = 4*i + 1 {
		least := first
		for c := first + 1; c < min(first+4, n); c++ {
			if q.heap[c].before(&q.heap[least]) {
				least = c
			}
		}
		if !q.heap[least].before(&e) {
			break
		}
		q.heap[i] = q.heap[least]
		i = least
	}
	q.heap[i] = e
	return top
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
