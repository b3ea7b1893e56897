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
	retries := c.newBackoff()
	for {
		at := c.cursor.at.Load()
		var callerErr error // returned by f
		isOpen := false     // the log was found; earlier heartbeats are not progress
		err := c.logsOnce(ctx, req, func(piece *blixardv1.StreamVMLogsResponse) error {
			hasPosition := piece.Position != ""
			isOpen = isOpen || hasPosition
			if isOpen {
				retries.resetBackoff()
			}

			callerErr = f(piece)
			if callerErr == nil && hasPosition {
				req.Position = piece.Position // the next stream continues from here
			}
			return callerErr
		})
		if callerErr != nil {
			return callerErr
		}
		if err == nil {
			return nil
		}

		code := connect.CodeOf(err)
		canResume := req.Position != "" && !permanentCodes[code]
		if !canResume || ctx.Err() != nil {
			return err
		}

		// FAILED_PRECONDITION means that the VM has no host, so another server won't help.
		if code != connect.CodeFailedPrecondition {
			c.cursor.advanceFrom(at)
		}
		if !retries.awaitRetry(ctx, err) {
			return err
		}
	}
}

// permanentCodes are the errors that FollowLogs doesn't retry.
var permanentCodes = map[connect.Code]bool{
	connect.CodeInvalidArgument:  true,
	connect.CodeNotFound:         true,
	connect.CodePermissionDenied: true,
	connect.CodeUnauthenticated:  true,
	connect.CodeUnimplemented:    true,
}

// logsOnce follows one stream until it ends.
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
