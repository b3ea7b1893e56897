package client

import (
	"context"
	"errors"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// FollowResources watches the cluster from req.Revision on. It calls f with each complete step: all
// changes up to a revision. When a server fails, the watch continues at the next one, however long
// that takes. FollowResources returns when:
//   - f returns an error, or ctx ends;
//   - a server rejects the request, for example with the reason Compacted;
//   - no server has responded to the first request for 30 s.
func (c *Client) FollowResources(ctx context.Context, req *blixardv1.WatchRequest, f func(*blixardv1.WatchResponse) error) error {
	req = proto.CloneOf(req)
	tries, distrusted := c.tries(), 0
	var last error // a server's own words
	for {
		at := c.cursor.at.Load()
		var broken error // f's own
		err := c.followOnce(ctx, req, func(step *blixardv1.WatchResponse) error {
			tries.heard()
			last = nil
			if broken = f(step); broken == nil {
				req.Revision = step.GetRevision()
			}
			return broken
		})
		if broken != nil {
			return broken
		}
		// What no server said is a connection that broke, for which there are many codes.
		if isTLS(err) {
			distrusted++
		}
		if detail := ErrorDetail(err); detail != nil {
			last = err
		}
		if last != nil && (errors.Is(ctx.Err(), context.DeadlineExceeded) || connect.CodeOf(err) == connect.CodeDeadlineExceeded) {
			return last // says more than the deadline does
		}
		if ctx.Err() != nil || distrusted >= len(c.servers) || connect.IsWireError(err) && !again(err) {
			return err
		}
		c.cursor.next(at)
		if !tries.again(ctx, err) {
			return err
		}
	}
}

// followOnce follows one stream until it ends.
func (c *Client) followOnce(ctx context.Context, req *blixardv1.WatchRequest, f func(*blixardv1.WatchResponse) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := c.API.Watch.Watch(ctx, connect.NewRequest(req))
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

// errEnded is a stream without an end that ended.
var errEnded = errors.New("the stream ended")

// tries counts the attempts to open a stream, which continues after each interruption.
type tries struct {
	c     *Client
	pause time.Duration
	last  time.Time // when a server answered last
	begun bool      // one has
	said  bool      // Interrupted was called since
}

const followPause = 10 * time.Millisecond

func (c *Client) tries() *tries {
	return &tries{c: c, pause: followPause, last: time.Now()}
}

func (t *tries) heard() { t.pause, t.last, t.begun, t.said = followPause, time.Now(), true, false }

// again waits before the next attempt, and reports whether there is to be one.
func (t *tries) again(ctx context.Context, err error) bool {
	silent := time.Since(t.last)
	if !t.begun && silent > DefaultPatience {
		return false
	}
	if t.begun && !t.said && silent > silentPatience && t.c.Interrupted != nil {
		t.said = true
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
