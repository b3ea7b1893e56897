package executor

import (
	"context"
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

// call runs f in the queue and returns its error, or returns errClosed if the queue is closed. If ctx ends first, f may
// still run later. So the caller may read the variables that f sets only if the result is nil.
func (q *queue) call(ctx context.Context, errClosed error, f func() error) error {
	result := make(chan error, 1)
	isQueued := q.push(func() { result <- f() })
	if !isQueued {
		return errClosed
	}

	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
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
		f := q.pop()
		if f == nil {
			return
		}
		f()
	}
}

// pop waits for the next function. The result is nil once the queue is closed.
func (q *queue) pop() func() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.todo) == 0 && !q.closed {
		q.wake.Wait()
	}
	if q.closed {
		return nil
	}

	f := q.todo[0]
	q.todo[0] = nil // lets the garbage collector free it
	q.todo = q.todo[1:]
	return f
}
