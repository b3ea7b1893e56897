package client

import (
	"context"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// FollowLogs follows a log of a VM, and calls f with each piece; an empty one only shows that the
// server answers. The log continues where it was after the server goes away, the host's daemon
// restarts or the VM moves, however long that takes. FollowLogs returns nil when the VM was
// deleted, or its build has ended. Otherwise the error is f's or ctx's, or the log was not found.
func (c *Client) FollowLogs(ctx context.Context, req *blixardv1.StreamVMLogsRequest, f func(*blixardv1.StreamVMLogsResponse) error) error {
	req = proto.CloneOf(req)
	req.Follow = true
	tries := c.newBackoff()
	for {
		at := c.cursor.at.Load()
		var broken error // returned by f
		open := false    // the log was found; earlier heartbeats are not progress
		err := c.logsOnce(ctx, req, func(m *blixardv1.StreamVMLogsResponse) error {
			if open = open || m.Position != ""; open {
				tries.resetBackoff()
			}
			if broken = f(m); broken == nil && m.Position != "" {
				req.Position = m.Position
			}
			return broken
		})
		switch {
		case broken != nil:
			return broken
		case err == nil:
			return nil
		case req.Position == "" || ctx.Err() != nil || permanentCodes[connect.CodeOf(err)]:
			return err
		}
		if connect.CodeOf(err) != connect.CodeFailedPrecondition { // the VM has no host, so another server won't help
			c.cursor.advanceFrom(at)
		}
		if !tries.awaitRetry(ctx, err) {
			return err
		}
	}
}

// permanentCodes are the errors that FollowLogs doesn't retry.
var permanentCodes = map[connect.Code]bool{
	connect.CodeInvalidArgument: true, connect.CodeNotFound: true, connect.CodePermissionDenied: true,
	connect.CodeUnauthenticated: true, connect.CodeUnimplemented: true,
}

func (c *Client) logsOnce(ctx context.Context, req *blixardv1.StreamVMLogsRequest, f func(*blixardv1.StreamVMLogsResponse) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := c.API.VM.StreamVMLogs(ctx, req)
	if err != nil {
		return err
	}
	defer stream.Close()
	for stream.Receive() {
		if err := f(stream.Msg()); err != nil {
			return err
		}
	}
	return stream.Err()
}
