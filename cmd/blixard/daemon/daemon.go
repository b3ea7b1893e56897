package daemon

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/bolt"
	"github.com/blixard/blixard/core/loop"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc"
	"github.com/blixard/blixard/rpc/api/nixsyntax"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/rpc/hostkey"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/peer"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/storage/artifact"
)

// daemon is one run of 'blixard serve':
//
//	open the disk ─► listen ─► in a cluster? ──yes──► start the node ─► serve ─► stop
//	                             └─no─► serve Status, Init and Join only ─┘
//
// Init and Join write the node's first batch, and start the node in the same process.
type daemon struct {
	cfg     *Config
	log     *slog.Logger
	tls     *mtls.TLS
	guard   *mtls.Guard
	store   *artifact.Store
	peers   *peer.Peers
	keyring *hostkey.Keyring
	server  *rpc.Server
	self    core.Identity // from the configuration, without ids
	selfMu  sync.Mutex    // lets Status read self while a join changes it, which holds lifecycleMu too

	joinProblem atomic.Pointer[logv1.Error] // see core.Status

	lifecycleMu sync.Mutex                  // serializes starting and stopping the node
	disk        *bolt.Disk                  // only the live node writes to it while there is one
	ended       bool                        // close has run, so no node may start
	live        atomic.Pointer[liveNode]    // nil: in no cluster, or behind
	behind      atomic.Pointer[core.Status] // set while the program is older than the data, or the node is superseded
	hidesPort   atomic.Bool                 // with behind: other nodes get no answer
	closing     atomic.Bool                 // ends the wait for guests, which holds lifecycleMu
	rejoining   atomic.Bool                 // the servers check the port during a join or rejoin
	leaving     atomic.Bool                 // a join or restore has found the cluster empty, so it takes no changes
	port        net.Listener                // nil without one

	renewing            sync.Mutex // serializes the renewals of the certificate
	askedForCertificate time.Time  // when a host last asked a server for one; guarded by renewing

	measuring sync.Mutex // serializes MeasureFiles

	metrics *metrics

	shutdown         shutdownFiles
	shutdownListener net.Listener

	failed chan error // the first fatal error
}

// How long running requests may take when the daemon stops: on request, and after a fatal error.
const (
	shutdownGrace = 10 * time.Second
	failureGrace  = time.Second
)

// RunDaemon runs a node until ctx ends or a fatal error occurs, and writes its log to stderr. cfg must have its
// defaults, and be valid. The VMs continue to run after RunDaemon has returned.
func RunDaemon(ctx context.Context, cfg *Config, stderr io.Writer) error {
	log, err := cfg.Log.newLogger(stderr)
	if err != nil {
		return err
	}
	stopIgnoring := ignoreHangups(log)
	defer stopIgnoring()
	systemd := newNotifier()

	d, err := newDaemon(cfg, log)
	if err != nil {
		return err
	}
	allowSleep := inhibitSleep(log)
	defer allowSleep()

	listeners, err := d.startUp()
	if err != nil {
		_ = d.close(0) // clean-up after a failure
		return err
	}
	listenerFailed := d.serveListeners(listeners)

	log.Info("ready", "name", cfg.Name, "address", d.self.Address, "roles", cfg.Roles, "version", cfg.Version)
	stopJoining := d.beginToJoin(ctx, systemd)
	defer stopJoining()
	systemd.sendState("READY=1")
	if CanRunGuests && d.self.Server && d.live.Load() != nil {
		go d.server.Images.RefreshKernel(ctx)
	}

	select {
	case <-ctx.Done():
		log.Info("stopping; the VMs continue to run")
		systemd.sendState("STOPPING=1")
		d.announceRestart()
		return d.close(shutdownGrace)
	case err = <-d.failed:
	case err = <-listenerFailed:
		err = fmt.Errorf("the listener ended: %w", err)
	}

	log.Error("this daemon can't continue; the VMs run until their leases expire", "error", err)
	systemd.sendState("STOPPING=1")
	stopJoining()
	_ = d.close(failureGrace) // clean-up after a failure
	return err
}

