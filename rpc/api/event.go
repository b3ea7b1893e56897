package api

import (
	"context"
	"encoding/binary"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/resource"
)

type eventService struct{ store backend.Store }

// NewEventService returns EventService of the public API.
func NewEventService(store backend.Store) blixardv1connect.EventServiceHandler {
	return eventService{store}
}

func (s eventService) ListEvents(ctx context.Context, req *blixardv1.ListEventsRequest) (*blixardv1.ListEventsResponse, error) {
	p, err := listPage(ctx, s.store, req, func(view *cluster.State, after string, add func(string, *blixardv1.Event) bool) {
		// The key of an event is its revision, and its position among those of that revision.
		from := req.AfterRevision
		position := uint32(0)
		if len(after) == 12 {
			from = max(from, binary.BigEndian.Uint64([]byte(after))-1)
		}
		revision := uint64(0)
		view.Events(from, func(e *logv1.Event) bool {
			position++
			if e.Index != revision {
				revision = e.Index
				position = 0
			}
			key := string(binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(nil, e.Index), position))
			if key <= after || req.Vm != "" && e.Vm != req.Vm || req.VmUid != "" && e.VmUid != req.VmUid || req.Node != "" && e.Node != req.Node {
				return true
			}
			return add(key, resource.Event(e))
		})
	})
	if err != nil {
		return nil, err
	}
	return &blixardv1.ListEventsResponse{Events: p.items, NextPageToken: p.next, Revision: p.revision}, nil
}
