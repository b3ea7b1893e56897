package client

import (
	"context"
	"errors"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/ctxtime"
)

// FollowResources watches the cluster from req.Revision on, and calls f with each complete step: all
// changes up to a revision. When a server fails, the watch continues at the next one, however long
// that takes. FollowResources returns when:
//   - f returns an error, or ctx ends;
//   - a server rejects the request, for example with the reason Compacted;
//   - no server has responded to the first request for 30 s.
func (c *Client) FollowResources(ctx context.Context, req *blixardv1.WatchRequest, f func(*blixardv1.WatchResponse) error) error {
	req = proto.CloneOf(req)
	retries := c.newBackoff()
	tlsFailures := 0
	var lastRefusal error // since the last step
	var callerErr error   // returned by f
	handleStep := func(step *blixardv1.WatchResponse) error {
		retries.resetBackoff()
		lastRefusal = nil
		callerErr = f(step)
		if callerErr == nil {
			req.Revision = step.GetRevision() // the next stream continues from here
		}
		return callerErr
	}

	for {
		at := c.cursor.at.Load()
		err := c.followOnce(ctx, req, handleStep)
		if callerErr != nil {
			return callerErr
		}

		// A refusal is more useful than the deadline.
		if ErrorDetail(err) != nil {
			lastRefusal = err
		}
		isOutOfTime := errors.Is(ctx.Err(), context.DeadlineExceeded) || connect.CodeOf(err) == connect.CodeDeadlineExceeded
		if isOutOfTime && lastRefusal != nil {
			return lastRefusal
		}
		if ctx.Err() != nil {
			return err
		}

		// A rejected certificate stays rejected, so each server is tried once.
		if isTLS(err) {
			tlsFailures++
		}
		if tlsFailures >= len(c.servers.get()) {
			return err
		}
		// An error that no server sent is a broken connection, whatever its code.
		if connect.IsWireError(err) && !isRetryable(err) {
			return err
		}

		c.cursor.advanceFrom(at)
		if !retries.awaitRetry(ctx, err) {
			return err
		}
	}
}

// followOnce follows one stream until it ends. The result is never nil.
func (c *Client) followOnce(ctx context.Context, req *blixardv1.WatchRequest, f func(*blixardv1.WatchResponse) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := c.API.Watch.Watch(ctx, req)
	if err != nil {
		return err
	}
	defer stream.Close()

	// A large step comes in several messages, and only the last one has the revision.
	var step *blixardv1.WatchResponse
	for stream.Receive() {
		if step == nil {
			step = stream.Msg()
		} else {
			proto.Merge(step, stream.Msg())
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
	client   *Client
	pause    time.Duration
	last     time.Time // when a server answered last
	begun    bool      // a server has responded at least once
	reported bool      // Interrupted was called for this interruption
}

func (c *Client) newBackoff() *backoff {
	return &backoff{client: c, pause: firstRetryPause, last: time.Now()}
}

// resetBackoff records that a server has answered.
func (b *backoff) resetBackoff() {
	b.pause = firstRetryPause
	b.last = time.Now()
	b.begun = true
	b.reported = false
}

// awaitRetry waits before the next attempt, and reports whether there is to be one.
func (b *backoff) awaitRetry(ctx context.Context, err error) bool {
	silence := time.Since(b.last)
	if !b.begun && silence > DefaultTimeout {
		return false
	}

	if !b.begun {
		b.client.reportDelay(silence, err)
	}

	isInterrupted := b.begun && silence > responseTimeout
	if isInterrupted && !b.reported && b.client.Interrupted != nil {
		b.reported = true
		b.client.Interrupted(err)
	}

	if !ctxtime.Sleep(ctx, b.pause) {
		return false
	}
	b.pause = min(2*b.pause, maxRetryPause)
	return true
}
