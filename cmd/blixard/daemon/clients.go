package daemon

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
)

// clients implements core.Clients, and routes each reply to the caller that waits for it.
type clients struct {
	lastID  atomic.Uint64
	mu      sync.Mutex
	waiting map[uint64]chan core.Reply // by request id
}

// Reply delivers a reply, or drops it if the caller has left. Reply never blocks, because each
// channel has a buffer for all of its replies.
func (c *clients) Reply(r core.Reply) {
	if w := c.take(r.ID); w != nil {
		w <- r
	}
}

// take removes the channel of a request, and returns it or nil.
func (c *clients) take(id uint64) chan core.Reply {
	c.mu.Lock()
	defer c.mu.Unlock()
	w := c.waiting[id]
	delete(c.waiting, id)
	return w
}

// callNode sends a request to the node, and waits for the reply.
func (c *clients) callNode(ctx context.Context, l *loop, r core.Request) (reply core.Reply, err error) {
	err = c.sendRequests(ctx, l, []core.Request{r}, func(_ int, r core.Reply) { reply = r })
	if reply.Error != nil {
		err = &apierr.Refusal{Detail: reply.Error}
	}
	return reply, err
}

// sendRequests sends requests to the node together, and passes each reply to receive, with the position of its request.
func (c *clients) sendRequests(ctx context.Context, l *loop, requests []core.Request, receive func(int, core.Reply)) error {
	var timeout int64
	if d, ok := ctx.Deadline(); ok {
		// The node times out first, because its refusal explains more than an expired deadline.
		timeout = max(int64(time.Until(d))*9/10, int64(time.Millisecond))
	}
	count := uint64(len(requests))
	first := c.lastID.Add(count) - count + 1
	answers := make(chan core.Reply, count)
	inputs := make([]core.Input, count)
	c.mu.Lock()
	if c.waiting == nil {
		c.waiting = map[uint64]chan core.Reply{}
	}
	for i, r := range requests {
		r.ID = first + uint64(i)
		r.Timeout = timeout
		c.waiting[r.ID] = answers
		inputs[i] = r
	}
	c.mu.Unlock()
	l.inbox.put(inputs...)
	var err error
	for left := count; left > 0 && err == nil; left-- {
		select {
		case a := <-answers:
			receive(int(a.ID-first), a)
		case <-ctx.Done():
			err = context.Cause(ctx)
		case <-l.done:
			err = apierr.Refuse(logv1.ErrorCode_ERROR_CODE_SHUTTING_DOWN, "",
				"this node is shutting down; whether the change was made is not known", "repeat the request at another server, with the same request id")
		}
	}
	if err != nil {
		for i := range count {
			c.take(first + i)
		}
	}
	return err
}
