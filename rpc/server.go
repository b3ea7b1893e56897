package rpc

import (
	"context"
	"errors"
	"log"
	"log/slog"
	"net"
	"net/http"
	"time"

	"connectrpc.com/connect"
	"connectrpc.com/grpchealth"
	"connectrpc.com/grpcreflect"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/blixard/log/v1/logv1connect"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/hostkey"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/peer"
)

// Config holds the dependencies of a Server.
type Config struct {
	Backend Backend
	Blobs   Blobs
	// Logs may be nil on a node that is not a host.
	Logs Logs
	// Guests may be nil on a node that is not a host.
	Guests Guests
	// Disks may be nil on a node that is not a host.
	Disks Disks
	// LeftDisks may be nil on a node that is not a host.
	LeftDisks LeftDisks
	// Containers may be nil on a node that stores no container images.
	Containers *Containers
	// Closures may be nil where there is no Nix.
	Closures Closures
	// NixHost may be nil where there is no Nix.
	NixHost NixHost
	// Keyring encrypts SSH host keys. Keyring may be nil on a node that is not a server.
	Keyring *hostkey.Keyring
	// Arrivals may be nil on a node that is not a host.
	Arrivals Arrivals
	// CheckVM, if set, runs further checks on a valid spec that need a program such as Nix. A *Refusal
	// rejects the spec.
	CheckVM func(ctx context.Context, spec *logv1.VMSpec) error
	Peers   *peer.Peers
	TLS     *mtls.TLS
	// Metrics, if set, serves /metrics.
	Metrics http.Handler
	// Answered, if set, is called after each unary request.
	Answered func(procedure string, err error, took time.Duration)
	// Opened, if set, is called when a stream begins. The returned function is called when the stream
	// ends.
	Opened func(procedure string) (ended func(err error))
	// Version is the version of the binary.
	Version string
	// Log may be nil.
	Log *slog.Logger
}

// Server handles all requests on a node's port.
type Server struct {
	cfg        Config
	http       *http.Server
	complaints *complaints
	budgets    budgets
	// nodeClient calls other nodes.
	nodeClient *http.Client
	duplex     http.RoundTripper
	// stopping is cancelled by Shutdown, and ends the streams.
	stopping context.Context
	stop     context.CancelFunc
}

const (
	// maxRequest bounds one message of a client: a spec is small, and an upload
	// comes in pieces of 1 MiB.
	maxRequest = 4 << 20
	// compressFrom is the size of the smallest response that is compressed. For small responses, gzip
	// halves the throughput.
	compressFrom = 256 << 10
	// maxStreams is how many calls and streams a client may have open on one HTTP/2
	// connection. Go's default of 250 makes the next call of a gRPC channel wait.
	maxStreams = 10_000
)

// NewServer returns a server. Call Serve to start it.
func NewServer(cfg Config) *Server {
	if cfg.Log == nil {
		cfg.Log = slog.Default()
	}
	s := &Server{cfg: cfg}
	s.nodeClient, s.duplex = &http.Client{Transport: ticketTransport{client.Transport(cfg.TLS), s}, CheckRedirect: refuseRedirect}, ticketTransport{client.DuplexTransport(cfg.TLS), s}
	s.complaints, s.budgets.spent = &complaints{log: cfg.Log}, map[string]spending{}
	if cfg.TLS != nil {
		cfg.TLS.VerifyNode = s.verifyNode
	}
	s.stopping, s.stop = context.WithCancel(context.Background())
	s.http = &http.Server{
		Handler:           s.Handler(),
		Protocols:         new(http.Protocols),
		HTTP2:             &http.HTTP2Config{MaxConcurrentStreams: maxStreams},
		ConnContext:       withPeer,
		ReadHeaderTimeout: 10 * time.Second,
		IdleTimeout:       3 * time.Minute,
		ErrorLog:          log.New(s.complaints, "", 0),
	}
	s.http.Protocols.SetHTTP1(true)
	s.http.Protocols.SetHTTP2(true)
	s.http.Protocols.SetUnencryptedHTTP2(true) // gRPC at the Unix socket
	return s
}

// refuseRedirect keeps a host from directing a server's request, and so a ticket, to another object.
func refuseRedirect(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }

