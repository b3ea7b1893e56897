package client

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// BatchRequestID returns the id that BatchCreateVMs gives the request at a position, counted from 0.
func BatchRequestID(batchID string, position int) string {
	revision, _, _ := strings.Cut(batchID, "-")
	hash := sha256.Sum256(fmt.Appendf(nil, "%s/%d", batchID, position))
	return fmt.Sprintf("%s-%x", revision, hash[:16])
}

// Created is the result of one request of CreateVMs. Err has the form of an error of CreateVM.
type Created struct {
	// RequestID repeats the request with CreateVM. The id is empty if the request was not sent.
	RequestID string
	VM        *blixardv1.VM
	Err       error
}

// The limits of one batch are below those of a server, so that a slow server still responds within ResponseTimeout.
const (
	batchLength = 100
	batchBytes  = 1 << 20
)

// CreateVMs creates any number of VMs in batches, and returns a result for each request. When a whole
// batch fails, the later requests are not sent, and have the same error.
func (c *Client) CreateVMs(ctx context.Context, requests []*blixardv1.CreateVMRequest) []Created {
	results := make([]Created, len(requests))
	// An old revision can expire in the middle of a batch, whose id the client then must not renew.
	_, err := c.API.Cluster.GetRevision(ctx, &blixardv1.GetRevisionRequest{})
	done := 0
	for err == nil && done < len(requests) {
		batch := firstBatch(requests[done:])
		if err = c.Change(ctx, func(id string) error { return c.createBatch(ctx, id, batch, results[done:]) }); err == nil {
			done += len(batch)
		}
	}
	for i := done; i < len(results); i++ {
		results[i].Err = err
	}
	return results
}

// firstBatch returns the requests for the next call. A batch ends with a NixOS spec, because a server runs Nix to check each.
func firstBatch(requests []*blixardv1.CreateVMRequest) []*blixardv1.CreateVMRequest {
	size := 0
	for i, r := range requests {
		if size += proto.Size(r); i == batchLength || i > 0 && (size > batchBytes || requests[i-1].GetSpec().GetNixos() != nil) {
			return requests[:i]
		}
	}
	return requests
}

func (c *Client) createBatch(ctx context.Context, id string, batch []*blixardv1.CreateVMRequest, results []Created) error {
	for i, r := range batch {
		results[i].RequestID = r.GetRequestId()
		if r.GetRequestId() == "" {
			results[i].RequestID = BatchRequestID(id, i)
		}
	}
	resp, err := c.API.VM.BatchCreateVMs(ctx, &blixardv1.BatchCreateVMsRequest{RequestId: id, Requests: batch})
	if err != nil {
		return err
	}
	if len(resp.Results) != len(batch) {
		return fmt.Errorf("the server has returned %d results for %d requests", len(resp.Results), len(batch))
	}
	for i, r := range resp.Results {
		results[i].VM = r.Vm
		if r.Error != nil {
			results[i].Err = errorOf(r)
		}
	}
	return nil
}

func errorOf(r *blixardv1.CreateVMResult) error {
	err := connect.NewWireError(connect.Code(r.Code), errors.New(strings.TrimPrefix(r.Error.Field+": ", ": ")+r.Error.Message))
	if detail, derr := connect.NewErrorDetail(r.Error); derr == nil {
		err.AddDetail(detail)
	}
	return err
}
