package runner

import (
	"sync"
)

// queue is an unbounded FIFO of functions, so adding one never blocks.
type queue struct {
	mu     sync.Mutex
	wake   sync.Cond
	todo   []func()
	closed bool
}

func newQueue() *queue {
	q := &queue{}
	q.wake.L = &q.mu
	return q
}

// push adds f, or returns false if the queue is closed.
func (q *queue) push(f func()) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		return false
	}
	q.todo = append(q.todo, f)
	q.wake.Signal()
	return true
}

// close discards the pending functions. runLoop returns after the current one.
func (q *queue) close() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
	q.todo = nil
	q.wake.Signal()
}

// closeIfIdle closes the queue if it is empty, and reports whether it did.
func (q *queue) closeIfIdle() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.todo) > 0 {
		return false
	}
	q.closed = true
	return true
}

// runLoop calls the functions in order until the queue is closed.
func (q *queue) runLoop() {
	for {
		q.mu.Lock()
		for len(q.todo) == 0 && !q.closed {
			q.wake.Wait()
		}
		if q.closed {
			q.mu.Unlock()
			return
		}
		f := q.todo[0]
		q.todo[0] = nil
		q.todo = q.todo[1:]
		q.mu.Unlock()
		f()
	}
}