// newDaemon creates the directories of a daemon, and opens nothing yet.
func newDaemon(cfg *Config, log *slog.Logger) (*daemon, error) {
	d := &daemon{
		cfg:     cfg,
		log:     log,
		keyring: hostkey.NewKeyring(cfg.DataDir),
		self:    core.Identity{Name: cfg.Name, Server: cfg.hasRole(roleServer), Host: cfg.hasRole(roleHost)},
		failed:  make(chan error, 1),
	}
	d.metrics = newMetrics(d)

	for _, dir := range []string{cfg.DataDir, cfg.CacheDir, cfg.RunDir} {
		if err := durable.MkdirAll(dir, 0o700); err != nil {
			return nil, &failure.Failure{
				Code: failure.ExitError,
				What: "cannot create " + dir,
				Why:  err.Error(),
				Next: "use another user, or set --data-dir and --run-dir",
			}
		}
	}

	shutdown, err := newShutdownFiles(cfg)
	if err != nil {
		return nil, err
	}
	d.shutdown = shutdown
	return d, nil
}

// startUp opens the disk and the listeners, and starts the node if it is in a cluster. The database
// is locked first, so that a second daemon on the same directory changes nothing.
func (d *daemon) startUp() ([]net.Listener, error) {
	// Opening creates a missing database, which the version that wrote the disks could not read.
	if err := checkDiskFormat(d.cfg.DataDir); err != nil {
		return nil, err
	}
	image, in, err := d.openDisk()
	if err != nil {
		return nil, err
	}

	d.sweepDataDir()
	d.recordRunDir()
	d.shutdownListener, err = d.serveShutdown()
	if err != nil {
		return nil, fmt.Errorf("open the socket for 'blixard node stop-vms': %w", err)
	}

	id, isMember, err := core.ReadIdentity(image)
	if err != nil {
		return nil, fmt.Errorf("read the node's identity in %s: %w", d.cfg.DataDir, err)
	}
	if err := d.openCredentials(id, isMember); err != nil {
		return nil, err
	}
	d.store, err = artifact.Open(filepath.Join(d.cfg.DataDir, artifactsDir))
	if err != nil {
		return nil, fmt.Errorf("open the store of artifacts: %w", err)
	}

	listeners, err := d.openListeners()
	if err != nil {
		return nil, err
	}
	d.peers = peer.New(peer.Config{TLS: d.tls, Deliver: d.deliverInput, Log: d.log})
	d.server = d.newServer()
	d.server.Keys.Renew = d.renewCertificate

	switch {
	case isMember:
		err = d.resumeNode(id, image, in)
	case d.cfg.Init:
		err = d.initAlone()
	}
	if err != nil {
		closeListeners(listeners)
		return nil, err
	}
	return listeners, nil
}

// resumeNode starts the node that the daemon has found on its disk, unless the node is superseded or behind.
func (d *daemon) resumeNode(id core.Identity, image core.DiskContents, in *loop.Inbox) error {
	if d.acceptsStoredName(id.Name) {
		d.self.Name = id.Name
	}
	if err := d.checkIdentity(id); err != nil {
		return err
	}
	restoredServer, err := d.supersededBy(id)
	if err != nil {
		return err
	}

	d.lifecycleMu.Lock() // handleLoopError must wait until the node is stored in d.live
	if restoredServer != "" {
		d.showSuperseded(id, d.rejoinAdvice(restoredServer))
		go d.supersedeAndUnlock(id, restoredServer) // the last daemon may have ended before the guests
		return nil
	}
	defer d.lifecycleMu.Unlock()

	err = d.startNode(id, image, in)
	if d.stayBehind(id, err) {
		return nil
	}
	return err
}

// acceptsStoredName reports whether the name in the database replaces the one in the configuration.
func (d *daemon) acceptsStoredName(stored string) bool {
	if !d.cfg.AnyName {
		return false
	}
	isStandalone := d.cfg.Listen == NoPort // the host name of such a machine may change
	return isStandalone || isNumberedName(stored, d.self.Name)
}

