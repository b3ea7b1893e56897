package rpc

import (
	"cmp"
	"context"
	"log/slog"
	"net/http"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/alert"
	"github.com/blixard/blixard/rpc/api"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/backup"
	"github.com/blixard/blixard/rpc/backup/recovery"
	"github.com/blixard/blixard/rpc/condition"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/rpc/hostkey"
	"github.com/blixard/blixard/rpc/ingress"
	"github.com/blixard/blixard/rpc/mtls"
)

// Config holds the dependencies of a Server.
type Config struct {
	Node       backend.Node
	Membership api.Membership
	Host       hostapi.Host
	Guests     api.Guests
	// Containers is nil on a node that converts no container images. Such a server passes them on to another one.
	Containers *api.Containers
	// CheckVM may be nil.
	CheckVM api.SpecCheck
	// GrantShare is called only for callers at the Unix socket.
	GrantShare gate.ShareGranter
	// Keyring encrypts SSH host keys and secrets.
	Keyring *hostkey.Keyring
	TLS     *mtls.TLS
	// BackupDir is the directory for restic's cache and for staging.
	BackupDir string
	// Peers serves the channel between nodes.
	Peers http.Handler
	// Metrics serves the metrics of this node.
	Metrics http.Handler
	// Survey may be nil. The daemon shares it with its metrics.
	Survey *backend.Survey
	// OnRequest, if set, is called after each unary request.
	OnRequest func(procedure string, err error, took time.Duration)
	// OnStream, if set, is called when a stream begins. The returned function is called when the stream ends.
	OnStream func(procedure string) (ended func(err error))
	// Sealer, if set, encrypts the values of secrets in place of the keyring. Now, if set, is the clock of the callers'
	// budgets and tokens. Only the simulator and tests set them.
	Sealer api.Sealer
	Now    func() time.Time

	// Version is the version of the program.
	Version string
	// Log may be nil.
	Log *slog.Logger
}

// Server handles all requests on a node's listeners.
type Server struct {
	*http.Server
	// Gate decides about each request.
	Gate *gate.Gate
	// Routes serves the requests that Gate has admitted.
	Routes http.Handler
	// Hosts calls other nodes.
	Hosts *hostapi.Client
	// Keys manages the SSH host keys of VMs.
	Keys *hostapi.Keys
	// Images stores images and kernels.
	Images *api.Images
	// Repositories opens the repository of the backups.
	Repositories backup.Repositories
	// Recovery populates the volumes of a restored cluster.
	Recovery *recovery.Worker
	// Notifier sends alerts to the webhook. The daemon runs it on a server.
	Notifier alert.Notifier
	// Ingress watches the certificates of the domains. The daemon runs it on a server.
	Ingress *ingress.Monitor
	// Conditions watches the file systems of the volumes, and the certificates of the nodes. The daemon runs it on a server.
	Conditions *condition.Monitor
	// Originals keeps the old services of taken-over VMs blocked, and watches them. The daemon runs it on a server.
	Originals *condition.Originals

	auditor *gate.Auditor
	// stop ends the streams.
	stop context.CancelFunc
}

// maxStreams is how many calls and streams a client may have open on one HTTP/2 connection. Go's
// default of 250 makes the next call of a gRPC channel wait.
const maxStreams = 10_000

// NewServer returns a server. Call Serve with each listener to start it.
func NewServer(cfg Config) *Server {
	cfg.Log = cmp.Or(cfg.Log, slog.Default())
	cfg.Survey = cmp.Or(cfg.Survey, new(backend.Survey))

	store := backend.Store{Node: cfg.Node}
	changes := gate.NewSubmitter(store, cfg.GrantShare)
	stopping, stop := context.WithCancel(context.Background())
	s := &Server{Gate: gate.New(store, cfg.TLS, cfg.Log), stop: stop}
	if cfg.Now != nil {
		changes.Now = cfg.Now
		s.Gate.Now = cfg.Now
	}
	if cfg.TLS != nil {
		cfg.TLS.VerifyNode = s.Gate.VerifyNode
	}
	s.auditor = gate.NewAuditor(changes, cfg.Log, stopping.Done())
	s.Hosts = hostapi.NewClient(store, s.Gate, cfg.TLS, cfg.Host)
	s.Keys = hostapi.NewKeys(store, changes, s.Hosts, cfg.Keyring, cfg.Log)
	s.Repositories = backup.Repositories{Keys: s.Keys, Dir: cfg.BackupDir}
	s.Recovery = &recovery.Worker{Store: store, Changes: changes, Hosts: s.Hosts, Repositories: s.Repositories, Log: cfg.Log}
	s.Ingress = &ingress.Monitor{Store: store, Hosts: s.Hosts}
	s.Conditions = &condition.Monitor{Store: store, Hosts: s.Hosts}
	s.Originals = &condition.Originals{Store: store, Hosts: s.Hosts}
	s.Notifier = alert.Notifier{
		Store: store, Changes: changes, Keys: s.Keys, Ingress: s.Ingress, Conditions: s.Conditions, Originals: s.Originals,
		Survey: cfg.Survey, Log: cfg.Log,
	}
	s.Images = api.NewImages(store, changes, s.Hosts, cfg.Host.Artifacts, cfg.Containers, cfg.Log)

	s.Routes = s.routes(stopping, cfg, store, changes)
	s.Server = &http.Server{
		Handler:           s.Gate.Wrap(s.Routes),
		Protocols:         new(http.Protocols),
		HTTP2:             &http.HTTP2Config{MaxConcurrentStreams: maxStreams},
		ConnContext:       gate.ConnContext,
		ReadHeaderTimeout: 10 * time.Second,
		IdleTimeout:       3 * time.Minute,
		ErrorLog:          s.Gate.ErrorLog(),
	}
	s.Protocols.SetHTTP1(true)
	s.Protocols.SetHTTP2(true)
	s.Protocols.SetUnencryptedHTTP2(true) // gRPC at the Unix socket
	return s
}

// Shutdown stops accepting connections, ends streams with an error, and waits for running calls
// until ctx ends. Peer connections stay open: close them afterwards.
func (s *Server) Shutdown(ctx context.Context) error {
	s.stop()

	err := s.Server.Shutdown(ctx)
	if err != nil {
		_ = s.Close() // ends the calls that still run
	}

	s.Gate.HTTPClient().CloseIdleConnections()
	return err
}

// errShuttingDown ends the streams during a shutdown.
var errShuttingDown = apierr.Refuse(logv1.ErrorCode_ERROR_CODE_SHUTTING_DOWN, "", "this node is shutting down", "repeat the request at another server")

// untilShutdown returns a context that also ends when stopping does, with errShuttingDown as its cause.
func untilShutdown(ctx, stopping context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	release := context.AfterFunc(stopping, func() { cancel(errShuttingDown) })
	return ctx, func() {
		release()
		cancel(nil)
	}
}
