package client

import (
	"context"
	"errors"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// FollowResources watches the cluster from req.Revision on, and calls f with each complete step: all
// changes up to a revision. When a server fails, the watch continues at the next one, however long
// that takes. FollowResources returns when:
//   - f returns an error, or ctx ends;
//   - a server rejects the request, for example with the reason Compacted;
//   - no server has responded to the first request for 30 s.
func (c *Client) FollowResources(ctx context.Context, req *blixardv1.WatchRequest, f func(*blixardv1.WatchResponse) error) error {
	req = proto.CloneOf(req)
	tries := c.newBackoff()
	tlsFailures := 0
	var last error // the last refusal of a server
	for {
		at := c.cursor.at.Load()
		var broken error // returned by f
		err := c.followOnce(ctx, req, func(step *blixardv1.WatchResponse) error {
			tries.resetBackoff()
			last = nil
			if broken = f(step); broken == nil {
				req.Revision = step.GetRevision()
			}
			return broken
		})
		if broken != nil {
			return broken
		}
		// An error that no server sent is a broken connection, whatever its code.
		if isTLS(err) {
			tlsFailures++
		}
		if detail := ErrorDetail(err); detail != nil {
			last = err
		}
		if last != nil && (errors.Is(ctx.Err(), context.DeadlineExceeded) || connect.CodeOf(err) == connect.CodeDeadlineExceeded) {
			return last // more useful than the deadline
		}
		if ctx.Err() != nil || tlsFailures >= len(c.servers.get()) || connect.IsWireError(err) && !isRetryable(err) {
			return err
		}
		c.cursor.advanceFrom(at)
		if !tries.awaitRetry(ctx, err) {
			return err
		}
	}
}

// followOnce follows one stream until it ends.
func (c *Client) followOnce(ctx context.Context, req *blixardv1.WatchRequest, f func(*blixardv1.WatchResponse) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := c.API.Watch.Watch(ctx, req)
	if err != nil {
		return err
	}
	defer stream.Close()
	var step *blixardv1.WatchResponse
	for stream.Receive() {
		if m := stream.Msg(); step == nil {
			step = m
		} else {
			proto.Merge(step, m)
		}
		if step.GetRevision() == 0 {
			continue
		}
		if err := f(step); err != nil {
			return err
		}
		step = nil
	}
	if err := stream.Err(); err != nil {
		return err
	}
	return connect.NewError(connect.CodeUnavailable, errEnded)
}

// errEnded reports that a watch ended without an error, which is unexpected.
var errEnded = errors.New("the stream ended")

// backoff is the state of a stream that is reopened after each interruption.
type backoff struct {
	c        *Client
	pause    time.Duration
	last     time.Time // when a server answered last
	begun    bool      // a server has responded at least once
	reported bool      // Interrupted was called for this interruption
}

const followPause = 10 * time.Millisecond

func (c *Client) newBackoff() *backoff {
	return &backoff{c: c, pause: followPause, last: time.Now()}
}

func (t *backoff) resetBackoff() {
	t.pause = followPause
	t.last = time.Now()
	t.begun = true
	t.reported = false
}

// awaitRetry waits before the next attempt, and reports whether there is to be one.
func (t *backoff) awaitRetry(ctx context.Context, err error) bool {
	silent := time.Since(t.last)
	if !t.begun && silent > DefaultTimeout {
		return false
	}
	if t.begun && !t.reported && silent > responseTimeout && t.c.Interrupted != nil {
		t.reported = true
		t.c.Interrupted(err)
	}
	select {
	case <-ctx.Done():
		return false
	case <-time.After(t.pause):
	}
	t.pause = min(2*t.pause, 500*time.Millisecond)
	return true
}
