package hostapi

import (
	"context"
	"errors"
	"time"

	"connectrpc.com/connect"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
)

// Imports inspects the paths of this host that are to become disks.
type Imports interface {
	// InspectImport calls progress often, and returns the complete result.
	InspectImport(ctx context.Context, req *hostv1.InspectImportRequest, progress func(files, bytes uint64)) (*blixardv1.InspectImportResponse, error)
}

// inspectImport sends the progress of an inspection once a second, and then its result.
func inspectImport(ctx context.Context, imports Imports, req *hostv1.InspectImportRequest, send func(*blixardv1.InspectImportResponse) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	last := time.Now()
	result, err := imports.InspectImport(ctx, req, func(files, bytes uint64) {
		if time.Since(last) < time.Second {
			return
		}
		last = time.Now()
		if err := send(&blixardv1.InspectImportResponse{FileCount: files, DataBytes: bytes}); err != nil {
			cancel(err)
		}
	})
	if err != nil {
		return refusal(err)
	}
	return send(result)
}

func (s service) InspectImport(ctx context.Context, req *hostv1.InspectImportRequest, stream *connect.ServerStream[hostv1.InspectImportResponse]) error {
	return inspectImport(ctx, s.host.Imports, req, func(state *blixardv1.InspectImportResponse) error {
		limitWrite(ctx, diskStalled)
		return stream.Send(&hostv1.InspectImportResponse{State: state})
	})
}

// InspectImport has a host measure and check a path. After a success, the last message is complete.
func (c *Client) InspectImport(ctx context.Context, host *logv1.Node, req *hostv1.InspectImportRequest, send func(*blixardv1.InspectImportResponse) error) error {
	if c.isSelf(host) {
		return inspectImport(ctx, c.local.Imports, req, send)
	}
	if c.IsSilent(host) {
		return callError(host, errors.New("it does not respond to the cluster"))
	}

	const maxMessage = 16 << 10
	stream, err := c.service(host.Address, noObject, connect.WithReadMaxBytes(maxMessage)).InspectImport(ctx, req)
	if err != nil {
		return callError(host, err)
	}
	defer stream.Close()

	for stream.Receive() {
		state := stream.Msg().GetState()
		if state == nil {
			continue
		}
		if err := send(state); err != nil || state.Complete {
			return err
		}
	}

	err = stream.Err()
	switch {
	case err == nil:
		return callError(host, errors.New("its answer has ended early"))
	case connect.IsWireError(err):
		return apierr.FailedPrecondition(cause(err).Error(), "")
	}
	return callError(host, err)
}
