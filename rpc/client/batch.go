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
	done, err := c.createInBatches(ctx, requests, results)
	for i := done; i < len(results); i++ {
		results[i].Err = err
	}
	return results
}

// createInBatches fills results until a batch fails. done is the number of requests before that batch.
func (c *Client) createInBatches(ctx context.Context, requests []*blixardv1.CreateVMRequest, results []Created) (done int, err error) {
	// The answer refreshes the client's revision. An old one can expire in the middle of a batch, whose id the
	// client then must not renew.
	if _, err := c.API.Cluster.GetRevision(ctx, &blixardv1.GetRevisionRequest{}); err != nil {
		return 0, err
	}

	for done < len(requests) {
		batch := firstBatch(requests[done:])
		create := func(id string) error { return c.createBatch(ctx, id, batch, results[done:]) }
		if err := c.Change(ctx, create); err != nil {
			return done, err
		}
		done += len(batch)
	}
	return done, nil
}

// firstBatch returns the requests for the next call, and at least one.
func firstBatch(requests []*blixardv1.CreateVMRequest) []*blixardv1.CreateVMRequest {
	size := 0
	for i, request := range requests {
		size += proto.Size(request)
		if i > 0 && size > batchBytes {
			return requests[:i]
		}

		// A server runs Nix to check each NixOS spec, which is slow. So such a spec ends its batch.
		isFull := i+1 == batchLength
		if isFull || request.GetSpec().GetNixos() != nil {
			return requests[:i+1]
		}
	}
	return requests
}

// createBatch sends one batch with an id, and stores the result of batch[i] in results[i].
func (c *Client) createBatch(ctx context.Context, id string, batch []*blixardv1.CreateVMRequest, results []Created) error {
	// The ids are set first, because the caller needs them most if the call fails.
	for i, request := range batch {
		results[i].RequestID = request.GetRequestId()
		if request.GetRequestId() == "" {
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

	for i, result := range resp.Results {
		results[i].VM = result.Vm
		if result.Error != nil {
			results[i].Err = errorOf(result)
		}
	}
	return nil
}

// errorOf returns the error that CreateVM would have returned for a result.
func errorOf(result *blixardv1.CreateVMResult) error {
	message := result.Error.Message
	if field := result.Error.Field; field != "" {
		message = field + ": " + message
	}

	wireErr := connect.NewWireError(connect.Code(result.Code), errors.New(message))
	if detail, err := connect.NewErrorDetail(result.Error); err == nil {
		wireErr.AddDetail(detail)
	}
	return wireErr
}
