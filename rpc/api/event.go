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
		eachEvent(view, req, after, add)
	})
	if err != nil {
		return nil, err
	}
	return &blixardv1.ListEventsResponse{Events: p.items, NextPageToken: p.next, Revision: p.revision}, nil
}

// eventKeyBytes is the length of the result of eventKey.
const eventKeyBytes = 8 + 4

// eventKey returns a key by which events sort: their revision, and their position among those of that revision.
func eventKey(revision uint64, position uint32) string {
	key := binary.BigEndian.AppendUint64(nil, revision)
	key = binary.BigEndian.AppendUint32(key, position)
	return string(key)
}

// eachEvent calls add for the events of a request whose key comes after the given one, until add returns false.
func eachEvent(view *cluster.State, req *blixardv1.ListEventsRequest, after string, add func(string, *blixardv1.Event) bool) {
	from := req.AfterRevision
	if len(after) == eventKeyBytes {
		// The previous page may have ended within a revision, so that revision is visited again.
		lastRevision := binary.BigEndian.Uint64([]byte(after))
		from = max(from, lastRevision-1)
	}

	var revision uint64
	var position uint32
	view.Events(from, func(event *logv1.Event) bool {
		position++
		if event.Index != revision {
			revision = event.Index
			position = 0
		}

		key := eventKey(revision, position)
		if key <= after || !matchesEvent(req, event) {
			return true
		}
		return add(key, resource.Event(event))
	})
}

func matchesEvent(req *blixardv1.ListEventsRequest, event *logv1.Event) bool {
	return matchesFilter(event.Vm, req.Vm) && matchesFilter(event.VmUid, req.VmUid) && matchesFilter(event.Node, req.Node)
}
