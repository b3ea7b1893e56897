package api

import (
	"context"
	"fmt"

	"connectrpc.com/connect"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
)

// maxBatch limits how long one call can delay the requests of others.
const maxBatch = 1000

func (s vmService) BatchCreateVMs(
	ctx context.Context, req *blixardv1.BatchCreateVMsRequest,
) (*blixardv1.BatchCreateVMsResponse, error) {
	if len(req.Requests) > maxBatch {
		return nil, apierr.Invalid("requests", fmt.Sprintf("the batch has %d requests", len(req.Requests)),
			fmt.Sprintf("send at most %d at once", maxBatch))
	}

	changes := make([]*backend.Change, len(req.Requests))
	for i, create := range req.Requests {
		changes[i] = &backend.Change{RequestID: create.RequestId}
		changes[i].Command, changes[i].Err = s.createCommand(ctx, create)
	}
	if err := s.changes.SubmitBatch(ctx, req.RequestId, changes); err != nil {
		return nil, err
	}

	out := &blixardv1.BatchCreateVMsResponse{Results: make([]*blixardv1.CreateVMResult, len(changes))}
	for i, change := range changes {
		result := &blixardv1.CreateVMResult{RequestId: change.RequestID}
		if refusal, _ := apierr.Refused(change.Err); refusal != nil {
			result.Error = apierr.PublicDetail(refusal)
			result.Code = uint32(connect.CodeOf(apierr.Wire(change.Err)))
		} else {
			result.Vm = s.convertCreated(ctx, req.Requests[i], change.Response.GetVm())
		}
		out.Results[i] = result
	}
	return out, nil
}
