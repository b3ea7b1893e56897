package hostapi

import (
	"context"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Conditions provides what changes too often for the cluster's log.
type Conditions interface {
	// ReadCondition returns the content of the volumes with some uids, and the end of the node's certificate. It may block
	// beyond the end of its context.
	ReadCondition(ctx context.Context, volumes []string) (*hostv1.ReadConditionResponse, error)
}

// maxConditionReads limits the goroutines that a disk that hangs can hold.
const maxConditionReads = 4

// conditionReader calls Conditions, and returns when the context ends.
type conditionReader struct {
	source Conditions
	slots  chan struct{}
}

func newConditionReader(source Conditions) conditionReader {
	return conditionReader{source: source, slots: make(chan struct{}, maxConditionReads)}
}

func (r conditionReader) read(ctx context.Context, volumes []string) (*hostv1.ReadConditionResponse, error) {
	select {
	case r.slots <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	var response *hostv1.ReadConditionResponse
	done := make(chan error, 1)
	go func() {
		defer func() { <-r.slots }()
		var err error
		response, err = r.source.ReadCondition(ctx, volumes)
		done <- err
	}()

	select {
	case err := <-done:
		return response, err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (s service) ReadCondition(ctx context.Context, req *hostv1.ReadConditionRequest) (*hostv1.ReadConditionResponse, error) {
	response, err := s.conditions.read(ctx, req.VolumeUids)
	return response, refusal(err)
}

// ReadCondition is Conditions.ReadCondition for any node. The result is not checked.
func (c *Client) ReadCondition(ctx context.Context, node *logv1.Node, volumes []string) (*hostv1.ReadConditionResponse, error) {
	if c.isSelf(node) {
		return c.conditions.read(ctx, volumes)
	}
	response, err := c.service(node.Address, noObject).ReadCondition(ctx, &hostv1.ReadConditionRequest{VolumeUids: volumes})
	return response, callError(node, err)
}
