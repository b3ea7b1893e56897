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
	if replies := c.take(r.ID); replies != nil {
		replies <- r
	}
}

// take removes the channel of a request, and returns it or nil.
func (c *clients) take(id uint64) chan core.Reply {
	c.mu.Lock()
	defer c.mu.Unlock()
	replies := c.waiting[id]
	delete(c.waiting, id)
	return replies
}

// callNode sends a request to the node, and waits for the reply.
func (c *clients) callNode(ctx context.Context, l *nodeLoop, request core.Request) (core.Reply, error) {
	var reply core.Reply
	err := c.sendRequests(ctx, l, []core.Request{request}, func(_ int, r core.Reply) { reply = r })
	if reply.Error != nil {
		return reply, &apierr.Refusal{Detail: reply.Error}
	}
	return reply, err
}

// sendRequests sends requests to the node together, and passes each reply to receive, with the position of its request.
func (c *clients) sendRequests(ctx context.Context, l *nodeLoop, requests []core.Request, receive func(int, core.Reply)) error {
	// The requests get consecutive ids, so the id of a reply gives the position of its request.
	count := uint64(len(requests))
	firstID := c.lastID.Add(count) - count + 1
	timeout := nodeTimeout(ctx)
	inputs := make([]core.Input, count)
	for i, request := range requests {
		request.ID = firstID + uint64(i)
		request.Timeout = int64(timeout)
		inputs[i] = request
	}

	replies := c.expect(firstID, count)
	l.inbox.Put(inputs...)

	for range count {
		select {
		case reply := <-replies:
			receive(int(reply.ID-firstID), reply)
		case <-ctx.Done():
			c.abandon(firstID, count)
			return context.Cause(ctx)
		case <-l.done:
			c.abandon(firstID, count)
			return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_SHUTTING_DOWN, "",
				"this node is shutting down; whether the change was made is not known",
				"repeat the request at another server, with the same request id")
		}
	}
	return nil
}

// nodeTimeout returns how long the node may take for a request, or 0 if ctx has no deadline. The node times out
// first, because its refusal explains more than an expired deadline.
func nodeTimeout(ctx context.Context) time.Duration {
	deadline, ok := ctx.Deadline()
	if !ok {
		return 0
	}
	return max(time.Until(deadline)*9/10, time.Millisecond)
}

// expect returns the channel for the replies to count requests with consecutive ids.
func (c *clients) expect(firstID, count uint64) <-chan core.Reply {
	replies := make(chan core.Reply, count)

	c.mu.Lock()
	defer c.mu.Unlock()
	if c.waiting == nil {
		c.waiting = map[uint64]chan core.Reply{}
	}
	for i := range count {
		c.waiting[firstID+i] = replies
	}
	return replies
}

// abandon undoes expect, so that later replies are dropped.
func (c *clients) abandon(firstID, count uint64) {
	for i := range count {
		c.take(firstID + i)
	}
}
