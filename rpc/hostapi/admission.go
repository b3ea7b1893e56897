package hostapi

import (
	"context"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
)

// probeTimeout limits the connections of CheckAdmission.
const probeTimeout = 6 * time.Second

// CheckAdmission tells a node that is about to join whether this server reaches it at its address.
func (s memberService) CheckAdmission(ctx context.Context, req *logv1.CheckAdmissionRequest) (*logv1.CheckAdmissionResponse, error) {
	if err := backend.CheckAddress("address", req.Address); err != nil {
		return nil, err
	}

	// Only the first call lists the servers. It decides whether the node is a member, so it needs the current state.
	stale := !req.ListServers
	view, err := s.store.State(ctx, stale)
	if err != nil {
		return nil, err
	}
	self := s.store.Identity()
	callerKey := gate.CallerOf(ctx).Credential.Key
	resp := &logv1.CheckAdmissionResponse{
		ClusterId:  self.ClusterID,
		Generation: self.Generation,
		Server:     self.Name,
		Member:     view.Member(callerKey) != nil,
	}

	// The probe requires the caller's key, so another machine at the address does not pass.
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if _, err := s.tls.Probe(ctx, req.Address, callerKey); err != nil {
		resp.Failure = backend.DescribeDial(err)
	} else if req.ListServers {
		others := slices.DeleteFunc(backend.Servers(view), func(server *logv1.Node) bool {
			return server.Id == self.ID || server.Key == callerKey
		})
		resp.Servers, _ = backend.Responding(ctx, s.tls, others)
	}

	resp.WallTime = time.Now().UnixNano()
	return resp, nil
}
