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

func (s memberService) CheckAdmission(ctx context.Context, req *logv1.CheckAdmissionRequest) (*logv1.CheckAdmissionResponse, error) {
	if err := backend.CheckAddress("address", req.Address); err != nil {
		return nil, err
	}
	view, err := s.store.State(ctx, !req.ListServers) // the first call decides whether a node is a member
	if err != nil {
		return nil, err
	}
	self := s.store.Identity()
	key := gate.CallerOf(ctx).Credential.Key
	out := &logv1.CheckAdmissionResponse{ClusterId: self.ClusterID, Generation: self.Generation, Server: self.Name, Member: view.Member(key) != nil}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if _, err := s.tls.Probe(ctx, req.Address, key); err != nil {
		out.Failure = backend.DescribeDial(err)
	} else if req.ListServers {
		out.Servers, _ = backend.Responding(ctx, s.tls, slices.DeleteFunc(backend.Servers(view), func(n *logv1.Node) bool {
			return n.Id == self.ID || n.Key == key
		}))
	}
	out.WallTime = time.Now().UnixNano()
	return out, nil
}
