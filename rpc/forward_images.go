package rpc

import (
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httputil"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/mtls"
)

// convertsImage has the procedures that convert a container image, and that may store the kernel of their server.
var convertsImage = map[string]bool{
	blixardv1connect.ImageServicePullImageProcedure:   true,
	blixardv1connect.ImageServiceImportImageProcedure: true,
}

// forwardedImageHeader prevents a loop between two servers that both convert no images.
const forwardedImageHeader = "Blixard-Forwarded-Image"

// forwardImages proxies pulls and imports to another server, in the name of the caller. It is for a server that can't run
// guests, such as a small arm64 machine that only votes, and so has no kernel for the first image of its cluster.
func forwardImages(store backend.Store, g *gate.Gate, tls *mtls.TLS, log *slog.Logger, next http.Handler) http.Handler {
	// An idle connection to a lost server would swallow the request. After a failed dial, the next server gets it.
	transport := newServerTransport(store, g, tls).http2
	transport.DisableKeepAlives = true

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		addresses := serversForImage(store, r)
		if len(addresses) == 0 {
			next.ServeHTTP(w, r)
			return
		}

		proxy := &httputil.ReverseProxy{
			Transport:     &serverTransport{addresses: func() []string { return addresses }, http1: transport, http2: transport},
			FlushInterval: -1, // flush after each write, because a response may be a stream
			ErrorLog:      slog.NewLogLogger(log.Handler(), slog.LevelDebug),
			Rewrite: func(r *httputil.ProxyRequest) {
				rewriteInCallersName(r, tls.Scheme())
				r.Out.Header.Set(forwardedImageHeader, "true")
			},
			ErrorHandler: func(w http.ResponseWriter, r *http.Request, cause error) {
				g.Reject(w, r, apierr.Unavailable(
					fmt.Sprintf("this server passes container images on to a server on x86-64, and can't reach one: %v", cause),
					"check 'blixard cluster status', and try again"))
			},
		}
		proxy.ServeHTTP(w, r)
	})
}

// serversForImage returns the addresses of the servers that may handle a request in place of this one, the best first.
// The state does not have the architecture of a node, but each host has that of the guests.
func serversForImage(store backend.Store, r *http.Request) []string {
	if !convertsImage[r.URL.Path] || r.Header.Get(forwardedImageHeader) != "" {
		return nil
	}
	view, err := store.State(r.Context(), backend.Stale)
	if err != nil {
		return nil // the handler reports it
	}

	var activeHosts, fencedHosts, others []string
	for server := range view.Servers {
		switch {
		case server.Id == store.Identity().ID, server.Lost:
		case server.Host == nil:
			others = append(others, server.Address)
		case server.Host.EpochState == logv1.EpochState_EPOCH_STATE_ACTIVE:
			activeHosts = append(activeHosts, server.Address)
		default:
			fencedHosts = append(fencedHosts, server.Address)
		}
	}
	return slices.Concat(activeHosts, fencedHosts, others)
}
