package daemon

import (
	"sync"

	"github.com/blixard/blixard/core"
)

// inbox is the queue of inputs for the loop.
//
// Messages and requests block while the queue is full, which applies back pressure to peers and
// clients. Ticks and the results of the node's own orders (writes, observations of VMs) are always
// accepted. No deadlock is possible, because the loop blocks on nothing except this inbox.
type inbox struct {
	mu         sync.Mutex
	notEmpty   sync.Cond // also signaled on close
	notFull    sync.Cond // also signaled on close
	queue      []core.Input
	tickQueued bool // further ticks are dropped
	closed     bool
}

// inboxCapacity is the queue length at which messages and requests block.
const inboxCapacity = 4096

func newInbox() *inbox {
	b := &inbox{}
	b.notEmpty.L = &b.mu
	b.notFull.L = &b.mu
	return b
}

// put queues one or more inputs of one type, which the loop takes together. A closed inbox drops them.
func (b *inbox) put(inputs ...core.Input) {
	b.mu.Lock()
	defer b.mu.Unlock()

	switch inputs[0].(type) {
	case core.Receive, core.Request:
		for len(b.queue) >= inboxCapacity && !b.closed {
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

// takeAll waits for inputs and returns all of them in order, or nil once the inbox is closed. The caller
// passes its previous result as spare, which becomes the buffer of the queue.
func (b *inbox) takeAll(spare []core.Input) []core.Input {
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

func (b *inbox) close() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.closed = true
	b.queue = nil
	b.notEmpty.Broadcast()
	b.notFull.Broadcast()
}
