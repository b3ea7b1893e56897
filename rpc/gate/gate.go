package gate

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/peer"
)

// The values of the argument stale of backend.Store.
const (
	staleRead        = true
	linearizableRead = false
)

// Gate decides about the requests that a node receives, and adds tickets to those that it sends.
type Gate struct {
	// SignTicket and VerifyTicket are those of package mtls. The simulator replaces them, because its keys are only names.
	SignTicket   func(cluster string, generation uint64, ticket []byte) (string, error)
	VerifyTicket func(signed, cluster string, generation uint64) (ticket []byte, signer string, ok bool)
	// Now is the wall clock, by which tokens end.
	Now func() time.Time
	// ReadGuards returns the state by which Reduce decides. The simulator records it apart from a handler's reads.
	ReadGuards func(context.Context) (*cluster.State, error)

	store backend.Store
	tls   *mtls.TLS
	log   *slog.Logger
	// http calls other nodes.
	http     *http.Client
	warnings throttle
	// open has each *openRequest.
	open sync.Map
}

// New returns the gate of a node.
func New(store backend.Store, tls *mtls.TLS, log *slog.Logger) *Gate {
	g := &Gate{SignTicket: tls.SignTicket, VerifyTicket: mtls.VerifyTicket, Now: time.Now, store: store, tls: tls, log: log}
	g.ReadGuards = func(ctx context.Context) (*cluster.State, error) { return store.State(ctx, staleRead) }
	g.http = &http.Client{Transport: g.Transport(client.Transport(tls)), CheckRedirect: refuseRedirect}
	return g
}

// refuseRedirect keeps a host from directing a server's request, and so a ticket, to another object.
func refuseRedirect(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }

// HTTPClient returns the client for calls to other nodes, which adds the tickets that they require.
func (g *Gate) HTTPClient() *http.Client { return g.http }

// Wrap returns a handler that passes on only the requests that their callers may make. CallerOf returns the
// caller from the context of such a request, except at the open paths and at the channel between nodes.
func (g *Gate) Wrap(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// The read deadline of watchRight can cancel all later requests of an HTTP/1 connection, so close it.
		if r.Context().Err() != nil {
			panic(http.ErrAbortHandler)
		}

		if refusal, isRefused := r.Context().Value(refusalKey{}).(error); isRefused {
			w.Header().Set("Connection", "close")
			g.Reject(w, r, refusal)
			return
		}

		path := r.URL.Path
		if isOpenPath(path) {
			next.ServeHTTP(w, r)
			return
		}

		caller, err := g.Admit(r)
		if err != nil {
			g.Reject(w, r, err)
			return
		}
		if path == peer.Path {
			next.ServeHTTP(w, r)
			return
		}

		ctx, stop := g.watchRight(WithCaller(r.Context(), caller), w, r)
		defer stop()
		next.ServeHTTP(w, r.WithContext(ctx))
	})
}

// Admit returns the caller of a request, or why the request is refused. Unlike Wrap, it decides only once.
func (g *Gate) Admit(r *http.Request) (Caller, error) {
	caller, err := identifyCaller(r, g.store.Identity())
	if err != nil {
		return caller, err
	}

	if r.URL.Path == peer.Path {
		return caller, g.admitPeer(r, caller)
	}

	caller, err = g.authorize(r.Context(), caller, r.URL.Path)
	if err != nil || r.Header.Get(callerHeader) == "" {
		return caller, err
	}
	return g.admitForwarded(r, caller)
}

// Reject responds with an error, and logs it if it is a denial.
func (g *Gate) Reject(w http.ResponseWriter, r *http.Request, err error) {
	host, _, _ := net.SplitHostPort(r.RemoteAddr) // empty at the Unix socket
	if apierr.IsDenial(err) && g.warnings.allow(host+" "+err.Error()) {
		g.log.Warn("rejected a request", "from", host, "path", Truncate(r.URL.Path), "reason", err)
	}

	_ = connect.NewErrorWriter().Write(w, r, WireError(r.URL.Path, err)) // fails only if the client has left
}

// WireError converts an error, which may be nil, for the caller of a path. The public API has its own details.
func WireError(path string, err error) error {
	wireErr := apierr.Wire(err)
	if wireErr != nil && IsPublic(path) {
		return apierr.Public(wireErr)
	}
	return wireErr
}
