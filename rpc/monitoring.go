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
	status, err := h.static.Check(ctx, req)
	if err != nil {
		return nil, err
	}
	if h.stopping.Err() != nil {
		return &grpchealth.CheckResponse{Status: grpchealth.StatusNotServing}, nil
	}
	return status, nil
}

func (h health) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	if h.stopping.Err() != nil {
		http.Error(w, "stopping", http.StatusServiceUnavailable)
		return
	}
	_, _ = io.WriteString(w, "ok\n") // fails only if the client has left
}

// maxMetrics bounds the response of another node, in bytes.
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

	const stale = true
	_, node, err := backend.Find(r.Context(), m.store, name, stale, (*cluster.State).NodeByName, text.NodeNotFound)
	if err != nil {
		m.gate.Reject(w, r, err)
		return
	}
	body, err := m.hosts.Metrics(r.Context(), node)
	if err != nil {
		m.gate.Reject(w, r, err)
		return
	}
	defer body.Close()

	w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
	if _, err := io.Copy(w, io.LimitReader(body, maxMetrics)); err != nil {
		panic(http.ErrAbortHandler) // breaks the connection, or the scraper would take a part for the whole
	}
}
