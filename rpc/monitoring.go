package rpc

import (
	"context"
	"io"
	"net/http"

	"connectrpc.com/grpchealth"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/hostapi"
)

// health answers health checks by gRPC and by plain HTTP. The node is healthy until Shutdown.
type health struct {
	stopping context.Context
	static   *grpchealth.StaticChecker
}

func (h health) Check(ctx context.Context, req *grpchealth.CheckRequest) (*grpchealth.CheckResponse, error) {
	out, err := h.static.Check(ctx, req)
	if err == nil && h.stopping.Err() != nil {
		out = &grpchealth.CheckResponse{Status: grpchealth.StatusNotServing}
	}
	return out, err
}

func (h health) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	if h.stopping.Err() != nil {
		http.Error(w, "stopping", http.StatusServiceUnavailable)
		return
	}
	io.WriteString(w, "ok\n")
}

// maxMetrics bounds the response of another node.
const maxMetrics = 64 << 20

// metrics responds with the metrics of this node, or of the one in the parameter node. Hosts
// must not see tokens, so a server fetches theirs.
type metrics struct {
	store backend.Store
	gate  *gate.Gate
	hosts *hostapi.Client
	local http.Handler
}

func (m metrics) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	name := r.URL.Query().Get("node")
	if name == "" || name == m.store.Identity().Name {
		m.local.ServeHTTP(w, r)
		return
	}
	_, n, err := backend.Find(r.Context(), m.store, name, true, (*cluster.State).NodeByName, text.NodeNotFound)
	if err != nil {
		m.gate.Reject(w, r, err)
		return
	}
	body, err := m.hosts.Metrics(r.Context(), n)
	if err != nil {
		m.gate.Reject(w, r, err)
		return
	}
	defer body.Close()
	w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
	if _, err := io.Copy(w, io.LimitReader(body, maxMetrics)); err != nil {
		panic(http.ErrAbortHandler) // a part must not pass for the whole
	}
}
