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

func newQueue(slots int) *queue { return &queue{free: slots} }

// acquireSlot waits for a free slot. If it must wait, it calls onWait once with the number of earlier
// waiters. onWait may be nil.
func (q *queue) acquireSlot(ctx context.Context, onWait func(ahead int)) error {
	q.mu.Lock()
	if q.free > 0 && q.waiting.Len() == 0 {
		q.free--
		q.mu.Unlock()
		return nil
	}

	ahead := q.waiting.Len()
	turn := make(chan struct{})
	place := q.waiting.PushBack(turn)
	q.mu.Unlock()

	if onWait != nil {
		onWait(ahead)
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
		q.waiting.Remove(place)
	}
	return context.Cause(ctx)
}

func (q *queue) releaseSlot() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.free++
	q.wakeWaiters()
}

// wakeWaiters gives the free slots to the first waiters. The caller holds q.mu.
func (q *queue) wakeWaiters() {
	for q.free > 0 && q.waiting.Len() > 0 {
		q.free--
		turn := q.waiting.Remove(q.waiting.Front()).(chan struct{})
		close(turn)
	}
}
