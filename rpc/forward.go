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

	"github.com/blixard/blixard/core"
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
	proxy := &httputil.ReverseProxy{
		Transport:     newServerTransport(store, g, tls),
		FlushInterval: -1, // flush after each write, because a response may be a stream
		ErrorLog:      slog.NewLogLogger(log.Handler(), slog.LevelDebug),
		Rewrite:       func(r *httputil.ProxyRequest) { rewriteForServer(r, tls.Scheme()) },
		ErrorHandler:  reportNoServer,
	}

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !mustForward(store.Identity(), r) {
			next.ServeHTTP(w, r)
			return
		}

		// The server sees the key of this host. Another host must not act with this one's identity.
		caller := gate.CallerOf(r.Context())
		mayUseOurKey := caller.Local || cluster.IsServer(caller.Node)
		if !mayUseOurKey {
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

// mustForward reports whether this node has to pass a request on to a server.
func mustForward(self core.Identity, r *http.Request) bool {
	isOnlyHost := self.ClusterID != "" && !self.Server
	if !isOnlyHost || !gate.NeedsServer(r.URL.Path) {
		return false
	}

	// A server has sent such a request here because the guest is on this host.
	isForLocalGuest := gate.ForwardedUID(r.Context(), r.Header) != ""
	return !isForLocalGuest
}

// rewriteForServer turns the request of a caller into this host's request to a server.
func rewriteForServer(r *httputil.ProxyRequest, scheme string) {
	r.Out.URL.Scheme = scheme
	r.Out.URL.Host = "server" // serverTransport puts the address here
	r.Out.Host = ""

	// The proxy's wrapper ignores Close, so the answer would end only after the client's input.
	if r.In.ProtoMajor == 2 && r.Out.Body != nil {
		r.Out.Body = r.In.Body
	}

	// The server accepts GuestHeader and LocalUserHeader because a node sends them, so the caller must not
	// choose them. The caller counts as a local user of this host, and not as the owner of a token.
	r.Out.Header.Del(gate.GuestHeader)
	r.Out.Header.Del("Authorization")
	r.Out.Header.Set(gate.LocalUserHeader, gate.CallerOf(r.In.Context()).Credential.LocalUser)
}

// rewriteInCallersName turns the request of a caller into one that another server handles with the rights of that caller.
func rewriteInCallersName(r *httputil.ProxyRequest, scheme string) {
	rewriteForServer(r, scheme)
	r.Out.Header.Del(gate.LocalUserHeader)
	gate.ForwardCaller(r.In.Context(), r.Out.Header)
}

// reportNoServer responds to a request that the proxy could not complete.
func reportNoServer(w http.ResponseWriter, r *http.Request, cause error) {
	refusal := apierr.Unavailable(fmt.Sprintf("this host is not a server, and can't reach one: %v", cause),
		"check that a server is running and reachable from here, and try again with the same request id")
	_ = connect.NewErrorWriter().Write(w, r, gate.WireError(r.URL.Path, refusal)) // fails only if the client has left
}

// serverTransport is a transport that chooses the server.
//
// For HTTP/1, RoundTrip returns only after the request body is closed. Otherwise net/http would
// close the body when the response begins, and the transport would treat its connection as broken.
// HTTP/2 is full duplex and needs no wait.
type serverTransport struct {
	addresses    func() []string // of the servers to try
	duplex       http.RoundTripper
	http1, http2 *http.Transport
	cursor       client.Cursor
}

func newServerTransport(store backend.Store, g *gate.Gate, tls *mtls.TLS) *serverTransport {
	http2 := client.Transport(tls)
	http2.Protocols = new(http.Protocols)
	http2.Protocols.SetHTTP2(true)
	http2.Protocols.SetUnencryptedHTTP2(true)

	return &serverTransport{
		addresses: func() []string { return backend.ServerAddresses(store.Status()) },
		duplex:    g.Transport(client.DuplexTransport(tls)),
		http1:     client.Transport(tls),
		http2:     http2,
	}
}

func (t *serverTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	addresses := t.addresses()
	if len(addresses) == 0 {
		return nil, errors.New("no address of a server is known")
	}

	transport := t.transportFor(r)
	if r.ProtoMajor != 1 || r.Body == nil {
		return t.cursor.Send(transport, r, addresses)
	}

	bodyClosed := make(chan struct{})
	out := r.WithContext(r.Context()) // a shallow copy
	out.Body = &notifyingBody{ReadCloser: r.Body, notify: sync.OnceFunc(func() { close(bodyClosed) })}
	resp, err := t.cursor.Send(transport, out, addresses)
	if err != nil {
		return nil, err
	}

	select {
	case <-bodyClosed: // a RoundTripper always closes the body
	case <-r.Context().Done():
	}
	return resp, nil
}

// transportFor returns the transport with the version of HTTP that a request needs.
func (t *serverTransport) transportFor(r *http.Request) http.RoundTripper {
	isGRPC := strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc")
	switch {
	case client.IsDuplex(r):
		return t.duplex
	case r.ProtoMajor == 2 || isGRPC:
		return t.http2
	default:
		return t.http1
	}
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
