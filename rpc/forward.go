package rpc

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httputil"
	"strings"
	"sync"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/blixard/log/v1/logv1connect"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/client"
)

// localProcedures are never forwarded.
var localProcedures = map[string]bool{
	logv1connect.ArtifactServiceDownloadProcedure: true,

	blixardv1connect.ClusterServiceGetClusterProcedure:     true,
	blixardv1connect.ClusterServiceCreateClusterProcedure:  true,
	blixardv1connect.ClusterServiceJoinClusterProcedure:    true,
	blixardv1connect.ClusterServiceRejoinClusterProcedure:  true,
	blixardv1connect.ClusterServiceRestoreClusterProcedure: true,
}

// forwardToServer proxies requests to a server if this node is only a host. The server of the last
// request is tried first, and the next one only if the connection fails. A request that may have
// arrived is left to the client to retry, with its request id.
func (s *Server) forwardToServer(next http.Handler) http.Handler {
	fallback := &fallback{s: s, h1: client.Transport(s.cfg.TLS), h2: client.Transport(s.cfg.TLS)}
	p := new(http.Protocols)
	p.SetHTTP2(true)
	p.SetUnencryptedHTTP2(true)
	fallback.h2.Protocols = p
	proxy := &httputil.ReverseProxy{
		Transport:     fallback,
		FlushInterval: -1, // streams
		ErrorLog:      slog.NewLogLogger(s.cfg.Log.Handler(), slog.LevelDebug),
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL.Scheme = s.cfg.TLS.Scheme()
			r.Out.URL.Host = "server"
			r.Out.Host = ""
			r.Out.Header.Del(guestHeader) // the server accepts it from nodes, and not from their users
			if r.In.ProtoMajor == 2 && r.Out.Body != nil {
				r.Out.Body = r.In.Body // the proxy's wrapper ignores Close, so the answer would end only after the client's input
			}
			r.Out.Header.Del("Authorization")
			r.Out.Header.Set(localUserHeader, callerOf(r.In.Context()).credential.LocalUser)
		},
		ErrorHandler: func(w http.ResponseWriter, r *http.Request, err error) {
			err = apierr.Wire(apierr.Refuse(logv1.ErrorCode_ERROR_CODE_NO_QUORUM, "", fmt.Sprintf("this host is not a server, and can't reach one: %v", err),
				"check that a server is running and reachable from here, and try again with the same request id"), "")
			if isPublic(r.URL.Path) {
				err = publicError(err)
			}
			connect.NewErrorWriter().Write(w, r, err)
		},
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		id := s.cfg.Backend.Status().Identity
		if id.ClusterID == "" || id.Server || localProcedures[r.URL.Path] || forwardedUID(r.Context(), r.Header) != "" || !isAPI(r.URL.Path) {
			next.ServeHTTP(w, r)
			return
		}
		if c := callerOf(r.Context()); !c.local && !cluster.IsServer(c.Node) { // another host must not get this one's identity
			s.reject(w, r, require(r.Context(), cluster.AsServer))
			return
		}
		if s.cfg.Backend.Status().Removed {
			s.reject(w, r, errRemoved(logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED))
			return
		}
		proxy.ServeHTTP(w, r)
	})
}

// isAPI reports whether a path belongs to the API that servers answer.
func isAPI(path string) bool {
	return strings.HasPrefix(path, "/blixard.log.v1.") || isPublic(path)
}

// fallback is a transport that chooses the server.
//
// For HTTP/1, RoundTrip returns only after the request body is closed. Otherwise net/http would
// close the body when the response begins, and the transport would treat its connection as broken.
// HTTP/2 is full duplex and needs no wait.
type fallback struct {
	s      *Server
	h1, h2 *http.Transport
	cursor client.Cursor
}

func (f *fallback) RoundTrip(r *http.Request) (*http.Response, error) {
	addresses := ServerAddresses(f.s.cfg.Backend.Status())
	if len(addresses) == 0 {
		return nil, errors.New("it has no address of a server")
	}
	var t http.RoundTripper = f.h1
	if r.ProtoMajor == 2 || strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc") {
		t = f.h2
	}
	if client.IsDuplex(r) {
		t = f.s.duplex
	}
	if r.ProtoMajor != 1 || r.Body == nil {
		return f.cursor.Send(t, r, addresses)
	}
	ended := make(chan struct{})
	whole := r.WithContext(r.Context())
	whole.Body = &onClose{r.Body, sync.OnceFunc(func() { close(ended) })}
	resp, err := f.cursor.Send(t, whole, addresses)
	if err == nil {
		select {
		case <-ended: // a RoundTripper always closes the body
		case <-r.Context().Done():
		}
	}
	return resp, err
}

// onClose calls notify when it is closed.
type onClose struct {
	io.ReadCloser
	notify func()
}

func (c *onClose) Close() error {
	defer c.notify()
	return c.ReadCloser.Close()
}
