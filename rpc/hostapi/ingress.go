package hostapi

import (
	"context"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/gate"
)

// Ingress probes the ingress, if it runs on this host.
type Ingress interface {
	InspectDomains(context.Context, *hostv1.InspectDomainsRequest) (*hostv1.InspectDomainsResponse, error)
}

func (s service) InspectDomains(ctx context.Context, req *hostv1.InspectDomainsRequest) (*hostv1.InspectDomainsResponse, error) {
	if err := gate.RequireObject(ctx, req.VmUid); err != nil {
		return nil, err
	}
	response, err := s.host.Ingress.InspectDomains(ctx, req)
	return response, refusal(err)
}

// InspectDomains has a host probe its ingress.
func (c *Client) InspectDomains(ctx context.Context, host *logv1.Node, req *hostv1.InspectDomainsRequest) (*hostv1.InspectDomainsResponse, error) {
	if c.isSelf(host) {
		return c.local.Ingress.InspectDomains(ctx, req)
	}
	response, err := c.service(host.Address, req.VmUid).InspectDomains(ctx, req)
	return response, callError(host, err)
}
