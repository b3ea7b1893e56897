package rpc

import (
	"context"
	"sync"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/rpc/gate"
)

// auditExports is an interceptor that records each export before its first byte is sent, so that no handler can omit that.
// A call that fails without an answer has exported nothing.
type auditExports struct{ auditor *gate.Auditor }

func (a auditExports) record(ctx context.Context, procedure string, request any) error {
	export := gate.ExportOf(procedure, request)
	if export == nil {
		return nil
	}
	return a.auditor.Export(ctx, export)
}

func (a auditExports) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		resp, err := next(ctx, req)
		if err != nil {
			return nil, err
		}
		if err := a.record(ctx, req.Spec().Procedure, req.Any()); err != nil {
			return nil, err
		}
		return resp, nil
	}
}

func (auditExports) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

func (a auditExports) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, conn connect.StreamingHandlerConn) error {
		stream := &auditedStream{StreamingHandlerConn: conn}
		stream.recordOnce = sync.OnceValue(func() error { return a.record(ctx, conn.Spec().Procedure, stream.request) })
		return next(ctx, stream)
	}
}

// auditedStream is a stream that sends nothing unless recordOnce has succeeded.
type auditedStream struct {
	connect.StreamingHandlerConn
	// request stays nil if the client sends a stream too.
	request    any
	recordOnce func() error
}

func (s *auditedStream) Receive(message any) error {
	err := s.StreamingHandlerConn.Receive(message)
	if err == nil && s.Spec().StreamType == connect.StreamTypeServer {
		s.request = message
	}
	return err
}

func (s *auditedStream) Send(message any) error {
	if err := s.recordOnce(); err != nil {
		return err
	}
	return s.StreamingHandlerConn.Send(message)
}
