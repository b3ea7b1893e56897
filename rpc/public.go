package rpc

import (
	"context"
	"strings"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/resource"
)

// isPublic reports whether a path belongs to the public API.
func isPublic(path string) bool {
	return strings.HasPrefix(path, "/blixard.v1.") || path == watchPath
}

// publicErrors converts the details of errors to the type of the public API, and applies explainEnd.
type publicErrors struct{}

func publicError(err error) error { return apierr.Public(err, resource.PublicPath) }

func (publicErrors) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		resp, err := next(ctx, req)
		if err != nil && req.Spec().IdempotencyLevel == connect.IdempotencyNoSideEffects { // a change may have been executed
			err = explainEnd(ctx, err)
		}
		if err != nil && isPublic(req.Spec().Procedure) {
			err = publicError(err)
		}
		return resp, err
	}
}

func (publicErrors) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

func (publicErrors) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, conn connect.StreamingHandlerConn) error {
		err := explainEnd(ctx, next(ctx, conn))
		if err != nil && isPublic(conn.Spec().Procedure) {
			err = publicError(err)
		}
		return err
	}
}
