package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/bolt"
	"github.com/blixard/blixard/rpc"
	"github.com/blixard/blixard/rpc/api/nixsyntax"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/rpc/hostkey"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/peer"
	"github.com/blixard/blixard/rpc/socket"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/runner/isolate"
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

	lifecycleMu sync.Mutex // serializes starting and stopping the node
	disk        *bolt.Disk // only the live node writes to it while there is one
	ended       bool
	live        atomic.Pointer[liveNode]    // nil: in no cluster, or behind
	behind      atomic.Pointer[core.Status] // set while the program is older than the data, or the node is superseded
	hidesPort   atomic.Bool                 // with behind: other nodes get no answer
	closing     atomic.Bool                 // ends the wait for guests, which holds lifecycleMu
	rejoining   atomic.Bool                 // the servers check the port during a join or rejoin
	leaving     atomic.Bool                 // a join or restore has found the cluster empty, so it takes no changes
	port        net.Listener                // nil without one

	renewing            sync.Mutex
	askedForCertificate time.Time
	// serversChanged is when a host last got other servers, in Unix seconds.
	serversChanged atomic.Int64

	metrics *metrics

	shutdown         shutdownFiles
	shutdownListener net.Listener

	failed chan error // the first fatal error
}

// shutdownGrace is how long running requests may take during a shutdown.
const shutdownGrace = 10 * time.Second

// gcBallast is the size of memory that a server allocates and never touches. Go collects garbage when the heap
// has doubled, so a server with a small state would do that every hundred requests.
const gcBallast = 32 << 20

// RunDaemon runs a node until ctx ends.
func RunDaemon(ctx context.Context, cfg *Config, stderr io.Writer) error {
	log, err := cfg.Log.newLogger(stderr)
	if err != nil {
		return err
	}
	defer ignoreHangups(log)()
	systemd := newNotifier()
	d, err := newDaemon(cfg, log)
	if err != nil {
		return err
	}
	if d.self.Server {
		defer runtime.KeepAlive(make([]byte, gcBallast))
	}
	awake := inhibitSleep(log)
	defer awake()
	listeners, err := d.startUp()
	if err != nil {
		d.close(0)
		return err
	}
	served := make(chan error, len(listeners))
	for _, l := range listeners {
		go func() {
			if err := d.server.Serve(l); !errors.Is(err, net.ErrClosed) { // a join can move the port
				served <- err
			}
		}()
	}
	log.Info("ready", "name", cfg.Name, "address", d.self.Address, "roles", cfg.Roles, "version", cfg.Version)
	if d.Status().Identity.ClusterID == "" {
		log.Info("this node is not in a cluster yet: run 'blixard cluster init' to create one, or 'blixard cluster join TOKEN' to join one")
	}
	systemd.sendState("READY=1")
	if d.self.Server && d.live.Load() != nil {
		go d.server.Images.RefreshKernel(ctx)
	}

	select {
	case <-ctx.Done():
		log.Info("stopping; the VMs continue to run")
		systemd.sendState("STOPPING=1")
		return d.close(shutdownGrace)
	case err = <-d.failed:
	case err = <-served:
		err = fmt.Errorf("the listener ended: %w", err)
	}
	log.Error("this daemon can't continue; the VMs run until their leases expire", "error", err)
	systemd.sendState("STOPPING=1")
	d.close(time.Second)
	return err
}

func newDaemon(cfg *Config, log *slog.Logger) (*daemon, error) {
	d := &daemon{cfg: cfg, log: log, keyring: hostkey.NewKeyring(cfg.DataDir), failed: make(chan error, 1)}
	d.self = core.Identity{Name: cfg.Name, Server: cfg.hasRole("server"), Host: cfg.hasRole("host")}
	d.metrics = newMetrics(d)
	for _, dir := range []string{cfg.DataDir, cfg.Cache, cfg.RunDir} {
		if err := durable.MkdirAll(dir, 0o700); err != nil {
			return nil, &failure.Failure{Code: failure.ExitError, What: "cannot create " + dir, Why: err.Error(),
				Next: "use another user, or set --data-dir and --run-dir"}
		}
	}
	var err error
	d.shutdown, err = newShutdownFiles(cfg)
	return d, err
}

