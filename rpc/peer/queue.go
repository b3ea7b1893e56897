package peer

import (
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
)

// sendQueue holds the unsent messages for one peer.
type sendQueue struct {
	mu    sync.Mutex
	list  []core.Message
	bytes int
	ready chan struct{} // one token: something was pushed
}

// estimateSize returns the approximate size of a message in bytes. The node's loop calls it, so it
// must be cheap.
func estimateSize(m core.Message) int {
	if m.Raft == nil {
		return proto.Size(m.Envelope)
	}

	const (
		messageOverhead = 64
		entryOverhead   = 32
	)
	size := messageOverhead
	for _, entry := range m.Raft.Entries {
		size += entryOverhead + len(entry.Data)
	}
	return size
}

// push appends a message. A full queue drops its oldest messages, but never the new one.
func (q *sendQueue) push(m core.Message) {
	q.mu.Lock()
	q.list = append(q.list, m)
	q.bytes += estimateSize(m)
	for len(q.list) > 1 && q.exceedsLimits() {
		q.bytes -= estimateSize(q.list[0])
		q.list[0] = core.Message{} // the array must not keep the message alive
		q.list = q.list[1:]
	}
	q.mu.Unlock()

	select {
	case q.ready <- struct{}{}:
	default:
	}
}

func (q *sendQueue) exceedsLimits() bool { return len(q.list) > maxQueue || q.bytes > maxQueued }

// take removes and returns all messages.
func (q *sendQueue) take() []core.Message {
	q.mu.Lock()
	defer q.mu.Unlock()

	messages := q.list
	q.list = nil
	q.bytes = 0
	return messages
}

func (q *sendQueue) isEmpty() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.list) == 0
}
