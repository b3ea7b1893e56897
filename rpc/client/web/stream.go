package web

import (
	"context"
	"slices"

	"connectrpc.com/connect"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type (
	streamCall[Req, Res any] = func(ctx context.Context, req *Req, send func(*Res) error) error
	watchCall                = streamCall[blixardv1.WatchRequest, blixardv1.WatchResponse]
)

func stream[Req, Res any](procedure string, call streamCall[Req, Res]) route {
	serve := func(ctx context.Context, req *Req, to *connect.ServerStream[Res]) error {
		return call(ctx, req, to.Send)
	}
	return route{procedure, connect.NewServerStreamHandlerSimple(procedure, serve, handlerOptions())}
}

// relay returns a call that passes on each message of a stream of the API.
func relay[Req, Res any](open func(context.Context, *Req) (*connect.ServerStreamForClient[Res], error)) streamCall[Req, Res] {
	return func(ctx context.Context, req *Req, send func(*Res) error) error {
		from, err := open(ctx, req)
		if err != nil {
			return err
		}
		defer from.Close()

		for from.Receive() {
			if err := send(from.Msg()); err != nil {
				return err
			}
		}
		return from.Err()
	}
}

// The sizes of the parts of a watch. The page can't react to its user while it decodes a message.
const (
	vmsPerPart    = 50
	eventsPerPart = 500
)

// inParts returns a watch that sends each step in small messages.
func inParts(watch watchCall) watchCall {
	return func(ctx context.Context, req *blixardv1.WatchRequest, send func(*blixardv1.WatchResponse) error) error {
		return watch(ctx, req, func(step *blixardv1.WatchResponse) error {
			for _, part := range divideStep(step) {
				if err := send(part); err != nil {
					return err
				}
			}
			return nil
		})
	}
}

// divideStep returns the parts of a step. As in the API, removals come first and the revision last.
func divideStep(step *blixardv1.WatchResponse) []*blixardv1.WatchResponse {
	parts := []*blixardv1.WatchResponse{{Removed: step.Removed, Nodes: step.Nodes}}
	for vms := range slices.Chunk(step.Vms, vmsPerPart) {
		parts = append(parts, &blixardv1.WatchResponse{Vms: vms})
	}
	for events := range slices.Chunk(step.Events, eventsPerPart) {
		parts = append(parts, &blixardv1.WatchResponse{Events: events})
	}
	parts[len(parts)-1].Revision = step.Revision
	return parts
}
