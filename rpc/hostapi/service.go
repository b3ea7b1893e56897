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

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	"github.com/blixard/blixard/proto/blixard/host/v1/hostv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/chunk"
)

// Host is the data of this node that other nodes may request. All fields must be set. On a node that
// does not run VMs, the methods return errors.
type Host struct {
	Artifacts  Artifacts
	Logs       Logs
	Disks      Disks
	Nix        Nix
	Migrations Migrations
}

// service answers the calls for the logs, disks and artifacts on this host (HostService).
type service struct {
	store backend.Store
	host  Host
	keys  *Keys
}

// NewHandler returns the path of HostService, and its handler. Only requests that have passed the
// gate may reach the handler.
func NewHandler(store backend.Store, host Host, keys *Keys, opts ...connect.HandlerOption) (string, http.Handler) {
	path, handler := hostv1connect.NewHostServiceHandler(service{store, host, keys}, opts...)
	return path, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		handler.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), controllerKey{}, http.NewResponseController(w))))
	})
}

type controllerKey struct{}

// limitWrite bounds the time of the next write of a handler, so that a stalled caller can't hold a resource.
func limitWrite(ctx context.Context, timeout time.Duration) {
	if ctx.Err() == nil { // otherwise the gate may have set an earlier deadline
		_ = ctx.Value(controllerKey{}).(*http.ResponseController).SetWriteDeadline(time.Now().Add(timeout))
	}
}

// limitRead is limitWrite for the next read.
func limitRead(ctx context.Context, timeout time.Duration) {
	if ctx.Err() == nil {
		_ = ctx.Value(controllerKey{}).(*http.ResponseController).SetReadDeadline(time.Now().Add(timeout))
	}
}

// refusal converts an error of the Host for the calling node. Such an error is not a defect of this node.
func refusal(err error) error {
	switch {
	case err == nil, apierr.Code(err) != 0, errors.Is(err, context.Canceled):
		return err
	case errors.Is(err, fs.ErrNotExist):
		return apierr.NotFound(strings.ToValidUTF8(err.Error(), "?"), "")
	}
	return apierr.FailedPrecondition(strings.ToValidUTF8(err.Error(), "?"), "")
}

// exportStalled is how long the receiver of an export may stop reading. The receiver's disk may be slow, but a
// process is blocked during that time.
const exportStalled = 5 * time.Minute

// sendExport streams what export writes, with heartbeats.
func sendExport(ctx context.Context, stream *connect.ServerStream[hostv1.Chunk], export func(context.Context, io.Writer) error) error {
	var exporting sync.WaitGroup
	defer exporting.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r, w := io.Pipe()
	exporting.Go(func() { w.CloseWithError(export(ctx, w)) })
	send := func(data []byte, _ string) error {
		limitWrite(ctx, exportStalled)
		return stream.Send(&hostv1.Chunk{Data: data})
	}
	return refusal(chunk.Pump(ctx, r, send, func() error { return send(nil, "") }))
}
