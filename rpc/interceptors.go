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

// reduceAnswers is an interceptor that passes each answer through gate.Reduce, so that no handler can omit that.
type reduceAnswers struct{}

func (reduceAnswers) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		resp, err := next(ctx, req)
		if err != nil {
			return nil, err
		}
		return reducedResponse{resp, gate.Reduce(ctx, req.Spec().Procedure, resp.Any().(proto.Message))}, nil
	}
}

// reducedResponse is a response with another message.
type reducedResponse struct {
	connect.AnyResponse
	message proto.Message
}

func (r reducedResponse) Any() any { return r.message }

func (reduceAnswers) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

func (reduceAnswers) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, conn connect.StreamingHandlerConn) error {
		return next(ctx, reducingStream{conn, ctx})
	}
}

// reducingStream is a stream that passes each answer through gate.Reduce.
type reducingStream struct {
	connect.StreamingHandlerConn
	ctx context.Context
}

func (c reducingStream) Send(m any) error {
	if answer, ok := m.(proto.Message); ok { // a nil message sends only the headers
		m = gate.Reduce(c.ctx, c.Spec().Procedure, answer)
	}
	return c.StreamingHandlerConn.Send(m)
}
