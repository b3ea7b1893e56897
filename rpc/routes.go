package rpc

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"

	"connectrpc.com/connect"
	"connectrpc.com/grpchealth"
	"connectrpc.com/grpcreflect"

	"github.com/blixard/blixard/proto/blixard/log/v1/logv1connect"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/api"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/chunk"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/rpc/peer"
)

const (
	// maxRequest bounds one message of a client: a spec is small, and an upload comes in chunks of at most 1 MiB.
	maxRequest = 4 << 20
	// compressFrom is the size of the smallest response that is compressed. For small responses, gzip
	// halves the throughput.
	compressFrom = 256 << 10
)

// routes returns the handler for all paths of a node. stopping ends at Shutdown.
func (s *Server) routes(stopping context.Context, cfg Config, store backend.Store, changes *gate.Submitter) http.Handler {
	base := connect.WithHandlerOptions(
		connect.WithReadMaxBytes(maxRequest),
		connect.WithCompressMinBytes(compressFrom),
		connect.WithInterceptors(requestLog{store, cfg.Log, cfg.OnRequest, cfg.OnStream}, wireErrors{stopping}, rejectUnknown{}, hideVariables{}),
	)
	opts := connect.WithHandlerOptions(base, api.WithCodecs())
	mux := http.NewServeMux()

	var public []string
	handlePublic := func(path string, h http.Handler) {
		mux.Handle(path, h)
		public = append(public, strings.Trim(path, "/"))
	}
	handlePublic(blixardv1connect.NewAccessServiceHandler(api.NewAccessService(store, changes, cfg.Membership, s.Keys), opts))
	clusterService := api.NewClusterService(store, changes, cfg.Membership, cfg.TLS, cfg.Version, cfg.Survey, s.Keys)
	handlePublic(blixardv1connect.NewClusterServiceHandler(clusterService, opts))
	handlePublic(blixardv1connect.NewDiskServiceHandler(api.NewDiskService(store, changes, s.Hosts), opts))
	handlePublic(blixardv1connect.NewEventServiceHandler(api.NewEventService(store), opts))
	handlePublic(blixardv1connect.NewFlakeServiceHandler(api.NewFlakeService(store, s.Hosts, s.Keys, s.Images), opts))
	handlePublic(blixardv1connect.NewGuestServiceHandler(api.NewGuestService(store, s.Hosts, cfg.Guests), opts))
	handlePublic(blixardv1connect.NewImageServiceHandler(api.NewImageService(s.Images), opts))
	handlePublic(blixardv1connect.NewAddressServiceHandler(api.NewAddressService(store, changes), opts))
	handlePublic(blixardv1connect.NewNetworkServiceHandler(api.NewNetworkService(store, changes), opts))
	handlePublic(blixardv1connect.NewNodeServiceHandler(api.NewNodeService(store, changes, s.Hosts), opts))
	handlePublic(blixardv1connect.NewSecretServiceHandler(api.NewSecretService(store, changes, s.Keys), opts))
	handlePublic(blixardv1connect.NewSessionServiceHandler(api.NewSessionService(changes), opts))
	handlePublic(blixardv1connect.NewSnapshotServiceHandler(api.NewSnapshotService(store, changes, s.Hosts), opts))
	handlePublic(blixardv1connect.NewVMServiceHandler(api.NewVMService(store, changes, s.Hosts, s.Keys, cfg.CheckVM), opts))
	handlePublic(blixardv1connect.NewVolumeServiceHandler(api.NewVolumeService(store, changes), opts))
	handlePublic(blixardv1connect.NewWatchServiceHandler(api.NewWatchService(store), opts))
	mux.Handle("GET "+gate.WatchPath, endAtShutdown(stopping, api.NewWatchHandler(store)))
	reflector := grpcreflect.NewStaticReflector(public...)
	mux.Handle(grpcreflect.NewHandlerV1(reflector))
	mux.Handle(grpcreflect.NewHandlerV1Alpha(reflector))

	mux.Handle(logv1connect.NewMemberServiceHandler(hostapi.NewMemberService(store, changes, s.Gate, cfg.TLS), opts))
	mux.Handle(hostapi.NewHandler(store, cfg.Host, s.Keys, base))
	mux.Handle(gate.MigrationPath, hostapi.TransferHandler{Store: store, Migrations: cfg.Host.Migrations, Stopping: stopping, Log: cfg.Log})
	mux.Handle(peer.Path, cfg.Peers)
	mux.Handle("POST "+gate.RestoredPath, hostapi.ProofHandler(cfg.Membership.TakeProof))

	health := health{stopping, grpchealth.NewStaticChecker(public...)}
	mux.Handle(grpchealth.NewHandler(health, connect.WithReadMaxBytes(1<<10)))
	mux.Handle("GET "+gate.HealthPath, health)
	mux.Handle("GET "+gate.MetricsPath, metrics{store, s.Gate, s.Hosts, cfg.Metrics})

	return rejectOversized(forwardToServer(store, s.Gate, cfg.TLS, cfg.Log, nameServers(store, mux)))
}

// nameServers adds the addresses of the servers and of the leader to the answers of the public API. Without a
// quorum, the list may be older than the client's.
func nameServers(store backend.Store, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if st := store.Status(); r.TLS != nil && gate.IsPublic(r.URL.Path) && st.Identity.Server && st.Quorum && !st.Removed {
			for _, n := range st.Servers {
				if n.Id == st.Leader && n.Id != st.Identity.ID {
					w.Header().Set(client.LeaderHeader, n.Address)
				}
			}
			st.Leader = 0 // the order does not change with an election
			w.Header().Set(client.ServersHeader, strings.Join(backend.ServerAddresses(st), ","))
		}
		next.ServeHTTP(w, r)
	})
}

// endAtShutdown ends the context of a plain HTTP stream when stopping ends.
func endAtShutdown(stopping context.Context, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := untilShutdown(r.Context(), stopping)
		defer cancel()
		next.ServeHTTP(w, r.WithContext(ctx))
	})
}

// rejectOversized rejects a request whose Content-Length exceeds maxRequest, with status 413.
// Connect would return RESOURCE_EXHAUSTED (HTTP 429), which invites a useless retry.
func rejectOversized(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		stream := strings.HasPrefix(r.Header.Get("Content-Type"), "application/connect+") || strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc")
		if stream || r.ContentLength <= maxRequest {
			next.ServeHTTP(w, r)
			return
		}
		err := apierr.Invalid("",
			fmt.Sprintf("the request has %d bytes, and the limit is %d", r.ContentLength, maxRequest),
			"divide a batch; upload kernels, initrds and disks with 'blixard image push', and use their digests in the spec")
		if r.Header.Get("Expect") == "" { // the client is sending, and would lose an early response
			io.CopyN(io.Discard, r.Body, chunk.MaxDrain)
		}
		w.Header().Set("Connection", "close")
		connect.NewErrorWriter().Write(withStatus{w, http.StatusRequestEntityTooLarge}, r, gate.WireError(r.URL.Path, err))
	})
}

// withStatus overrides the HTTP status of a response.
type withStatus struct {
	http.ResponseWriter
	status int
}

func (w withStatus) WriteHeader(int) { w.ResponseWriter.WriteHeader(w.status) }
