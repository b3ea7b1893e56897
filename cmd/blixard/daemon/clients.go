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
	waiting sync.Map // request id -> chan core.Reply
}

// Reply delivers a reply, or drops it if the caller has left. Reply never blocks, because each
// channel has a buffer for its one reply.
func (c *clients) Reply(r core.Reply) {
	if w, ok := c.waiting.LoadAndDelete(r.ID); ok {
		w.(chan core.Reply) <- r
	}
}

// callNode sends a request to the node, and waits for the reply.
func (c *clients) callNode(ctx context.Context, l *loop, r core.Request) (core.Reply, error) {
	r.ID = c.lastID.Add(1)
	if d, ok := ctx.Deadline(); ok {
		// The node times out first, because its refusal explains more than an expired deadline.
		r.Timeout = max(int64(time.Until(d))*9/10, int64(time.Millisecond))
	}
	answer := make(chan core.Reply, 1)
	c.waiting.Store(r.ID, answer)
	defer c.waiting.Delete(r.ID)
	l.inbox.put(r)
	select {
	case a := <-answer:
		if a.Error != nil {
			return a, &apierr.Refusal{Detail: a.Error}
		}
		return a, nil
	case <-ctx.Done():
		return core.Reply{}, context.Cause(ctx)
	case <-l.done:
		return core.Reply{}, &apierr.Refusal{Detail: &logv1.Error{
			Code:    logv1.ErrorCode_ERROR_CODE_SHUTTING_DOWN,
			Message: "this node is shutting down; whether the change was made is not known",
			Advice:  "repeat the request at another server, with the same request id"}}
	}
}
