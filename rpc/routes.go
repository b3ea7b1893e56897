package rpc

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"runtime/debug"
	"strings"

	"connectrpc.com/connect"
	"connectrpc.com/grpchealth"
	"connectrpc.com/grpcreflect"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/panics"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/blixard/log/v1/logv1connect"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/api"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/backup/recovery"
	"github.com/blixard/blixard/rpc/backup/restore"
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
	// maxHealthRequest bounds a health check, which anyone may send.
	maxHealthRequest = 1 << 10
)

// refusePanics turns the panic of a handler into an error. Dry runs and forecasts execute the code of decisions, and
// so share its bugs. A client would take a broken stream for a lost server, and try each other one.
func refusePanics(log *slog.Logger) connect.HandlerOption {
	return connect.WithRecover(func(_ context.Context, spec connect.Spec, _ http.Header, value any) error {
		cause := panics.Describe(value)
		if bug, ok := value.(*logv1.Bug); ok {
			cause = bug.Cause
		}

		log.Error("a bug in Blixard has ended a request", "procedure", spec.Procedure, "cause", cause, "stack", string(debug.Stack()))
		return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_INTERNAL, "", "a bug in Blixard has ended this request: "+cause, "report the bug with this message")
	})
}

// routes returns the handler for all paths of a node. stopping ends at Shutdown.
func (s *Server) routes(stopping context.Context, cfg Config, store backend.Store, changes *gate.Submitter) http.Handler {
	base := connect.WithHandlerOptions(
		connect.WithReadMaxBytes(maxRequest),
		connect.WithCompressMinBytes(compressFrom),
		connect.WithInterceptors( // the outermost one first
			requestLog{store: store, log: cfg.Log, onRequest: cfg.OnRequest, onStream: cfg.OnStream},
			wireErrors{stopping},
			rejectUnknown{},
			reduceAnswers{},
			auditExports{s.auditor},
		),
		refusePanics(cfg.Log),
	)
	opts := connect.WithHandlerOptions(base, api.WithCodecs())
	mux := http.NewServeMux()

	// The public API.
	publicServices := s.addPublicServices(mux, cfg, store, changes, opts)
	mux.Handle("GET "+gate.WatchPath, endAtShutdown(stopping, api.NewWatchHandler(store)))
	reflector := grpcreflect.NewStaticReflector(publicServices...)
	mux.Handle(grpcreflect.NewHandlerV1(reflector))
	mux.Handle(grpcreflect.NewHandlerV1Alpha(reflector))

	// The calls of other nodes.
	members := hostapi.NewMemberService(store, changes, s.Gate, cfg.TLS, s.Keys)
	mux.Handle(logv1connect.NewMemberServiceHandler(members, opts))
	mux.Handle(hostapi.NewHandler(s.Hosts, s.Keys, base))
	mux.Handle(gate.MigrationPath, hostapi.TransferHandler{Store: store, Migrations: cfg.Host.Migrations, Stopping: stopping, Log: cfg.Log})
	mux.Handle(peer.Path, cfg.Peers)
	mux.Handle("POST "+gate.RestoredPath, hostapi.ProofHandler(cfg.Membership.TakeProof))

	// Monitoring.
	checker := health{stopping: stopping, static: grpchealth.NewStaticChecker(publicServices...)}
	mux.Handle(grpchealth.NewHandler(checker, connect.WithReadMaxBytes(maxHealthRequest)))
	mux.Handle("GET "+gate.HealthPath, checker)
	mux.Handle("GET "+gate.MetricsPath, metrics{store: store, gate: s.Gate, hosts: s.Hosts, local: cfg.Metrics})

	// A request passes these wrappers from the last to the first.
	handler := nameServers(store, mux)
	if cfg.Containers == nil {
		handler = forwardImages(store, s.Gate, cfg.TLS, cfg.Log, handler)
	}
	handler = forwardToRepository(store, s.Gate, cfg.TLS, cfg.Log, handler)
	handler = forwardToServer(store, s.Gate, cfg.TLS, cfg.Log, handler)
	return rejectOversized(handler)
}

