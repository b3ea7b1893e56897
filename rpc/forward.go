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

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/mtls"
)

// forwardToServer proxies requests to a server if this node is only a host. The server of the last
// request is tried first, and the next one only if the connection fails. A request that may have
// arrived is left to the client to retry, with its request id.
func forwardToServer(store backend.Store, g *gate.Gate, tls *mtls.TLS, log *slog.Logger, next http.Handler) http.Handler {
	transport := &serverTransport{store: store, duplex: g.Transport(client.DuplexTransport(tls)), h1: client.Transport(tls), h2: client.Transport(tls)}
	p := new(http.Protocols)
	p.SetHTTP2(true)
	p.SetUnencryptedHTTP2(true)
	transport.h2.Protocols = p
	proxy := &httputil.ReverseProxy{
		Transport:     transport,
		FlushInterval: -1, // streams
		ErrorLog:      slog.NewLogLogger(log.Handler(), slog.LevelDebug),
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL.Scheme = tls.Scheme()
			r.Out.URL.Host = "server"
			r.Out.Host = ""
			r.Out.Header.Del(gate.GuestHeader) // the server accepts it from nodes, and not from their users
			if r.In.ProtoMajor == 2 && r.Out.Body != nil {
				r.Out.Body = r.In.Body // the proxy's wrapper ignores Close, so the answer would end only after the client's input
			}
			r.Out.Header.Del("Authorization")
			r.Out.Header.Set(gate.LocalUserHeader, gate.CallerOf(r.In.Context()).Credential.LocalUser)
		},
		ErrorHandler: func(w http.ResponseWriter, r *http.Request, err error) {
			err = apierr.Unavailable(fmt.Sprintf("this host is not a server, and can't reach one: %v", err),
				"check that a server is running and reachable from here, and try again with the same request id")
			connect.NewErrorWriter().Write(w, r, gate.WireError(r.URL.Path, err))
		},
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		id := store.Identity()
		if id.ClusterID == "" || id.Server || !gate.NeedsServer(r.URL.Path) || gate.ForwardedUID(r.Context(), r.Header) != "" {
			next.ServeHTTP(w, r)
			return
		}
		if c := gate.CallerOf(r.Context()); !c.Local && !cluster.IsServer(c.Node) { // another host must not get this one's identity
			g.Reject(w, r, gate.Require(r.Context(), access.AsServer))
			return
		}
		if store.Status().Removed {
			g.Reject(w, r, backend.ErrRemoved(logv1.ErrorCode_ERROR_CODE_UNAUTHENTICATED))
			return
		}
		proxy.ServeHTTP(w, r)
	})
}

// serverTransport is a transport that chooses the server.
//
// For HTTP/1, RoundTrip returns only after the request body is closed. Otherwise net/http would
// close the body when the response begins, and the transport would treat its connection as broken.
// HTTP/2 is full duplex and needs no wait.
type serverTransport struct {
	store  backend.Store
	duplex http.RoundTripper
	h1, h2 *http.Transport
	cursor client.Cursor
}

func (f *serverTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	addresses := backend.ServerAddresses(f.store.Status())
	if len(addresses) == 0 {
		return nil, errors.New("no address of a server is known")
	}
	var t http.RoundTripper = f.h1
	if r.ProtoMajor == 2 || strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc") {
		t = f.h2
	}
	if client.IsDuplex(r) {
		t = f.duplex
	}
	if r.ProtoMajor != 1 || r.Body == nil {
		return f.cursor.Send(t, r, addresses)
	}
	closed := make(chan struct{})
	out := r.WithContext(r.Context())
	out.Body = &notifyingBody{r.Body, sync.OnceFunc(func() { close(closed) })}
	resp, err := f.cursor.Send(t, out, addresses)
	if err == nil {
		select {
		case <-closed: // a RoundTripper always closes the body
		case <-r.Context().Done():
		}
	}
	return resp, err
}

// notifyingBody calls notify when it is closed.
type notifyingBody struct {
	io.ReadCloser
	notify func()
}

func (c *notifyingBody) Close() error {
	defer c.notify()
	return c.ReadCloser.Close()
}
