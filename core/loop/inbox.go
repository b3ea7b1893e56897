package loop

import (
	"sync"

	"github.com/blixard/blixard/core"
)

// Inbox is the queue of inputs for the loop.
//
// Messages and requests block while the queue is full, which applies back pressure to peers and
// clients. Ticks and the results of the node's own actions (writes, observations of VMs) are always
// accepted. No deadlock is possible, because the loop blocks on nothing except this inbox.
type Inbox struct {
	mu         sync.Mutex
	notEmpty   sync.Cond // also signaled on close
	notFull    sync.Cond // also signaled on close
	queue      []core.Input
	tickQueued bool // further ticks are dropped
	closed     bool
}

// InboxCapacity is the queue length at which messages and requests block.
const InboxCapacity = 4096

// NewInbox returns an empty inbox.
func NewInbox() *Inbox {
	b := &Inbox{}
	b.notEmpty.L = &b.mu
	b.notFull.L = &b.mu
	return b
}

// Put queues one or more inputs of one type, which the loop takes together. A closed inbox drops them.
func (b *Inbox) Put(inputs ...core.Input) {
	b.mu.Lock()
	defer b.mu.Unlock()

	switch inputs[0].(type) {
	case core.Receive, core.Request:
		for len(b.queue) >= InboxCapacity && !b.closed {
			b.notFull.Wait()
		}
	case core.Tick:
		if b.tickQueued {
			return
		}
		b.tickQueued = true
	}

	if b.closed {
		return
	}
	b.queue = append(b.queue, inputs...)
	b.notEmpty.Signal()
}

// TakeAll waits for inputs and returns all of them in order, or nil once the inbox is closed. The caller
// passes its previous result as spare, which becomes the buffer of the queue.
func (b *Inbox) TakeAll(spare []core.Input) []core.Input {
	clear(spare)

	b.mu.Lock()
	defer b.mu.Unlock()
	for len(b.queue) == 0 && !b.closed {
		b.notEmpty.Wait()
	}
	if b.closed {
		return nil
	}

	all := b.queue
	b.queue = spare[:0]
	b.tickQueued = false
	b.notFull.Broadcast()
	return all
}

// Close drops the queued inputs, and ends each wait.
func (b *Inbox) Close() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.closed = true
	b.queue = nil
	b.notEmpty.Broadcast()
	b.notFull.Broadcast()
}

// Len returns the number of queued inputs.
func (b *Inbox) Len() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.queue)
}