// addPublicServices adds the services of the public API to mux, and returns their full names.
func (s *Server) addPublicServices(mux *http.ServeMux, cfg Config, store backend.Store, changes *gate.Submitter, opts connect.HandlerOption) []string {
	var names []string
	add := func(path string, handler http.Handler) {
		mux.Handle(path, handler)
		names = append(names, strings.Trim(path, "/"))
	}

	sealer := cmp.Or[api.Sealer](cfg.Sealer, s.Keys)
	clusterService := api.NewClusterService(store, changes, cfg.Membership, cfg.TLS, cfg.Version, cfg.Survey, s.Keys)
	diskService := api.NewDiskService(store, changes, s.Hosts)
	restoreService := restore.Service{
		Disks:        diskService,
		Store:        store,
		Changes:      changes,
		Hosts:        s.Hosts,
		Keys:         s.Keys,
		Artifacts:    cfg.Host.Artifacts,
		Repositories: s.Repositories,
	}

	add(blixardv1connect.NewAccessServiceHandler(api.NewAccessService(store, changes, cfg.Membership, s.Keys), opts))
	add(blixardv1connect.NewAlertServiceHandler(api.NewAlertService(store, changes, s.Keys, &s.Notifier), opts))
	add(blixardv1connect.NewIngressServiceHandler(s.Ingress, opts))
	add(blixardv1connect.NewBackupServiceHandler(api.NewBackupService(store, changes, s.Repositories, s.Hosts), opts))
	add(blixardv1connect.NewClusterServiceHandler(clusterService, opts))
	add(blixardv1connect.NewDiskServiceHandler(diskService, opts))
	add(blixardv1connect.NewEventServiceHandler(api.NewEventService(store), opts))
	add(blixardv1connect.NewFlakeServiceHandler(api.NewFlakeService(store, s.Hosts, s.Keys), opts))
	add(blixardv1connect.NewGuestServiceHandler(api.NewGuestService(store, s.Hosts, cfg.Guests, s.auditor), opts))
	add(blixardv1connect.NewImageServiceHandler(api.NewImageService(s.Images), opts))
	add(blixardv1connect.NewAddressServiceHandler(api.NewAddressService(store, changes), opts))
	add(blixardv1connect.NewNetworkServiceHandler(api.NewNetworkService(store, changes), opts))
	add(blixardv1connect.NewNodeServiceHandler(api.NewNodeService(store, changes, s.Hosts), opts))
	add(blixardv1connect.NewRestoreServiceHandler(restoreService, opts))
	add(blixardv1connect.NewSecretServiceHandler(api.NewSecretService(store, changes, sealer), opts))
	add(blixardv1connect.NewSessionServiceHandler(api.NewSessionService(store, changes), opts))
	add(blixardv1connect.NewSnapshotServiceHandler(api.NewSnapshotService(store, changes), opts))
	add(blixardv1connect.NewVMServiceHandler(api.NewVMService(store, changes, s.Hosts, sealer, cfg.CheckVM, cfg.Survey), opts))
	add(blixardv1connect.NewVolumeServiceHandler(api.NewVolumeService(store, changes, s.Conditions), opts))
	add(blixardv1connect.NewWatchServiceHandler(api.NewWatchService(store), opts))

	recoveryService := &recovery.Service{
		Store:     store,
		Changes:   changes,
		Restore:   cfg.Membership.Restore,
		Trials:    cfg.Membership,
		Cluster:   clusterService,
		Artifacts: cfg.Host.Artifacts,
		Keys:      s.Keys,
		Keyring:   cfg.Keyring,
		Dir:       cfg.BackupDir,
	}
	add(blixardv1connect.NewRecoveryServiceHandler(recoveryService, opts))
	return names
}

// nameServers adds the addresses of the servers and of the leader to the answers of the public API.
func nameServers(store backend.Store, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// Without a quorum, the list may be older than the client's.
		status := store.Status()
		hasCurrentList := status.Identity.Server && status.Quorum && !status.Removed
		isRemoteClient := r.TLS != nil && gate.IsPublic(r.URL.Path)
		if hasCurrentList && isRemoteClient {
			setServerHeaders(w.Header(), status)
		}

		next.ServeHTTP(w, r)
	})
}

func setServerHeaders(header http.Header, status core.Status) {
	for _, server := range status.Servers {
		if server.Id == status.Leader && server.Id != status.Identity.ID {
			header.Set(client.LeaderHeader, server.Address)
		}
	}

	// ServerAddresses puts the leader first, but this list must not change with an election.
	status.Leader = 0
	header.Set(client.ServersHeader, strings.Join(backend.ServerAddresses(status), ","))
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
		// The limit is for one message, and a stream may have many.
		contentType := r.Header.Get("Content-Type")
		isStream := strings.HasPrefix(contentType, "application/connect+") || strings.HasPrefix(contentType, "application/grpc")
		if isStream || r.ContentLength <= maxRequest {
			next.ServeHTTP(w, r)
			return
		}

		// A client without "Expect: 100-continue" is already sending, and would lose an early response.
		if r.Header.Get("Expect") == "" {
			_, _ = io.CopyN(io.Discard, r.Body, chunk.MaxDrain)
		}

		refusal := apierr.Invalid("",
			fmt.Sprintf("the request has %d bytes, and the limit is %d", r.ContentLength, maxRequest),
			"divide a batch; upload kernels, initrds and disks with 'blixard image upload', and use their digests in the spec")
		w.Header().Set("Connection", "close")
		tooLarge := withStatus{w, http.StatusRequestEntityTooLarge}
		_ = connect.NewErrorWriter().Write(tooLarge, r, gate.WireError(r.URL.Path, refusal)) // fails only if the client has left
	})
}

// withStatus overrides the HTTP status of a response.
type withStatus struct {
	http.ResponseWriter
	status int
}

func (w withStatus) WriteHeader(int) { w.ResponseWriter.WriteHeader(w.status) }
