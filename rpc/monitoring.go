package rpc

import (
	"io"
	"net/http"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
)

func (s *Server) serveHealth(w http.ResponseWriter, _ *http.Request) {
	if s.stopping.Err() != nil {
		http.Error(w, "stopping", http.StatusServiceUnavailable)
		return
	}
	io.WriteString(w, "ok\n")
}

// maxMetrics bounds the answer of another node.
const maxMetrics = 64 << 20

// serveMetrics answers with the metrics of this node, or of the one in the parameter node. Hosts
// must not see tokens, so a server fetches theirs.
func (s *Server) serveMetrics(w http.ResponseWriter, r *http.Request) {
	name := r.URL.Query().Get("node")
	if name == "" || name == s.cfg.Backend.Status().Identity.Name {
		s.cfg.Metrics.ServeHTTP(w, r)
		return
	}
	_, n, err := findNamed(r.Context(), s, name, true, (*cluster.State).NodeByName, text.NodeNotFound)
	if err != nil {
		s.reject(w, r, err)
		return
	}
	resp, err := s.askHost(r.Context(), http.MethodGet, n, metricsPath, nil, nil)
	if err != nil {
		s.reject(w, r, err)
		return
	}
	defer resp.Body.Close()
	w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
	if _, err := io.Copy(w, io.LimitReader(resp.Body, maxMetrics)); err != nil {
		panic(http.ErrAbortHandler) // a part must not pass for the whole
	}
}