// isNumberedName reports whether a name is the one that a cluster gives to a node whose own name is
// taken: base-2, base-3 and so on.
func isNumberedName(name, base string) bool {
	suffix, hasBase := strings.CutPrefix(name, base+"-")
	if !hasBase {
		return false
	}
	number, err := strconv.Atoi(suffix)
	return err == nil && number > 1
}

// checkIdentity rejects a data directory whose name or roles differ from the configuration.
func (d *daemon) checkIdentity(id core.Identity) error {
	// The opposite is allowed, because an invitation may have admitted only the host.
	lostServerRole := id.Server && !d.self.Server

	var why string
	switch {
	case id.Name != d.self.Name:
		why = fmt.Sprintf("the directory belongs to the node %s, and this node is %s", id.Name, d.self.Name)
	case lostServerRole || id.Host != d.self.Host:
		why = fmt.Sprintf("the node %s joined with other roles (server %t, host %t)", id.Name, id.Server, id.Host)
	default:
		return nil
	}

	return &failure.Failure{
		Code: failure.ExitError,
		What: fmt.Sprintf("the data directory %s does not match this node", d.cfg.DataDir),
		Why:  why,
		Next: "correct --name or --role, or use another --data-dir",
	}
}

func (d *daemon) newServer() *rpc.Server {
	host := localHost{d}
	cfg := rpc.Config{
		Node:       d,
		Membership: d,
		Host: hostapi.Host{
			Artifacts: d.store, Logs: host, Disks: host, Imports: host, Nix: host, Migrations: host, Ingress: host, Stats: host,
			Space: d, Conditions: host, Shares: host, Blocks: host,
		},
		Guests:     host,
		GrantShare: host.grantShare,
		Containers: d.containerConfig(),
		Keyring:    d.keyring,
		BackupDir:  filepath.Join(d.cfg.DataDir, backupDir),
		TLS:        d.tls,
		Peers:      d.peers,
		Metrics:    d.metrics.handler,
		Survey:     &d.metrics.survey,
		OnRequest:  d.metrics.observeRequest,
		OnStream:   d.metrics.observeStream,
		Version:    d.cfg.Version,
		Log:        d.log,
	}
	if parser := nixsyntax.FindParser(d.cfg.Nix.Path, d.log); parser != nil {
		cfg.CheckVM = parser.Check
	}
	return rpc.NewServer(cfg)
}

// reportFatal makes the daemon exit. Only the first error is kept.
func (d *daemon) reportFatal(err error) {
	select {
	case d.failed <- err:
	default:
	}
}

// close waits at most timeout for running requests, and releases all resources. VMs keep running.
// close also accepts a daemon whose startUp has failed halfway.
func (d *daemon) close(timeout time.Duration) error {
	d.closing.Store(true)
	serverErr := d.stopServer(timeout)

	d.lifecycleMu.Lock()
	defer d.lifecycleMu.Unlock()
	d.ended = true

	// The node sends through the peers, so it stops first.
	live := d.live.Load()
	if live != nil {
		live.stopNode()
	}
	if d.peers != nil {
		d.peers.Close()
	}
	if live != nil {
		// The router outlives a restart of the daemon, but no VM needs it after a shutdown of the machine.
		if d.shutdown.isRequested() && !hasLiveVMs(d.cfg.RunDir) {
			live.leaveNetworks()
		}
		live.close()
	}

	if d.shutdownListener != nil {
		d.shutdownListener.Close()
	}
	var diskErr error
	if d.disk != nil {
		diskErr = d.disk.Close()
	}
	return errors.Join(serverErr, diskErr)
}

// stopServer waits at most timeout for running requests. A request that takes longer is not an error.
func (d *daemon) stopServer(timeout time.Duration) error {
	if d.server == nil {
		return nil
	}

	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	err := d.server.Shutdown(ctx)
	if errors.Is(err, context.DeadlineExceeded) {
		return nil
	}
	return err
}