// startUp opens the disk and the listeners, and starts the node if it is in a cluster. The database
// is locked first, so that a second daemon on the same directory changes nothing.
func (d *daemon) startUp() (listeners []net.Listener, err error) {
	image, in, err := d.openDisk()
	if err != nil {
		return nil, err
	}
	d.recordRunDir()
	d.shutdownListener, err = d.serveShutdown()
	if err != nil {
		return nil, fmt.Errorf("open the socket for 'blixard shutdown': %w", err)
	}
	id, known, err := core.ReadIdentity(image)
	if err == nil {
		err = d.openCredentials(id, known)
	}
	if err != nil {
		return nil, err
	}
	d.store, err = artifact.Open(filepath.Join(d.cfg.DataDir, "artifacts"))
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			for _, l := range listeners {
				l.Close()
			}
		}
	}()
	if listeners, err = d.openListeners(); err != nil {
		return listeners, err
	}
	d.peers = peer.New(peer.Config{TLS: d.tls, Deliver: d.deliverInput, Log: d.log})
	d.server = d.newServer()
	d.server.Keys.Renew = d.renewCertificate
	if known {
		if d.cfg.AnyName && (isNumberedName(id.Name, d.self.Name) || d.cfg.Listen == NoPort) { // the host name of a standalone machine may change
			d.self.Name = id.Name
		}
		err = d.resumeNode(id, image, in)
	}
	if err == nil && !known && d.cfg.Init {
		err = d.initAlone()
	}
	return listeners, err
}

// resumeNode starts the node that the daemon has found on its disk, unless the node is superseded or behind.
func (d *daemon) resumeNode(id core.Identity, image core.Image, in *inbox) error {
	if err := d.checkIdentity(id); err != nil {
		return err
	}
	server, err := d.supersededBy(id)
	if err != nil {
		return err
	}

	d.lifecycleMu.Lock() // for handleLoopError
	if server != "" {
		d.showSuperseded(id, rejoinAdvice(server))
		go d.supersedeAndUnlock(id, server) // the last daemon may have ended before the guests
		return nil
	}
	defer d.lifecycleMu.Unlock()

	err = d.startNode(id, image, in)
	if d.stayBehind(id, err) {
		return nil
	}
	return err
}

func (d *daemon) newServer() *rpc.Server {
	host := localHost{d}
	cfg := rpc.Config{
		Node:       d,
		Membership: d,
		Host:       hostapi.Host{Artifacts: d.store, Logs: host, Disks: host, Nix: host, Migrations: host},
		Guests:     host,
		GrantShare: host.grantShare,
		Containers: d.containerConfig(),
		Keyring:    d.keyring,
		TLS:        d.tls,
		Peers:      d.peers,
		Metrics:    d.metrics.handler,
		Survey:     &d.metrics.survey,
		OnRequest:  d.metrics.observeRequest,
		OnStream:   d.metrics.observeStream,
		Version:    d.cfg.Version,
		Log:        d.log,
	}
	if p := nixsyntax.FindParser(d.cfg.Nix.Path, d.log); p != nil {
		cfg.CheckVM = p.Check
	}
	return rpc.NewServer(cfg)
}

func (d *daemon) openDisk() (core.Image, *inbox, error) {
	in := newInbox()
	disk, image, err := bolt.Open(filepath.Join(d.cfg.DataDir, DatabaseFile), bolt.Options{
		Wrote:  func(w core.Wrote) { in.put(w) },
		Failed: d.reportFatal,
		Took:   d.metrics.observeWrite,
		// VMs can fill the disk, and the daemon must still be able to delete them.
		Reserve: 64 << 20,
	})
	if err != nil {
		return image, nil, explainOpenError(d.cfg.DataDir, err)
	}
	d.disk = disk
	return image, in, nil
}

// explainOpenError adds the remedy to an error of [bolt.Open] if the database belongs to another daemon or version.
func explainOpenError(dataDir string, err error) error {
	f := &failure.Failure{Code: failure.ExitError, What: "can't use the data directory " + dataDir}
	switch {
	case errors.Is(err, bolt.ErrInUse):
		f.What = "another daemon uses the data directory " + dataDir
		f.Next = "stop the other daemon ('systemctl stop blixard' if it is the service), or use another --data-dir"
	case errors.Is(err, bolt.ErrOlder):
		f.Next = "the database is unchanged: start the older version again, or create a new cluster with another --data-dir"
	case errors.Is(err, bolt.ErrNewer):
		f.Next = "the database is unchanged: start the newer version again"
	default:
		return err
	}

	f.Why = cmp.Or(errors.Unwrap(err), err).Error() // the cause, without the advice of package bolt
	return f
}

// isNumberedName reports whether a name is the one that a cluster gives to a node whose own name is
// taken: base-2, base-3 and so on.
func isNumberedName(name, base string) bool {
	number, ok := strings.CutPrefix(name, base+"-")
	n, err := strconv.Atoi(number)
	return ok && err == nil && n > 1
}

