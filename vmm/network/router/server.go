package router

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"net/rpc"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/network/netplan"
)

// Name is the first argument of a router's process.
const Name = "blixard-router"

// The files in a router's directory.
const (
	socketFile      = "router.sock"
	brokerFile      = "broker.sock"
	markerFile      = "in-use"
	logFile         = "router.log"
	tableFile       = "table"
	attachmentsFile = "attachments.json"
)

const (
	checkInterval   = time.Second
	resolveInterval = 30 * time.Second
	resolveTimeout  = 5 * time.Second
	// idleLimit is how long a router without work waits for a daemon.
	idleLimit = 10 * time.Second
)

// Request is a message to the router. Routers and daemons of different versions ignore each other's unknown fields.
type Request struct {
	// Changes are encoded logv1.NetworkTable messages, oldest first.
	Changes [][]byte
	// Attachments replace all earlier ones.
	Attachments map[string]Attachment
	// LeaseDeadline is 0 until the daemon gets its first lease.
	LeaseDeadline int64
	// LegacyFirewalls replace the earlier ones.
	LegacyFirewalls []string
}

// Status is the router's answer.
type Status struct {
	Identity Identity // without the key
	// Program identifies the router's executable.
	Program string
	// HasPublicSources is false only for a router of release 0.1.0: see netplan.Peer.PublicSource.
	HasPublicSources bool
	// Daemons is the number of connections, in the answer to the call Status.
	Daemons int
	// HasTable is false until the router has received a change.
	HasTable bool
	// Report is an encoded logv1.HostNetwork with the fields of Backend.Check.
	Report []byte
	// Reached is the result of Prober.Reached.
	Reached []uint64
	// Problem is the error of the backend's last call.
	Problem string
	// Flows is the result of the call ExportFlows.
	Flows []Flow
}

// server is the state of a router's process.
type server struct {
	env     Env
	daemons atomic.Int32 // connections
	status  atomic.Pointer[Status]
	left    chan error

	tableMu sync.RWMutex // for Env.View; writers also hold mu

	mu      sync.Mutex
	backend Backend // nil after leave
	state   State
	moves   map[string][]Flow // by the uid of a VM that is leaving or arriving
}

// Serve runs a router in dir until it has left the host. The identity is read from input, as JSON.
func Serve(dir string, input io.Reader, open func(Env) (Backend, error)) error {
	s := &server{
		env:   Env{Dir: dir, Log: slog.New(slog.NewTextHandler(os.Stderr, nil))},
		left:  make(chan error, 1),
		moves: map[string][]Flow{},
	}
	if err := json.NewDecoder(input).Decode(&s.env.Identity); err != nil {
		return fmt.Errorf("read the identity: %w", err)
	}

	lock, err := lockDir(dir)
	if err != nil {
		return err
	}
	defer lock.Close()

	s.state.Table = netplan.NewTable(s.env.Node)
	s.env.View = s.view
	hypervisors := make(broker)
	s.env.DialHypervisor = hypervisors.dial
	withoutKey := Identity{Node: s.env.Node, Mode: s.env.Mode}
	s.status.Store(&Status{Identity: withoutKey, Program: program(), HasPublicSources: true})
	s.backend, err = open(s.env)
	if err != nil {
		return err
	}

	return s.serve(hypervisors)
}

// serve opens the files of the router, gives up the right to do so, and then answers daemons.
func (s *server) serve(hypervisors broker) error {
	marker, err := createMarker(s.env.Dir)
	if err != nil {
		return err
	}
	defer marker.Close()

	brokerListener, err := listen("unixpacket", filepath.Join(s.env.Dir, brokerFile))
	if err != nil {
		return err
	}
	defer brokerListener.Close()
	listener, err := listen("unix", filepath.Join(s.env.Dir, socketFile))
	if err != nil {
		return err
	}
	defer listener.Close()

	if err := dropRights(s.env); err != nil {
		return fmt.Errorf("give up the rights of the daemon: %w", err)
	}

	calls := rpc.NewServer()
	if err := calls.RegisterName("Router", service{s}); err != nil {
		return fmt.Errorf("register the calls of the router: %w", err)
	}
	go accept(listener, func(daemon *net.UnixConn) {
		s.daemons.Add(1)
		defer s.daemons.Add(-1)
		calls.ServeConn(daemon)
	})
	go accept(brokerListener, hypervisors.forwardTo)
	go s.resolveNames()
	return s.run(marker)
}

func listen(network, path string) (*net.UnixListener, error) {
	_ = os.Remove(path) // of an earlier router
	listener, err := net.ListenUnix(network, &net.UnixAddr{Name: path})
	if err != nil {
		return nil, fmt.Errorf("listen for the daemon: %w", err)
	}
	return listener, nil
}

// errRunning means that the directory has a router.
var errRunning = errors.New("another router uses the directory")

// lockDir takes the lock that a router holds for its whole life.
func lockDir(dir string) (*os.File, error) {
	f, err := os.Open(dir)
	if err != nil {
		return nil, fmt.Errorf("lock the directory of the router: %w", err)
	}
	if unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB) != nil {
		_ = f.Close()
		return nil, errRunning
	}
	return f, nil
}

// IsRunning reports whether a directory has a router.
func IsRunning(dir string) bool {
	lock, err := lockDir(dir)
	if err == nil {
		_ = lock.Close() // never written
	}
	return errors.Is(err, errRunning)
}

// program identifies the file that this process executes.
func program() string {
	var st unix.Stat_t
	_ = unix.Stat("/proc/self/exe", &st) // without /proc, no router can be started
	return fmt.Sprint(st.Dev, st.Ino, st.Size, st.Mtim)
}

