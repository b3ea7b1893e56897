package hostapi

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"net/http"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/proto/advice"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	"github.com/blixard/blixard/proto/blixard/host/v1/hostv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/chunk"
)

// The values of the argument stale of backend.Store.
const (
	staleRead        = true
	linearizableRead = false
)

// Host is the data of this node that other nodes may request. All fields must be set. On a node that
// does not run VMs, the methods return errors.
type Host struct {
	Artifacts  Artifacts
	Logs       Logs
	Disks      Disks
	Shares     Shares
	Imports    Imports
	Nix        Nix
	Migrations Migrations
	Ingress    Ingress
	Stats      Stats
	Space      Space
	Conditions Conditions
	Blocks     Blocks
}

// service answers the calls for the logs, disks and artifacts on this host (HostService).
type service struct {
	store backend.Store
	host  Host
	keys  *Keys
	tails *keptTails

	conditions conditionReader
}

// NewHandler returns the path of HostService, and its handler for the node of a client. Only requests that have passed the
// gate may reach the handler.
func NewHandler(c *Client, keys *Keys, opts ...connect.HandlerOption) (string, http.Handler) {
	path, handler := hostv1connect.NewHostServiceHandler(service{c.store, c.local, keys, &c.tails, c.conditions}, opts...)
	return path, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx := context.WithValue(r.Context(), controllerKey{}, http.NewResponseController(w))
		handler.ServeHTTP(w, r.WithContext(ctx))
	})
}

// controllerKey is the context key of a call's http.ResponseController, which Connect does not give to handlers.
type controllerKey struct{}

func controllerOf(ctx context.Context) *http.ResponseController {
	return ctx.Value(controllerKey{}).(*http.ResponseController)
}

// limitWrite bounds the time of the next write of a handler, so that a stalled caller can't hold a resource.
func limitWrite(ctx context.Context, timeout time.Duration) {
	if ctx.Err() == nil { // otherwise the gate may have set an earlier deadline
		_ = controllerOf(ctx).SetWriteDeadline(time.Now().Add(timeout))
	}
}

// limitRead is limitWrite for the next read.
func limitRead(ctx context.Context, timeout time.Duration) {
	if ctx.Err() == nil {
		_ = controllerOf(ctx).SetReadDeadline(time.Now().Add(timeout))
	}
}

// refusal converts an error of the Host for the calling node. Such an error is not a defect of this node.
func refusal(err error) error {
	isRefusal := apierr.Code(err) != 0
	if err == nil || isRefusal || errors.Is(err, context.Canceled) {
		return err
	}

	message := strings.ToValidUTF8(err.Error(), "?") // Protobuf rejects other strings
	remedy := advice.RemedyOf(err).String()
	if errors.Is(err, fs.ErrNotExist) {
		return apierr.NotFound(message, remedy)
	}
	return apierr.FailedPrecondition(message, remedy)
}

// exportStalled is how long the receiver of an export may stop reading. The receiver's disk may be slow, but a
// process is blocked during that time.
const exportStalled = 5 * time.Minute

// sendExport streams what export writes, with heartbeats.
func sendExport(ctx context.Context, stream *connect.ServerStream[hostv1.Chunk], export func(context.Context, io.Writer) error) error {
	// At the return, cancel runs first and ends the export, so that Wait does not block.
	var exporting sync.WaitGroup
	defer exporting.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	exported, w := io.Pipe()
	exporting.Go(func() { w.CloseWithError(export(ctx, w)) })

	send := func(data []byte, _ string) error {
		limitWrite(ctx, exportStalled)
		return stream.Send(&hostv1.Chunk{Data: data})
	}
	beat := func() error { return send(nil, "") }
	return refusal(chunk.Pump(ctx, exported, send, beat))
}