// checkIdentity rejects a data directory whose name or roles differ from the configuration.
func (d *daemon) checkIdentity(id core.Identity) error {
	what := ""
	switch {
	case id.Name != d.self.Name:
		what = fmt.Sprintf("the directory belongs to the node %s, and this node is %s", id.Name, d.self.Name)
	case id.Server && !d.self.Server || id.Host != d.self.Host: // an invitation may have admitted only the host
		what = fmt.Sprintf("the node %s joined with other roles (server %t, host %t)", id.Name, id.Server, id.Host)
	default:
		return nil
	}
	return &failure.Failure{Code: failure.ExitError, What: fmt.Sprintf("the data directory %s does not match this node", d.cfg.DataDir), Why: what,
		Next: "correct --name or --role, or use another --data-dir"}
}

// startNode starts the node. From then on, only that node writes to the disk.
func (d *daemon) startNode(id core.Identity, image core.Image, in *inbox) error {
	live, err := newLiveNode(d, id, image, in)
	if err != nil {
		return err
	}
	d.live.Store(live)
	d.behind.Store(nil)
	if id.Server {
		if err := d.renewCertificate(context.Background()); err != nil {
			d.log.Warn("failed to renew this node's certificate", "error", err)
		}
	}
	return nil
}

// reportFatal makes the daemon exit. Only the first error is kept.
func (d *daemon) reportFatal(err error) {
	select {
	case d.failed <- err:
	default:
	}
}

func (d *daemon) deliverInput(in core.Input) {
	if r, ok := in.(core.Receive); ok {
		if !d.screenMessage(r) {
			return
		}
		if len(r.Sender.Endorsements) > 0 {
			r.Sender.Endorsements = trustedEndorsements(r.Sender, d.Status().Servers, d.distrusts)
			in = r
		}
		if len(r.Envelope.GetSnapshot()) > 0 {
			r.LoadSnapshot(d.Status) // on the goroutine of the connection
			in = r
		}
	}
	if live := d.live.Load(); live != nil {
		live.inbox.put(in)
	}
}

// close waits at most timeout for running requests, and releases all resources. VMs keep running.
func (d *daemon) close(timeout time.Duration) error {
	d.closing.Store(true)

	var errs []error
	if d.server != nil {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		if err := d.server.Shutdown(ctx); err != nil && !errors.Is(err, context.DeadlineExceeded) {
			errs = append(errs, err)
		}
	}
	d.lifecycleMu.Lock()
	defer d.lifecycleMu.Unlock()
	d.ended = true
	live := d.live.Load()
	if live != nil {
		live.stopNode()
	}
	if d.peers != nil {
		d.peers.Close()
	}
	if live != nil {
		if d.shutdown.isRequested() && !hasLiveVMs(d.cfg.RunDir) {
			live.leaveNetworks()
		}
		live.close()
	}
	if d.shutdownListener != nil {
		d.shutdownListener.Close()
	}
	if d.disk != nil {
		errs = append(errs, d.disk.Close())
	}
	return errors.Join(errs...)
}

// openListeners opens the Unix socket, and the port if the node has one.
func (d *daemon) openListeners() (listeners []net.Listener, err error) {
	refuse, err := isolate.RefuseVMs(d.cfg.VMUsers)
	if err != nil {
		return nil, err
	}
	local, err := socket.Listen(socket.Config{Dir: d.cfg.RunDir, Group: socket.Group, Log: d.log,
		Refuse: func(p socket.Peer) error { return refuse(p.PID, p.UID) }})
	switch {
	case err == nil:
		listeners = append(listeners, local)
	case errors.Is(err, socket.ErrInUse) && d.cfg.Listen != NoPort:
		d.log.Info("another daemon serves the Unix socket of this run directory; this one serves only its port", "run", d.cfg.RunDir)
	default:
		return nil, &failure.Failure{Code: failure.ExitError, What: "cannot serve the Unix socket", Why: err.Error(),
			Next: "stop the other daemon, or use another --run-dir"}
	}
	if d.cfg.Listen == NoPort {
		port, err := d.reopenPort()
		return append(listeners, port...), err
	}
	port, err := d.listenAt(d.cfg.Listen)
	if err != nil {
		return listeners, listenError(d.cfg.Listen, err)
	}
	d.self.Address = cmp.Or(d.cfg.Advertise, port.Addr().String())
	return append(listeners, port), nil
}

func listenError(address string, err error) error {
	f := &failure.Failure{Code: failure.ExitError, What: "cannot listen on " + address, Why: err.Error()}
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		_, port, _ := net.SplitHostPort(address)
		f.Next = fmt.Sprintf("another program uses this port (ss -ltnp 'sport = :%s' shows it): stop it, or use another --listen HOST:PORT", port)
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		f.Next = "this machine does not have that address ('ip addr' shows its addresses): use another --listen HOST:PORT"
	case errors.Is(err, syscall.EACCES):
		f.Next = "only root can use ports below 1024: use another --listen HOST:PORT"
	}
	return f
}
