package network

import "github.com/blixard/blixard/core/sorted"

// runs is a set of numbers, stored as its maximal runs: first -> last. Finding a free number costs O(log n).
type runs struct{ sorted.Map[uint32, uint32] }

// with returns the run that contains n.
func (r *runs) with(n uint32) (first, last uint32, ok bool) {
	r.Descend(n, func(start, end uint32) bool {
		first = start
		last = end
		ok = end >= n
		return false
	})
	return first, last, ok
}

// add inserts the numbers from first to last, which the set must lack.
func (r *runs) add(first, last uint32) {
	if start, _, ok := r.with(first - 1); ok {
		first = start
	}
	if end, ok := r.Delete(last + 1); ok {
		last = end
	}
	r.Set(first, last)
}

// remove deletes the numbers from first to last, which the set must have all or none of.
func (r *runs) remove(first, last uint32) {
	start, end, ok := r.with(first)
	if !ok {
		return
	}
	r.Delete(start)
	if start < first {
		r.Set(start, first-1)
	}
	if last < end {
		r.Set(last+1, end)
	}
}
