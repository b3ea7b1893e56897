package hostapi

import (
	"context"
	"errors"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Space measures the files of this node, whether or not it runs VMs.
type Space interface {
	MeasureFiles(ctx context.Context) (*hostv1.MeasureFilesResponse, error)
}

func (s service) MeasureFiles(ctx context.Context, _ *hostv1.MeasureFilesRequest) (*hostv1.MeasureFilesResponse, error) {
	response, err := s.host.Space.MeasureFiles(ctx)
	return response, refusal(err)
}

// MeasureFiles returns the sizes of the files of a node. It does not wait for a node that is known to be silent.
func (c *Client) MeasureFiles(ctx context.Context, node *logv1.Node) (*hostv1.MeasureFilesResponse, error) {
	if c.isSelf(node) {
		return c.local.Space.MeasureFiles(ctx)
	}
	if c.IsSilent(node) {
		return nil, callError(node, errors.New("it does not respond to the cluster"))
	}

	response, err := c.service(node.Address, noObject).MeasureFiles(ctx, &hostv1.MeasureFilesRequest{})
	return response, callError(node, err)
}