func accept(listener *net.UnixListener, serve func(*net.UnixConn)) {
	for {
		conn, err := listener.AcceptUnix()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			time.Sleep(checkInterval) // too many open files
			continue
		}
		go serve(conn)
	}
}

// run checks the backend each second, until the router has left the host.
func (s *server) run(marker *os.File) error {
	neededAt := time.Now()
	tick := time.Tick(checkInterval)
	for {
		select {
		case err := <-s.left:
			return errors.Join(err, marker.Truncate(0))
		case <-tick:
		}

		hasWork := s.check()
		if hasWork || s.daemons.Load() > 0 {
			neededAt = time.Now()
		}

		isIdle := time.Since(neededAt) > idleLimit
		if isDeleted(marker) || isIdle {
			s.leave() // the next turn returns the result
		}
	}
}

// hasWork reports whether a host must carry packets: those of its guests, or those for ports and addresses of the cluster.
func (s State) hasWork() bool {
	return len(s.Attachments) > 0 || s.Table.Plan.Forwards.Len() > 0 || len(s.Table.FloatingAddresses()) > 0
}

func (s *server) view(read func(*netplan.Table)) {
	s.tableMu.RLock()
	defer s.tableMu.RUnlock()
	read(s.state.Table)
}

// update changes the state, and passes it to the backend.
func (s *server) update(change func(*State)) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.backend == nil {
		return errors.New("the router is ending")
	}

	s.tableMu.Lock()
	change(&s.state)
	s.tableMu.Unlock()
	if s.state.Table.Revision() == 0 {
		return nil // the tables of an earlier router are better than empty ones
	}

	if err := s.finishMoves(); err != nil {
		s.env.Log.Warn("failed to take over the connections of a guest", "error", err)
	}
	err := s.backend.Update(s.state)

	s.tableMu.Lock()
	s.state.Table.Plan.Settle()
	s.tableMu.Unlock()
	s.publish(err, s.status.Load().Report)
	return nil
}

// check lets the backend do its periodic work, once it has a table.
func (s *server) check() (hasWork bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.backend != nil && s.status.Load().HasTable {
		var report logv1.HostNetwork
		checkErr := s.backend.Check(s.state, &report)
		encoded, marshalErr := proto.Marshal(&report)
		s.publish(errors.Join(checkErr, marshalErr), encoded)
	}
	return s.state.hasWork()
}

// publish replaces the status that the daemon's calls return. problem may be nil.
func (s *server) publish(problem error, report []byte) {
	old := s.status.Load()
	status := Status{Identity: old.Identity, Program: old.Program, HasPublicSources: true, HasTable: true, Report: report}
	if p, ok := s.backend.(Prober); ok {
		status.Reached = p.Reached()
	}
	if problem != nil {
		status.Problem = problem.Error()
	}

	if status.Problem != old.Problem && problem != nil {
		s.env.Log.Error("failed to set up the network; trying again", "error", problem)
	}
	s.status.Store(&status)
}

func (s *server) leave() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.backend != nil {
		s.left <- s.backend.Leave()
		s.backend = nil
	}
}

// resolveNames looks up the DNS names of nodes: a new one at once, and each again after resolveInterval.
func (s *server) resolveNames() {
	resolvedAt := map[string]time.Time{}
	for range time.Tick(checkInterval) {
		var names []string
		s.view(func(t *netplan.Table) { names = t.NodeNames() })
		for _, name := range names {
			if time.Since(resolvedAt[name]) < resolveInterval {
				continue
			}

			found, err := lookUpSorted(name)
			if err != nil {
				continue // the last answer stays
			}
			resolvedAt[name] = time.Now()

			err = s.update(func(state *State) { state.Table.Resolve(name, found) })
			if err != nil {
				return // the router is ending
			}
		}
	}
}

// lookUpSorted returns the addresses of a name, IPv4 first. The order is fixed, so the tunnel chooses the same one each time.
func lookUpSorted(name string) ([]netip.Addr, error) {
	ctx, cancel := context.WithTimeout(context.Background(), resolveTimeout)
	defer cancel()
	found, err := net.DefaultResolver.LookupNetIP(ctx, "ip", name)
	if err != nil {
		return nil, err
	}

	for i := range found {
		found[i] = found[i].Unmap()
	}
	slices.SortFunc(found, netip.Addr.Compare)
	return found, nil
}

// service has the calls of the daemon, for net/rpc.
type service struct{ *server }

// Update applies a request, and returns when the backend has carried it out.
func (s service) Update(request Request, status *Status) error {
	changes := make([]logv1.NetworkTable, len(request.Changes))
	for i, encoded := range request.Changes {
		if err := proto.Unmarshal(encoded, &changes[i]); err != nil {
			return fmt.Errorf("decode the network table: %w", err)
		}
	}

	err := s.update(func(state *State) {
		for i := range changes {
			state.Table.Apply(&changes[i])
		}
		state.Attachments = request.Attachments
		state.LegacyFirewalls = request.LegacyFirewalls
		if request.LeaseDeadline != 0 { // a new daemon has no lease yet
			state.LeaseDeadline = request.LeaseDeadline
		}
	})
	*status = *s.status.Load()
	return err
}

// Status returns the result of the last check. A backend that hangs does not answer.
func (s service) Status(_ struct{}, status *Status) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	*status = *s.status.Load()
	status.Daemons = int(s.daemons.Load())
	return nil
}

// Leave ends the router. The connection may close before the answer.
func (s service) Leave(struct{}, *Status) error {
	s.leave()
	return nil
}