// Handler returns the handler for all paths of a node.
func (s *Server) Handler() http.Handler {
	opts := connect.WithHandlerOptions(
		connect.WithReadMaxBytes(maxRequest),
		connect.WithCompressMinBytes(compressFrom),
		connect.WithCodec(sentencesProto{}),
		connect.WithCodec(strictJSON{"json"}),
		connect.WithCodec(strictJSON{"json; charset=utf-8"}),
		connect.WithInterceptors(account{s}, publicErrors{}, refuseUnknown{}),
	)
	api := http.NewServeMux()
	api.Handle(blixardv1connect.NewGuestServiceHandler(guests{s}, opts))
	api.Handle(logv1connect.NewMemberServiceHandler(members{s}, opts))
	api.Handle(logv1connect.NewArtifactServiceHandler(artifacts{s}, opts))
	api.Handle(blixardv1connect.NewVMServiceHandler(vmService{s}, opts))
	api.Handle(blixardv1connect.NewNodeServiceHandler(nodeService{s}, opts))
	api.Handle(blixardv1connect.NewVolumeServiceHandler(volumeService{s}, opts))
	api.Handle(blixardv1connect.NewNetworkServiceHandler(networkService{s}, opts))
	api.Handle(blixardv1connect.NewSnapshotServiceHandler(snapshotService{s}, opts))
	api.Handle(blixardv1connect.NewImageServiceHandler(imageService{s}, opts))
	api.Handle(blixardv1connect.NewFlakeServiceHandler(flakeService{s}, opts))
	api.Handle(blixardv1connect.NewEventServiceHandler(eventService{s}, opts))
	api.Handle(blixardv1connect.NewWatchServiceHandler(watchService{s}, opts))
	api.Handle(blixardv1connect.NewClusterServiceHandler(clusterService{s}, opts))
	api.Handle(blixardv1connect.NewDiskServiceHandler(diskService{s}, opts))
	api.Handle(blixardv1connect.NewSessionServiceHandler(sessionService{s}, opts))
	api.Handle(blixardv1connect.NewAccessServiceHandler(accessService{s}, opts))
	api.HandleFunc("GET "+watchPath, watchService{s}.serveJSONLines)
	names := []string{
		blixardv1connect.FlakeServiceName,
		blixardv1connect.AccessServiceName,
		blixardv1connect.VMServiceName, blixardv1connect.NodeServiceName, blixardv1connect.VolumeServiceName, blixardv1connect.NetworkServiceName,
		blixardv1connect.SnapshotServiceName, blixardv1connect.ImageServiceName, blixardv1connect.EventServiceName, blixardv1connect.WatchServiceName,
		blixardv1connect.ClusterServiceName, blixardv1connect.DiskServiceName, blixardv1connect.SessionServiceName, blixardv1connect.GuestServiceName,
	}
	mux := http.NewServeMux()
	mux.Handle("/", rejectOversized(s.forwardToServer(api)))
	mux.Handle(grpchealth.NewHandler(health{s, grpchealth.NewStaticChecker(names...)}, connect.WithReadMaxBytes(1<<10)))
	reflector := grpcreflect.NewStaticReflector(names...)
	mux.Handle(grpcreflect.NewHandlerV1(reflector))
	mux.Handle(grpcreflect.NewHandlerV1Alpha(reflector))
	mux.HandleFunc("GET "+healthPath, s.serveHealth)
	mux.HandleFunc(logsPath, s.serveLogs)
	mux.HandleFunc(closurePath, s.serveClosure)
	mux.HandleFunc(peer.PassagePath, s.servePassage)
	mux.HandleFunc(diskPath, s.serveDisk)
	mux.HandleFunc(leftPath, s.serveLeft)
	if s.cfg.NixHost != nil {
		mux.HandleFunc(evaluatePath, s.serveEvaluation)
		mux.HandleFunc(packedFlakePath, s.receivePackedFlake)
		mux.HandleFunc(directoryPath, s.serveDirectory)
	}
	if s.cfg.Keyring != nil {
		mux.HandleFunc(hostKeyPath, s.serveSecret(s.answerHostKey))
		mux.HandleFunc(keyringPath, s.serveSecret(s.answerKeyring))
	}
	if s.cfg.Metrics != nil {
		mux.HandleFunc("GET "+metricsPath, s.serveMetrics)
	}
	if s.cfg.Peers != nil {
		mux.Handle(peer.PeerPath, s.cfg.Peers)
	}
	return s.gate(mux)
}

// health implements gRPC health checks, and reports SERVING until Shutdown.
type health struct {
	s      *Server
	static *grpchealth.StaticChecker
}

func (h health) Check(ctx context.Context, req *grpchealth.CheckRequest) (*grpchealth.CheckResponse, error) {
	out, err := h.static.Check(ctx, req)
	if err == nil && h.s.stopping.Err() != nil {
		out = &grpchealth.CheckResponse{Status: grpchealth.StatusNotServing}
	}
	return out, err
}

// Serve handles the connections of a listener until Shutdown.
func (s *Server) Serve(l net.Listener) error {
	if err := s.http.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// Shutdown stops accepting connections, ends streams with an error, and waits for running calls
// until ctx ends. Peer connections stay open: close Peers afterwards.
func (s *Server) Shutdown(ctx context.Context) error {
	s.stop()
	err := s.http.Shutdown(ctx)
	if err != nil {
		s.http.Close()
	}
	s.nodeClient.CloseIdleConnections()
	return err
}

// stoppingError returns the error that ends streams during a shutdown.
func (s *Server) stoppingError() error {
	return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_SHUTTING_DOWN, "", "this node is shutting down", "repeat the request at another server")
}
