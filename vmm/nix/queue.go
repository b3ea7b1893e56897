package nix

import (
	"container/list"
	"context"
	"sync"
)

// queue is a semaphore that serves its waiters in order.
type queue struct {
	mu      sync.Mutex
	free    int
	waiting list.List // of chan struct{}
}

func newQueue(locations int) *queue { return &queue{free: locations} }

// acquireSlot waits for a free slot. If it must wait, it calls ahead once with the number of earlier
// waiters.
func (q *queue) acquireSlot(ctx context.Context, ahead func(n int)) error {
	q.mu.Lock()
	if q.free > 0 && q.waiting.Len() == 0 {
		q.free--
		q.mu.Unlock()
		return nil
	}
	turn := make(chan struct{})
	location := q.waiting.PushBack(turn)
	n := q.waiting.Len() - 1
	q.mu.Unlock()
	if ahead != nil {
		ahead(n)
	}
	select {
	case <-turn:
		return nil
	case <-ctx.Done():
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	select {
	case <-turn: // the slot was granted as ctx ended, so pass it on
		q.free++
		q.wakeWaiters()
	default:
		q.waiting.Remove(location)
	}
	return context.Cause(ctx)
}

func (q *queue) releaseSlot() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.free++
	q.wakeWaiters()
}

func (q *queue) wakeWaiters() {
	for q.free > 0 && q.waiting.Len() > 0 {
		q.free--
		close(q.waiting.Remove(q.waiting.Front()).(chan struct{}))
	}
}
