package rpc

import (
	"context"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/gate"
)

// wireErrors is an interceptor that converts the errors of handlers into those of Connect. The
// interceptor also ends streams and waits at a shutdown, and reports why a call was ended from outside.
type wireErrors struct{ stopping context.Context }

// waitingProcedures are the unary calls that may block for long, and so end at a shutdown as streams do.
var waitingProcedures = map[string]bool{
	blixardv1connect.VMServiceWaitVMProcedure:            true,
	blixardv1connect.GuestServiceWriteVMConsoleProcedure: true,
}

func (w wireErrors) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		spec := req.Spec()
		waits := waitingProcedures[spec.Procedure]
		if waits {
			var cancel context.CancelFunc
			ctx, cancel = untilShutdown(ctx, w.stopping)
			defer cancel()
		}

		resp, err := next(ctx, req)

		// A change keeps its own error. It may have been executed, and a refusal would deny that.
		isRead := spec.IdempotencyLevel == connect.IdempotencyNoSideEffects
		if err != nil && (waits || isRead) {
			err = apierr.Cause(ctx, err)
		}
		return resp, gate.WireError(spec.Procedure, err)
	}
}

func (wireErrors) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

func (w wireErrors) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, conn connect.StreamingHandlerConn) error {
		running, cancel := untilShutdown(ctx, w.stopping)
		defer cancel()

		err := next(running, conn)
		if err != nil {
			err = apierr.Cause(running, err)
		}

		// A stream that has lost its right may look complete to its handler.
		err = apierr.Cause(ctx, err)
		return gate.WireError(conn.Spec().Procedure, err)
	}
}

// rejectUnknown is an interceptor that rejects messages with unknown fields. They mean
// something to the client, and would otherwise be ignored without an error.
type rejectUnknown struct{}

func (rejectUnknown) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		if err := checkNoUnknown(req.Any()); err != nil {
			return nil, err
		}
		return next(ctx, req)
	}
}

func (rejectUnknown) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

func (rejectUnknown) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, conn connect.StreamingHandlerConn) error {
		return next(ctx, strictStream{conn})
	}
}

// strictStream is a stream that rejects messages with unknown fields.
type strictStream struct{ connect.StreamingHandlerConn }

func (c strictStream) Receive(m any) error {
	if err := c.StreamingHandlerConn.Receive(m); err != nil {
		return err
	}
	return checkNoUnknown(m)
}

func checkNoUnknown(m any) error {
	msg, ok := m.(proto.Message)
	if !ok {
		return nil
	}

	if path, found := logv1.FindUnknownField(msg); found {
		return apierr.Invalid(path,
			"the message has a field that this server does not support", "use a client of this server's version, or upgrade the server")
	}
	return nil
}

// hideVariables is an interceptor that passes each answer through gate.HideVariables, so that no handler can omit that.
type hideVariables struct{}

func (hideVariables) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		resp, err := next(ctx, req)
		if err == nil {
			gate.HideVariables(ctx, resp.Any())
		}
		return resp, err
	}
}

func (hideVariables) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

func (hideVariables) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, conn connect.StreamingHandlerConn) error {
		return next(ctx, hidingStream{conn, ctx})
	}
}

// hidingStream is a stream that passes each answer through gate.HideVariables.
type hidingStream struct {
	connect.StreamingHandlerConn
	ctx context.Context
}

func (c hidingStream) Send(m any) error {
	gate.HideVariables(c.ctx, m)
	return c.StreamingHandlerConn.Send(m)
}
